//! SCRAM-SHA-256 (RFC 5802), client and server. A client's proof and the verifier yield the `ClientKey`, with which the proxy
//! logs in at the engine. Libraries need a password, which the proxy has only for an application's binding.

use std::{collections::BTreeMap, sync::Mutex};

use data_encoding::BASE64;
use ring::{hmac, pbkdf2};
use scp_host::lock;
use sha2::{Digest as _, Sha256};

use crate::session::xor;

pub(super) const PLAIN: &str = "SCRAM-SHA-256";
/// The SCRAM mechanism that is bound to the server's certificate.
pub(super) const BOUND: &str = "SCRAM-SHA-256-PLUS";

/// A SCRAM password verifier.
pub(super) struct Verifier {
    rounds: String,
    salt: String,
    stored_key: Vec<u8>,
    server_key: Vec<u8>,
}

impl Verifier {
    /// Parses `SCRAM-SHA-256$ROUNDS:SALT$STORED_KEY:SERVER_KEY`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let [PLAIN, rounds, salt, stored, server] = text.split(['$', ':']).collect::<Vec<_>>()[..] else {
            return None;
        };

        Some(Self {
            rounds: rounds.into(),
            salt: salt.into(),
            stored_key: decode(stored)?,
            server_key: decode(server)?,
        })
    }

    /// A verifier that no password matches, so that an unauthenticated peer does not learn which users exist.
    pub(super) fn of_nobody(seed: &[u8]) -> Self {
        let salt = BASE64.encode(&Sha256::digest(seed)[..16]);
        Self { rounds: "4096".into(), salt, stored_key: Vec::new(), server_key: Vec::new() }
    }
}

fn decode(text: &str) -> Option<Vec<u8>> {
    BASE64.decode(text.as_bytes()).ok()
}

fn sign(key: &[u8], text: &str) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text.as_bytes())
}

pub(super) fn nonce() -> String {
    BASE64.encode(&rand::random::<[u8; 18]>())
}

fn attribute<'a>(message: &'a str, name: &str) -> Option<&'a str> {
    message.split(',').find_map(|part| part.strip_prefix(name))
}

/// The server's side, after the client's first message.
pub(super) struct Challenge {
    client_first: String,
    pub(super) text: String,
    /// The channel binding data, which the client has to repeat.
    binding: Vec<u8>,
}

pub(super) struct Proven {
    /// Index of the verifier that matched.
    pub(super) place: usize,
    pub(super) client_key: Vec<u8>,
    /// The server's final message; `None` if the client was not challenged.
    pub(super) last_word: Option<String>,
}

/// Checks a plain password. Derived keys are cached, because deriving one takes milliseconds, and a web page
/// may log in many times.
pub(super) fn check_password(password: &str, verifiers: &[Verifier]) -> Option<Proven> {
    const KEPT_MAX: usize = 4096;
    static KEYS: Mutex<BTreeMap<[u8; 32], Vec<u8>>> = Mutex::new(BTreeMap::new());

    let Verifier { rounds, salt, .. } = verifiers.first()?;
    let id = Sha256::digest(format!("{rounds}:{salt}:{password}")).into();
    let rounds = rounds.parse().ok()?;
    let salt = decode(salt)?;

    let mut keys = lock(&KEYS);
    if keys.len() >= KEPT_MAX {
        keys.clear();
    }

    let client_key = keys.entry(id).or_insert_with(|| {
        let password = stringprep::saslprep(password).unwrap_or(password.into());
        let mut salted = [0; 32];
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, rounds, &salt, password.as_bytes(), &mut salted);
        sign(&salted, "Client Key").as_ref().to_vec()
    });

    let place =
        verifiers.iter().position(|verifier| Sha256::digest(&client_key)[..] == verifier.stored_key)?;
    Some(Proven { place, client_key: client_key.clone(), last_word: None })
}

impl Challenge {
    /// Creates a challenge. `certificate` is the digest of the proxy's certificate, if the connection uses TLS.
    pub(super) fn new(
        mechanism: &str,
        first: &str,
        verifier: &Verifier,
        certificate: Option<&[u8]>,
        nonce: &str,
    ) -> Option<Self> {
        let (flag, bare) = first.split_once(",,")?;
        let bound_to = match (mechanism, flag, certificate) {
            (BOUND, "p=tls-server-end-point", Some(digest)) => digest,
            // With `y` the client reports that the server offered no channel binding. If we did offer it, the
            // offer was removed in transit.
            (PLAIN, "n", _) | (PLAIN, "y", None) => &[],
            _ => return None,
        };

        let text = format!("r={}{nonce},s={},i={}", attribute(bare, "r=")?, verifier.salt, verifier.rounds);
        Some(Self { client_first: bare.into(), text, binding: [flag.as_bytes(), b",,", bound_to].concat() })
    }

    /// Checks the client's last message. All verifiers of one user have the same salt.
    pub(super) fn check(&self, last: &str, verifiers: &[Verifier]) -> Option<Proven> {
        let (head, proof) = last.rsplit_once(",p=")?;
        if decode(attribute(head, "c=")?)? != self.binding
            || attribute(head, "r=") != attribute(&self.text, "r=")
        {
            return None;
        }

        let proof = decode(proof)?;
        let signed = format!("{},{},{head}", self.client_first, self.text);
        for (place, verifier) in verifiers.iter().enumerate() {
            let client_key = xor(&proof, sign(&verifier.stored_key, &signed).as_ref());
            let last_word = format!("v={}", BASE64.encode(sign(&verifier.server_key, &signed).as_ref()));
            if Sha256::digest(&client_key)[..] == verifier.stored_key {
                return Some(Proven { place, client_key, last_word: Some(last_word) });
            }
        }
        None
    }
}

/// The client's last message, after `n,,FIRST` and the server's challenge.
pub(super) fn prove(client_key: &[u8], first: &str, challenge: &str) -> Option<String> {
    // `biws` is `n,,` in Base64: there is no channel binding.
    let head = format!("c=biws,r={}", attribute(challenge, "r=")?);
    let signature = sign(&Sha256::digest(client_key), &format!("{first},{challenge},{head}"));
    Some(format!("{head},p={}", BASE64.encode(&xor(client_key, signature.as_ref()))))
}

#[cfg(test)]
mod tests {
    use postgres_protocol::{
        authentication::sasl::{ChannelBinding, ScramSha256},
        password::scram_sha_256,
    };

    use super::*;

    /// Whether an independent SCRAM client can log in, and accepts the server's signature.
    fn logs_in(password: &str, mechanism: &str, binding: ChannelBinding, verifier: Verifier) -> bool {
        let mut client = ScramSha256::new(password.as_bytes(), binding);
        let said = |client: &ScramSha256| String::from_utf8(client.message().to_vec()).unwrap();
        let first = said(&client);
        let challenge = || Challenge::new(mechanism, &first, &verifier, Some(b"ours"), &nonce());
        let Some((challenge, later)) = challenge().zip(challenge()) else { return false };
        client.update(challenge.text.as_bytes()).unwrap();

        let verifiers = [verifier];
        assert!(later.check(&said(&client), &verifiers).is_none(), "a proof is good once");
        let proven = challenge.check(&said(&client), &verifiers);
        proven.map(|proven| client.finish(proven.last_word.unwrap().as_bytes()).unwrap()).is_some()
    }

    #[test]
    fn only_the_right_password_on_our_own_connection_logs_in() {
        let right = || Verifier::parse(&scram_sha_256(b"right")).unwrap();
        let bound = |digest: &[u8]| ChannelBinding::tls_server_end_point(digest.to_vec());
        assert!(
            logs_in("right", PLAIN, ChannelBinding::unsupported(), right())
                && logs_in("right", BOUND, bound(b"ours"), right())
        );

        assert!(
            !logs_in("wrong", PLAIN, ChannelBinding::unsupported(), right())
                && !logs_in("", PLAIN, ChannelBinding::unsupported(), Verifier::of_nobody(b""))
        );
        assert!(!logs_in("right", BOUND, bound(b"another's"), right()));
        assert!(!logs_in("right", PLAIN, ChannelBinding::unrequested(), right()));
    }
}
