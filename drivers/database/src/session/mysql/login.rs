//! MariaDB authentication: the client logs in at the proxy, and the proxy logs in at the engine on its behalf.
//!
//! With `mysql_native_password`, the client's proof and the verifier yield the password's digest, which suffices to log in.

use std::io;

use bytes::{BufMut, BytesMut};
use data_encoding::HEXUPPER;
use scp_model::app::{
    Binding,
    logins::{self, CHALLENGE},
};
use sha1::{Digest as _, Sha1};

use super::{
    QUIT, Session,
    bound::{Bound, Refusal},
    put,
    replies::{END, ERROR, OK, counted, refused},
};
use crate::{
    gate::Gate,
    reach::ConnectionKind,
    route::Route,
    session::{
        Ends, Protocol, bytes_at, malformed, tls_required,
        wire::{LOGIN_BYTES, Wire},
        xor, zero_ended,
    },
};

const METHOD: &[u8] = b"mysql_native_password";
const ACCESS_DENIED: u16 = 1045;
const UNKNOWN_DATABASE: u16 = 1049;
const INSECURE_TRANSPORT: u16 = 3159;

/// Capability flags. The upper 32 bits are specific to MariaDB.
const WITH_DATABASE: u64 = 1 << 3;
const COMPRESSION: u64 = 1 << 5;
const PROTOCOL_41: u64 = 1 << 9;
const TLS: u64 = 1 << 11;
const COUNTED_PROOF: u64 = 1 << 15;
const MANY_STATEMENTS: u64 = 1 << 16;
const NAMES_METHOD: u64 = 1 << 19;
const ATTRIBUTES: u64 = 1 << 20;
const WITHOUT_END_PACKETS: u64 = 1 << 24;
const PROGRESS: u64 = 1 << 29 | 1 << 32;
const MANY_COMMANDS: u64 = 1 << 33;
const CACHED_COLUMNS: u64 = 1 << 36;
/// Capabilities withheld from clients, which do without them. Each would change the packet format.
const WITHHELD: u64 = TLS | WITHOUT_END_PACKETS | PROGRESS | MANY_COMMANDS | CACHED_COLUMNS;
/// Offsets of the capability bytes in the server's greeting, counted from the connection id. The next
/// constant has those in the client's response.
const IN_GREETING: [usize; 8] = [13, 14, 18, 19, 27, 28, 29, 30];
const IN_ANSWER: [usize; 8] = [0, 1, 2, 3, 28, 29, 30, 31];
/// Offsets of the two parts of the challenge in the server's greeting, counted from the connection id. They have 8
/// and 12 bytes.
const CHALLENGE_HEAD_AT: usize = 4;
const CHALLENGE_TAIL_AT: usize = 31;

fn capabilities(bytes: &[u8], places: [usize; 8]) -> u64 {
    u64::from_le_bytes(places.map(|at| bytes[at]))
}

fn set_capabilities(bytes: &mut [u8], places: [usize; 8], on: u64, off: u64) {
    let new = capabilities(bytes, places) & !off | on;
    for (at, byte) in places.into_iter().zip(new.to_le_bytes()) {
        bytes[at] = byte;
    }
}

struct Greeting {
    /// Offset of the connection id in the greeting packet.
    at: usize,
    id: u32,
    challenge: Vec<u8>,
}

impl Greeting {
    fn parse(packet: &[u8]) -> io::Result<Self> {
        if bytes_at(packet, 4)? == [ERROR] {
            return Err(refused(packet));
        }
        let (_version, rest) = zero_ended(&packet[5..])?;
        let challenge_head: [u8; 8] = bytes_at(rest, CHALLENGE_HEAD_AT)?;
        let challenge_tail: [u8; 12] = bytes_at(rest, CHALLENGE_TAIL_AT)?;
        let challenge = [&challenge_head[..], &challenge_tail[..]].concat();
        let id = u32::from_le_bytes(bytes_at(rest, 0)?);
        Ok(Self { at: packet.len() - rest.len(), id, challenge })
    }
}

/// The client's response to the server's greeting.
struct Hello<'a> {
    head: [u8; 32],
    user: &'a [u8],
    proof: &'a [u8],
    database: &'a [u8],
    method: &'a [u8],
}

impl<'a> Hello<'a> {
    fn parse(packet: &'a [u8]) -> io::Result<Self> {
        let head: [u8; 32] = bytes_at(packet, 4)?;
        let has = |capability| capabilities(&head, IN_ANSWER) & capability != 0;
        if !has(PROTOCOL_41) {
            return Err(malformed());
        }

        let (user, rest) = zero_ended(&packet[36..])?;
        let (proof, rest) = counted(rest)?;
        let optional = |capability, rest| if has(capability) { zero_ended(rest).ok() } else { None };
        let (database, rest) = optional(WITH_DATABASE, rest).unwrap_or((&[], rest));
        let method = optional(NAMES_METHOD, rest).map_or(METHOD, |(method, _)| method);
        Ok(Self { head, user, proof, database, method })
    }
}

/// The data needed to log in again.
#[derive(Default)]
pub(super) struct Login {
    /// The fixed part of the client's handshake: capabilities, maximum packet size and character set.
    head: [u8; 32],
    user: String,
    /// Empty for an account without a password.
    digest: Vec<u8>,
}

pub(in crate::session) async fn log_in(ends: &mut Ends, route: &Route) -> io::Result<Session> {
    let Ends { client, engine, .. } = ends;
    let mut packet = next(engine).await?;
    let greeting = match Greeting::parse(&packet) {
        Ok(greeting) => greeting,
        Err(error) => {
            // Forward the packet, which may be the engine's reason for refusing the connection.
            client.output.put_slice(&packet);
            return Err(error);
        }
    };

    // Give the client our own connection id, because after a move the engine's id would name another session.
    // Our ids are far above the engine's.
    let id = rand::random_range(1_u32 << 30..1 << 31);
    let certificate = route.certificate();
    let alias = route.alias(id.into());
    let gate = Gate::of(route);
    let challenge = if gate.is_some() { &CHALLENGE[..] } else { &greeting.challenge };
    let offered_tls = if certificate.is_some() { TLS } else { 0 };
    rewrite_greeting(&mut packet[greeting.at..], id, offered_tls, challenge);
    client.output.put_slice(&packet);

    let mut packet = next(client).await?;
    if capabilities(&bytes_at::<32>(&packet, 4)?, IN_ANSWER) & TLS != 0 {
        client.encrypt(&certificate.ok_or_else(malformed)?).await?;
        packet = next(client).await?;
    } else if route.requires_tls() {
        let why = tls_required(
            "--ssl, sslMode=verify-ca for JDBC, or MYSQLI_CLIENT_SSL or PDO::MYSQL_ATTR_SSL_CA for PHP",
        );
        let error = [&[ERROR][..], &INSECURE_TRANSPORT.to_le_bytes(), b"#08004", why.as_bytes()].concat();
        put(&mut client.output, packet[3].wrapping_add(1), &[&error]);
        return Err(io::ErrorKind::PermissionDenied.into());
    }

    let hello = Hello::parse(&packet)?;
    let mut proof = hello.proof.to_vec();
    // The fourth byte of a packet is its sequence number.
    let mut number = packet[3].wrapping_add(1);
    if hello.method != METHOD {
        // Ask the client to switch to our method of authentication.
        put(&mut client.output, number, &[&[END], METHOD, b"\0", challenge, b"\0"]);
        proof = next(client).await?[4..].to_vec();
        number = number.wrapping_add(2);
    }

    let user = String::from_utf8_lossy(hello.user).into_owned();
    let digest = route.verifiers(&user).iter().find_map(|verifier| verify_proof(verifier, challenge, &proof));
    let offer = Offer { hello, user, proof, digest };
    let Opened { login, bound, id, outcome } = match offer.open(ends, route, &greeting, gate).await? {
        Ok(opened) => opened,
        Err(refusal) => {
            put(&mut ends.client.output, number, &[&offer.error(&refusal)]);
            route.note_refusal(&offer.user);
            return Err(io::ErrorKind::PermissionDenied.into());
        }
    };

    alias.point_to(id.into());
    put(&mut ends.client.output, number, &[&outcome[4..]]);

    // Some clients use compression even though the greeting does not offer it. Their traffic passes unparsed,
    // so their sessions cannot move to another member.
    if capabilities(&login.head, IN_ANSWER) & COMPRESSION != 0 {
        ends.client.pass_unread();
        ends.engine.pass_unread();
    }
    if outcome[4] == OK { Ok(Session::new(login, alias, bound, route)) } else { Err(refused(&outcome)) }
}

/// Turns the engine's greeting into the proxy's. `fields` begins at the connection id.
fn rewrite_greeting(fields: &mut [u8], id: u32, added_capabilities: u64, challenge: &[u8]) {
    fields[..4].copy_from_slice(&id.to_le_bytes());
    set_capabilities(fields, IN_GREETING, added_capabilities, WITHHELD);
    fields[CHALLENGE_HEAD_AT..][..8].copy_from_slice(&challenge[..8]);
    fields[CHALLENGE_TAIL_AT..][..12].copy_from_slice(&challenge[8..]);
}

/// What a client has sent to log in.
struct Offer<'a> {
    hello: Hello<'a>,
    user: String,
    proof: Vec<u8>,
    /// The password's digest, if the client is one of the database's users.
    digest: Option<Vec<u8>>,
}

/// A login at the engine on a client's behalf.
struct Opened {
    login: Login,
    bound: Option<Bound>,
    /// The engine's id of the connection.
    id: u32,
    /// The engine's packet that accepts or rejects the login.
    outcome: BytesMut,
}

impl Offer<'_> {
    /// Logs in to the engine for the client.
    async fn open(
        &self,
        ends: &mut Ends,
        route: &Route,
        greeting: &Greeting,
        gate: Option<Gate>,
    ) -> io::Result<Result<Opened, Refusal>> {
        let head = self.hello.head;
        let own = self.digest.clone().map(|digest| Login { head, user: self.user.clone(), digest });
        let Some(gate) = gate else {
            let Some(login) = own else { return Ok(Err(Refusal::Login)) };
            let outcome = login.at_engine(&mut ends.engine, greeting, self.hello.database).await?;
            return Ok(Ok(Opened { login, bound: None, id: greeting.id, outcome }));
        };

        let offered = logins::ClientLogin::from_response(&self.user, &self.proof);
        let unverified = own.is_none().then(|| offered.clone());
        let Binding { user, password, .. } = &gate.binding;
        let mut login = own.unwrap_or_else(|| Login {
            head,
            user: user.to_string(),
            digest: Sha1::digest(password).to_vec(),
        });
        let is_bound_user = login.user == user.as_str();
        let name = String::from_utf8_lossy(self.hello.database);
        let mut bound = Bound::new(gate, offered);
        let selected = bound.database(&name).to_owned();

        // The proxy cannot read compressed answers to its own queries.
        set_capabilities(&mut login.head, IN_ANSWER, 0, COMPRESSION);
        let outcome = login.at_engine(&mut ends.engine, greeting, selected.as_bytes()).await?;
        if outcome[4] != OK {
            return Ok(Ok(Opened { login, bound: None, id: greeting.id, outcome }));
        }
        if let Err(refusal) = bound.admit(&mut ends.engine, unverified, &name).await? {
            return Ok(Err(refusal));
        }

        // The check may have found a database that the application has just created.
        let database = bound.database(&name).to_owned();
        if is_bound_user && let Some(user) = bound.restricted_user(&mut ends.engine).await? {
            // Restricted users have no password at the engine, so the proxy must see each change of user.
            if capabilities(&head, IN_ANSWER) & COMPRESSION != 0 {
                return Ok(Err(Refusal::Compression));
            }
            login = Login { head, user, digest: Vec::new() };
            ends.kind = ConnectionKind::Restricted;
        } else if login.head == head && database == selected {
            return Ok(Ok(Opened { login, bound: Some(bound), id: greeting.id, outcome }));
        }

        // Replace the session with that of the restricted user, with a compressed one, or with one in that database.
        login.head = head;
        put(&mut ends.engine.output, 0, &[&[QUIT]]);
        ends.engine.send().await?;
        ends.connect(route).await;
        let greeting = Greeting::parse(&next(&mut ends.engine).await?)?;
        let outcome = login.at_engine(&mut ends.engine, &greeting, database.as_bytes()).await?;
        Ok(Ok(Opened { login, bound: Some(bound), id: greeting.id, outcome }))
    }

    /// The payload of the error packet, as the engine words it.
    fn error(&self, refusal: &Refusal) -> Vec<u8> {
        let (code, text) = match refusal {
            Refusal::Login => {
                let used = if self.proof.is_empty() { "NO" } else { "YES" };
                (
                    ACCESS_DENIED,
                    format!("#28000Access denied for user '{}' (using password: {used})", self.user),
                )
            }
            Refusal::Compression => {
                let why = "a user with restricted grants cannot compress its connection";
                let remedy = "remove MYSQLI_CLIENT_COMPRESS, PDO::MYSQL_ATTR_COMPRESS or useCompression";
                (ACCESS_DENIED, format!("#28000Access denied for user '{}': {why}; {remedy}", self.user))
            }
            Refusal::Name => {
                let name = String::from_utf8_lossy(self.hello.database);
                (UNKNOWN_DATABASE, format!("#42000Unknown database '{name}'"))
            }
        };
        [&[ERROR][..], &code.to_le_bytes(), text.as_bytes()].concat()
    }
}

async fn next(wire: &mut Wire) -> io::Result<BytesMut> {
    wire.next(Session::size, LOGIN_BYTES).await
}

/// Returns the password's digest if the client's proof matches the verifier.
fn verify_proof(verifier: &str, challenge: &[u8], proof: &[u8]) -> Option<Vec<u8>> {
    let twice = HEXUPPER.decode(verifier.strip_prefix('*')?.as_bytes()).ok()?;
    let digest = xor(proof, &Sha1::digest([challenge, &twice].concat()));
    (Sha1::digest(&digest)[..] == twice).then_some(digest)
}

impl Login {
    fn proof(&self, challenge: &[u8]) -> Vec<u8> {
        xor(&self.digest, &Sha1::digest([challenge, &Sha1::digest(&self.digest)].concat()))
    }

    /// Logs in to the engine, and returns the packet that accepts or rejects the login.
    async fn at_engine(
        &self,
        engine: &mut Wire,
        greeting: &Greeting,
        database: &[u8],
    ) -> io::Result<BytesMut> {
        let mut head = self.head;
        let proof = self.proof(&greeting.challenge);
        set_capabilities(
            &mut head,
            IN_ANSWER,
            WITH_DATABASE | COUNTED_PROOF | NAMES_METHOD,
            WITHHELD | ATTRIBUTES,
        );

        put(
            &mut engine.output,
            1,
            &[&head, self.user.as_bytes(), &[0, proof.len() as u8], &proof, database, b"\0", METHOD, b"\0"],
        );

        loop {
            let packet = next(engine).await?;
            if bytes_at(&packet, 4)? != [END] {
                return Ok(packet);
            }
            // The engine has sent a new challenge, to try the user's second password.
            let (_method, rest) = zero_ended(&packet[5..])?;
            let challenge: [u8; 20] = bytes_at(rest, 0)?;
            put(&mut engine.output, packet[3].wrapping_add(1), &[&self.proof(&challenge)]);
        }
    }

    /// Logs in again on a new connection, and returns that connection's id.
    pub(super) async fn again(&self, engine: &mut Wire, database: &str) -> io::Result<u32> {
        let greeting = Greeting::parse(&next(engine).await?)?;
        let outcome = self.at_engine(engine, &greeting, database.as_bytes()).await?;
        if outcome[4] == OK { Ok(greeting.id) } else { Err(refused(&outcome)) }
    }

    /// Records a `COM_SET_OPTION` for later logins. The value 0 allows several statements per request, and
    /// any other forbids that.
    pub(super) fn set_option(&mut self, option: &[u8]) {
        let on = if option == [0, 0] { MANY_STATEMENTS } else { 0 };
        set_capabilities(&mut self.head, IN_ANSWER, on, MANY_STATEMENTS);
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    proptest! {
        #[test]
        fn arbitrary_bytes_log_nobody_in(bytes in vec(prop_oneof![0..3u8, any::<u8>()], 0..80)) {
            let verifier = format!("*{}", HEXUPPER.encode(&Sha1::digest(Sha1::digest("password"))));
            let challenge = Greeting::parse(&bytes).map(|it| it.challenge).unwrap_or_default();
            let proof = Hello::parse(&bytes).map_or(&bytes[..], |it| it.proof);
            prop_assert_eq!(verify_proof(&verifier, &challenge, proof), None);
        }
    }
}
