//! Passes: logins that a node has signed for one audience. Removing the node invalidates them.
//!
//! ```text
//! pass   = payload "." base64url(signature)             payload = base64url(JSON of the claims)
//! signed = "scp staff pass 1\0" payload "." audience    ed25519, the signer's identity key
//! ```

use data_encoding::BASE64URL_NOPAD;
use ed25519_dalek::{Signature, VerifyingKey};
use scp_model::{NodeId, Timestamp, site::staff::Login};
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(super) struct Claims {
    pub signer: NodeId,
    /// When this signed pass expires. A short-lived pass (a ticket) expires before the login that it carries.
    pub expires_at: Timestamp,
    pub login: Login,
}

fn signed_message(payload: &str, audience: &str) -> Vec<u8> {
    format!("scp staff pass 1\0{payload}.{audience}").into_bytes()
}

impl Claims {
    pub fn sign(&self, audience: &str, sign: impl FnOnce(&[u8]) -> [u8; 64]) -> String {
        let payload = BASE64URL_NOPAD.encode(&serde_json::to_vec(self).expect("claims are plain data"));
        format!("{payload}.{}", BASE64URL_NOPAD.encode(&sign(&signed_message(&payload, audience))))
    }
}

pub(super) fn verify(
    pass: &str,
    audience: &str,
    now: Timestamp,
    key_of: impl FnOnce(NodeId) -> Option<[u8; 32]>,
) -> Option<Login> {
    let (payload, signature) = pass.split_once('.')?;
    let signature = Signature::from_slice(&BASE64URL_NOPAD.decode(signature.as_bytes()).ok()?).ok()?;
    let claims: Claims = serde_json::from_slice(&BASE64URL_NOPAD.decode(payload.as_bytes()).ok()?).ok()?;
    let key = VerifyingKey::from_bytes(&key_of(claims.signer)?).ok()?;
    key.verify_strict(&signed_message(payload, audience), &signature).ok()?;
    (now < claims.expires_at).then_some(claims.login)
}

#[cfg(test)]
mod tests {
    use ed25519_dalek::{Signer, SigningKey};

    use super::*;

    #[test]
    fn a_pass_is_valid_only_unchanged_for_its_audience_and_until_it_expires() {
        let key = SigningKey::from_bytes(&[7; 32]);
        let login = Login { person: Default::default(), expires_at: Timestamp(900), has_code: false };
        let claims = Claims { signer: NodeId(u64::MAX), expires_at: Timestamp(60), login: login.clone() };
        let pass = claims.sign("site", |message| key.sign(message).to_bytes());
        let check = |pass: &str, audience: &str, now: u64| {
            verify(pass, audience, Timestamp(now), |_| Some(key.verifying_key().to_bytes()))
        };
        assert_eq!(check(&pass, "site", 59), Some(login));
        assert_eq!((check(&pass, "site", 60), check(&pass, "other", 0)), (None, None));
        assert_eq!(verify(&pass, "site", Timestamp(0), |_| None), None);

        for at in 0..pass.len() {
            let other = if pass.as_bytes()[at] == b'A' { 'B' } else { 'A' };
            assert_eq!(check(&format!("{}{other}{}", &pass[..at], &pass[at + 1..]), "site", 0), None);
            assert_eq!(check(&pass[..at], "site", 0), None);
        }
    }
}
