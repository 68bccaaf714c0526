//! PostgreSQL authentication: the client logs in at the proxy, and the proxy at the engine on its behalf.

use std::{collections::BTreeMap, io, sync::LazyLock};

use bytes::{BufMut, BytesMut};
use scp_model::app::logins::{self, LoginAttempt};

use super::{
    Session, Traffic, bound, execute, put, refused,
    scram::{self, BOUND, Challenge, PLAIN, Proven, Verifier},
};
use crate::{
    gate::Gate,
    postgres::users::former_role,
    reach::ConnectionKind,
    route::Route,
    session::{
        Ends, Protocol, bytes_at, malformed, tls_required,
        wire::{LOGIN_BYTES, Wire},
        zero_ended,
    },
    tls::Certificate,
};

/// The code that a cancel request has in place of the protocol version.
const CANCEL: u32 = 80_877_102;
const WANTS_TLS: u32 = 80_877_103;
const WANTS_KERBEROS: u32 = 80_877_104;
const VERSION_3_0: u32 = 3 << 16;

/// Kinds of authentication messages.
const ACCEPTED: [u8; 4] = [0; 4];
const MECHANISMS: [u8; 4] = [0, 0, 0, 10];
const CHALLENGE: [u8; 4] = [0, 0, 0, 11];
const LAST_WORD: [u8; 4] = [0, 0, 0, 12];

type Parameters = BTreeMap<Vec<u8>, Vec<u8>>;

/// Has a row if the user is no owner, and was admitted only because PostgreSQL opens a new database to `PUBLIC`. Until the primary
/// has prepared that database, nothing in it confines read-only and restricted users.
const LACKS_OWN_GRANT: &[u8] = b"SELECT 1 FROM pg_catalog.pg_database
    WHERE datname = pg_catalog.current_database() AND datdba = pg_catalog.to_regrole('scp_owners')
    AND NOT pg_catalog.pg_has_role(SESSION_USER, datdba, 'MEMBER') AND NOT EXISTS (
        SELECT FROM pg_catalog.aclexplode(datacl) WHERE privilege_type = 'CONNECT'
        AND CASE WHEN grantee <> 0 THEN pg_catalog.pg_has_role(SESSION_USER, grantee, 'MEMBER') END)";

/// The data needed to log in again.
#[derive(Default)]
pub(super) struct Login {
    /// All startup parameters except the user.
    parameters: Parameters,
    /// The roles that may have the client's password, in the order in which they are tried.
    roles: Vec<String>,
    client_key: Vec<u8>,
}

pub(in crate::session) async fn log_in(ends: &mut Ends, route: &Route) -> io::Result<Session> {
    let (mut parameters, certificate) = greet(ends, route).await?;
    if certificate.is_none() && route.requires_tls() {
        return Err(refuse(ends, b"28000", &tls_required("sslmode=require")));
    }

    let offered_user = parameters.remove(&b"user"[..]).unwrap_or_default();
    let name = parameters.entry(b"database".into()).or_insert_with(|| offered_user.clone());
    let name = String::from_utf8_lossy(name).into_owned();
    let offered_user = String::from_utf8_lossy(&offered_user).into_owned();

    let mut gate = Gate::of(route);
    let digest = certificate.as_ref().map(|certificate| &certificate.digest[..]);
    let identity = identify(&mut ends.client, route, gate.as_mut(), &offered_user, digest).await?;
    let Some(Identity { user, proven, unverified }) = identity else {
        return Err(refuse_login(ends, route, &offered_user));
    };
    if let Some(last_word) = &proven.last_word {
        put(&mut ends.client.output, b'R', &[&LAST_WORD, last_word.as_bytes()]);
    }
    if let Some(gate) = gate.as_ref().filter(|gate| !gate.is_other_schema(&name)) {
        parameters.insert(b"database".into(), gate.binding.schema.as_str().into());
    }

    // Try both the user's role and the role that holds its old password, because the proxy and the engine
    // learn of a password rotation at different times. The engine may even learn of it between two attempts.
    let former = former_role(&user);
    let is_bound_user = gate.as_ref().is_some_and(|gate| gate.binding.user.as_str() == user);
    let roles = if proven.place == 0 { vec![user, former] } else { vec![former.clone(), user, former] };
    let mut login = Login { parameters, roles, client_key: proven.client_key };
    let mut replies = BytesMut::new();
    let mut key = login.at_engine(ends, route, &mut replies).await;

    let mut stated_user = is_bound_user.then(|| offered_user.clone());
    if key.is_ok()
        && let Some(gate) = gate.as_mut()
    {
        bound::find_created(ends, gate, &name).await?;
        let attempt =
            LoginAttempt { login: unverified, name: bound::foreign_name(gate, &offered_user, &name) };
        if !bound::admits(ends, gate, &attempt, &name).await? {
            let has_login = gate.accepts(&LoginAttempt { name: None, ..attempt });
            if has_login {
                return Err(refuse(ends, b"3D000", &format!("database \"{name}\" does not exist")));
            }
            return Err(refuse_login(ends, route, &offered_user));
        }

        let mut is_replaced = gate.is_other_schema(&name) && login.select(&name);
        if is_bound_user && let Some(role) = bound::restricted_role(ends, gate, &offered_user).await? {
            // After `SET ROLE`, any statement could return to the owner.
            login.roles = vec![role];
            ends.kind = ConnectionKind::Restricted;
            stated_user = None;
            is_replaced = true;
        }
        if is_replaced {
            replies.clear();
            key = login.replace_session(ends, route, &mut replies).await;
        }
    }

    let is_in_bound_database = gate.as_ref().is_some_and(|gate| !gate.is_other_schema(&name));
    if key.is_ok() && !is_in_bound_database && !execute(ends, LACKS_OWN_GRANT, &[]).await?.is_empty() {
        return Err(refuse(ends, b"42501", &format!("permission denied for database \"{name}\"")));
    }
    ends.client.output.extend_from_slice(&replies);
    let alias = route.alias(key?);
    Ok(Session { login, alias, traffic: Traffic::default(), saved: Vec::new(), gate, stated_user })
}

/// The user as whom the proxy logs in for a client.
struct Identity {
    user: String,
    proven: Proven,
    /// The client's login, if it is not that user's. The gate has yet to admit it.
    unverified: Option<logins::ClientLogin>,
}

async fn identify(
    client: &mut Wire,
    route: &Route,
    mut gate: Option<&mut Gate>,
    user: &str,
    certificate: Option<&[u8]>,
) -> io::Result<Option<Identity>> {
    let as_offered = |proven| Identity { user: user.to_owned(), proven, unverified: None };
    let is_checked = match gate.as_deref_mut() {
        Some(gate) => bound::may_be_foreign(gate, user).await,
        None => false,
    };
    let (Some(gate), true) = (gate, is_checked) else {
        return Ok(authenticate(client, &verifiers(route, user), certificate).await?.map(as_offered));
    };

    let password = bound::password(client, gate, user).await?;
    if !password.is_empty()
        && !route.verifiers(user).is_empty()
        && let Some(proven) =
            scram::check_password(&String::from_utf8_lossy(&password), &verifiers(route, user))
    {
        return Ok(Some(as_offered(proven)));
    }

    let bound_user = gate.binding.user.to_string();
    let is_own_login = bound_user == user && gate.check().accepts_any();
    let unverified =
        if is_own_login { None } else { gate.foreign_login(logins::ClientLogin::new(user, &password)) };
    let proven = scram::check_password(&gate.binding.password, &verifiers(route, &bound_user));
    Ok(proven.map(|proven| Identity { user: bound_user, proven, unverified }))
}

fn refuse_login(ends: &mut Ends, route: &Route, user: &str) -> io::Error {
    route.note_refusal(user);
    refuse(ends, b"28P01", &format!("password authentication failed for user \"{user}\""))
}

fn refuse(ends: &mut Ends, code: &[u8], why: &str) -> io::Error {
    put(&mut ends.client.output, b'E', &[b"SFATAL\0VFATAL\0C", code, b"\0M", why.as_bytes(), &[0; 2]]);
    io::ErrorKind::PermissionDenied.into()
}

fn verifiers(route: &Route, user: &str) -> Vec<Verifier> {
    static SECRET: LazyLock<String> = LazyLock::new(scram::nonce);
    let mut known: Vec<_> =
        route.verifiers(user).iter().filter_map(|verifier| Verifier::parse(verifier)).collect();
    known.push(Verifier::of_nobody(format!("{} {} {user}", *SECRET, route.database).as_bytes()));
    known
}

/// Handles the connection up to the client's startup message. Returns its parameters, and the certificate if
/// the connection is encrypted.
async fn greet(ends: &mut Ends, route: &Route) -> io::Result<(Parameters, Option<Certificate>)> {
    let size = |head: &[u8]| Some(u32::from_be_bytes(*head.first_chunk()?) as usize);
    let mut certificate = None;
    loop {
        let message = ends.client.next(size, LOGIN_BYTES).await?;
        match u32::from_be_bytes(bytes_at(&message, 4)?) {
            WANTS_TLS if certificate.is_none() => {
                certificate = route.certificate();
                ends.client.output.put_u8(if certificate.is_some() { b'S' } else { b'N' });
                if let Some(certificate) = &certificate {
                    ends.client.encrypt(certificate).await?;
                }
            }
            WANTS_KERBEROS => ends.client.output.put_u8(b'N'),
            CANCEL => {
                ends.engine.output.put_slice(&message[..8]);
                ends.engine.output.put_u64(route.cancel(u64::from_be_bytes(bytes_at(&message, 8)?)));
                // The engine responds by closing the connection once it has handled the request.
                return ends.engine.next(size, 0).await.and(Err(malformed()));
            }
            version if version >> 16 == 3 => {
                let parameters = parse_parameters(version, &message[8..], &mut ends.client.output)?;
                return Ok((parameters, certificate));
            }
            _ => return Err(malformed()),
        }
    }
}

/// Parses the startup parameters. A client that requests a later protocol version is told that we speak 3.0,
/// without extensions.
fn parse_parameters(version: u32, mut rest: &[u8], to_client: &mut BytesMut) -> io::Result<Parameters> {
    let mut parameters = Parameters::new();
    let mut extensions = Vec::new();
    loop {
        let (name, after_name) = zero_ended(rest)?;
        if name.is_empty() {
            break;
        }
        let (value, after_value) = zero_ended(after_name)?;
        rest = after_value;

        if name.starts_with(b"_pq_.") {
            extensions.push([name, b"\0"].concat());
        } else {
            parameters.insert(name.into(), value.into());
        }
    }

    if version != VERSION_3_0 || !extensions.is_empty() {
        let count = (extensions.len() as u32).to_be_bytes();
        put(to_client, b'v', &[&VERSION_3_0.to_be_bytes(), &count, &extensions.concat()]);
    }

    Ok(parameters)
}

async fn authenticate(
    client: &mut Wire,
    verifiers: &[Verifier],
    certificate: Option<&[u8]>,
) -> io::Result<Option<Proven>> {
    let offer = if certificate.is_some() { format!("{BOUND}\0{PLAIN}\0\0") } else { format!("{PLAIN}\0\0") };
    put(&mut client.output, b'R', &[&MECHANISMS, offer.as_bytes()]);

    let first = client.next(Session::size, LOGIN_BYTES).await?;
    let (mechanism, rest) = zero_ended(&first[5..])?;
    let mechanism = text(mechanism)?;
    let first = text(rest.get(4..).ok_or_else(malformed)?)?;
    let Some(challenge) = Challenge::new(mechanism, first, &verifiers[0], certificate, &scram::nonce())
    else {
        return Ok(None);
    };

    put(&mut client.output, b'R', &[&CHALLENGE, challenge.text.as_bytes()]);
    let last = client.next(Session::size, LOGIN_BYTES).await?;
    Ok(challenge.check(text(&last[5..])?, verifiers))
}

fn text(bytes: &[u8]) -> io::Result<&str> {
    str::from_utf8(bytes).map_err(|_| malformed())
}

impl Login {
    /// Logs in to the engine, and returns the key that cancels statements. `replies` receives the messages for a
    /// new client: the engine's greeting, or its refusal.
    pub(super) async fn at_engine(
        &self,
        ends: &mut Ends,
        route: &Route,
        replies: &mut BytesMut,
    ) -> io::Result<u64> {
        let mut first_refusal = None;
        for role in &self.roles {
            if first_refusal.is_some() {
                ends.connect(route).await;
            }
            let answer = self.offer_key(&mut ends.engine, role).await?;
            if answer[0] == b'R' {
                replies.extend_from_slice(&answer);
                return read_greeting(&mut ends.engine, replies).await;
            }
            first_refusal.get_or_insert(answer);
        }

        let refusal = first_refusal.expect("a login has a role");
        replies.extend_from_slice(&refusal);
        Err(refused(&refusal))
    }

    /// Selects the database of the next login. Returns whether that differs from the last one's.
    fn select(&mut self, database: &str) -> bool {
        let former = self.parameters.insert(b"database".into(), database.into());
        former.as_deref() != Some(database.as_bytes())
    }

    /// Ends the session at the engine, and logs in again.
    async fn replace_session(
        &self,
        ends: &mut Ends,
        route: &Route,
        replies: &mut BytesMut,
    ) -> io::Result<u64> {
        put(&mut ends.engine.output, b'X', &[]);
        ends.engine.send().await?;

        ends.connect(route).await;
        self.at_engine(ends, route, replies).await
    }

    /// Authenticates to the engine, and returns the message that accepts or rejects the login.
    async fn offer_key(&self, engine: &mut Wire, role: &str) -> io::Result<BytesMut> {
        let mut startup = format!("user\0{role}\0").into_bytes();
        startup.extend(
            self.parameters.iter().flat_map(|(name, value)| [name, &b"\0"[..], value, b"\0"].concat()),
        );
        // The length includes itself, the version and the final NUL.
        engine.output.put_u32(startup.len() as u32 + 9);
        engine.output.put_u32(VERSION_3_0);
        engine.output.put_slice(&startup);
        engine.output.put_u8(0);

        let first = format!("n=,r={}", scram::nonce());
        loop {
            let message = engine.next(Session::size, LOGIN_BYTES).await?;
            match (message[0], bytes_at(&message, 5)?) {
                (b'R', MECHANISMS) => {
                    let length = (first.len() as u32 + 3).to_be_bytes();
                    put(
                        &mut engine.output,
                        b'p',
                        &[PLAIN.as_bytes(), b"\0", &length, b"n,,", first.as_bytes()],
                    );
                }
                (b'R', CHALLENGE) => {
                    let proof =
                        scram::prove(&self.client_key, &first, text(&message[9..])?).ok_or_else(malformed)?;
                    put(&mut engine.output, b'p', &[proof.as_bytes()]);
                }
                // Do not verify the server's final message, because the gateway has already authenticated the
                // peer.
                (b'R', LAST_WORD) => {}
                (b'R', ACCEPTED) | (b'E', _) => return Ok(message),
                _ => return Err(malformed()),
            }
        }
    }
}

/// Adds the engine's messages up to `ReadyForQuery` to `replies`, and returns the key that cancels statements.
async fn read_greeting(engine: &mut Wire, replies: &mut BytesMut) -> io::Result<u64> {
    let mut key = 0;
    loop {
        let message = engine.next(Session::size, LOGIN_BYTES.saturating_sub(replies.len())).await?;
        replies.extend_from_slice(&message);
        match message[0] {
            b'K' => key = u64::from_be_bytes(bytes_at(&message, 5)?),
            b'E' => return Err(refused(&message)),
            b'Z' => return Ok(key),
            _ => {}
        }
    }
}
