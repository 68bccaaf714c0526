//! Request credentials: an access token, issued at login, or an API token.
//!
//! ```text
//! API token = "scp_" hex(its id 16 | secret 20)                 always 76 characters
//! ```
//! An access token is signed and self-contained (see [`token`](super::token)). An API token is a secret whose hash is in the
//! city's state, so it can be revoked individually and be limited. Its owner's rights are read again for each request.

use data_encoding::HEXLOWER;
use scp_backend::Consensus;
use scp_model::{
    Actor, ApiTokenId, Command, Digest, Proposal, RequestId, SessionId, Timestamp,
    command::{EndSession, RecordApiTokenUse},
};
use scp_state::{State, limits::API_TOKEN_USE_EVERY_MS, use_is_due};
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use super::{
    authorize::{Identity, WithToken},
    signature_cache::SignatureCache,
    token::{self, Purpose, TokenError, Unverified},
};

/// Lets people and secret scanners recognise an API token.
const PREFIX: &str = "scp_";
const ID_BYTES: usize = 16;
const SECRET_BYTES: usize = 20;

/// The text form of an API token, which the client stores.
pub fn api_token_text(id: ApiTokenId, secret: &[u8; SECRET_BYTES]) -> String {
    format!("{PREFIX}{}{}", HEXLOWER.encode(id.0.as_bytes()), HEXLOWER.encode(secret))
}

/// Generates a secret, and its digest for the state to store.
pub fn new_secret() -> ([u8; SECRET_BYTES], Digest) {
    let secret = rand::random();
    (secret, Digest(Sha256::digest(secret).into()))
}

/// A credential that is well-formed, but not verified yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Credential {
    Access(Unverified),
    Api { id: ApiTokenId, secret_digest: Digest },
}

impl Credential {
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        let Some(hex) = text.strip_prefix(PREFIX) else {
            return token::parse(text, Purpose::Bearer).map(Self::Access);
        };

        let bytes = HEXLOWER.decode(hex.as_bytes()).map_err(|_| TokenError::ApiUnknown)?;
        let bytes: [u8; ID_BYTES + SECRET_BYTES] = bytes.try_into().map_err(|_| TokenError::ApiUnknown)?;
        let (id, secret) = bytes.split_first_chunk::<ID_BYTES>().expect("an id is at the beginning");
        let id = ApiTokenId(Uuid::from_bytes(*id));
        Ok(Self::Api { id, secret_digest: Digest(Sha256::digest(secret).into()) })
    }

    /// Returns the caller's identity if the credential passes all checks.
    pub fn verify(
        &self,
        signatures: &SignatureCache,
        state: &State,
        now: Timestamp,
    ) -> Result<Identity, TokenError> {
        match self {
            Self::Access(token) => token.identity(token.verify_once(signatures, state, now)?, state, now),
            Self::Api { .. } => self.check(state, now),
        }
    }

    /// Rechecks a credential that was verified before. Cheap enough for every event.
    pub fn check(&self, state: &State, now: Timestamp) -> Result<Identity, TokenError> {
        let (id, secret_digest) = match self {
            Self::Access(token) => return token.identity(token.check(state, now)?, state, now),
            Self::Api { id, secret_digest } => (id, secret_digest),
        };

        let token = state.tenancy.api_tokens.get(id).filter(|token| token.secret_digest == *secret_digest);
        let token = token.ok_or(TokenError::ApiUnknown)?;
        if token.has_expired(now) {
            return Err(TokenError::ApiExpired);
        }
        if token.is_suspended {
            return Err(TokenError::ApiSuspended);
        }

        let owner =
            state.tenancy.users.get(&token.user).filter(|user| user.enabled).ok_or(TokenError::User)?;
        Ok(Identity::of(owner, Some(WithToken { id: *id, limits: token.limits })))
    }

    /// Returns the command that ends the session, if the credential is an access token.
    pub fn session(&self) -> Option<EndSession> {
        let Self::Access(token) = self else { return None };
        let token::Claims { user, id, expires_at, .. } = token.claims;
        Some(EndSession { user, session: SessionId(id), expires_at })
    }

    /// When the credential expires.
    pub fn expires_at(&self, state: &State) -> Option<Timestamp> {
        match self {
            Self::Access(token) => Some(token.claims.expires_at),
            Self::Api { id, .. } => state.tenancy.api_tokens.get(id)?.expires_at,
        }
    }
}

/// Records the use of an API token, at most once an hour. The request does not wait for that, and a failure
/// loses nothing: the next use is recorded instead.
pub fn record_use(cluster: std::sync::Arc<dyn Consensus>, state: &State, actor: Actor) {
    let Actor::Program { token: id, .. } = actor else { return };
    let now = cluster.now();
    let Some(token) = state.tenancy.api_tokens.get(&id).filter(|token| use_is_due(token, now)) else {
        return;
    };

    // Derive the request id from the token and the current time period, so that the use is recorded once even
    // if several nodes propose it.
    let last_use = token.used_at.map_or(0, |used| used.0).to_be_bytes();
    let period = (now.0 / API_TOKEN_USE_EVERY_MS).to_be_bytes();
    let request = RequestId(crate::call::derived(id.0, &[b"use", &last_use, &period]));
    let command = Command::RecordApiTokenUse(RecordApiTokenUse { id });
    let proposal = Proposal { request, actor, time: now, command };
    tokio::spawn(async move { cluster.propose(proposal).await.map(drop) });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_api_token_is_read_as_it_was_written_and_a_changed_one_is_another() {
        let id = ApiTokenId(Uuid::new_v4());
        let (secret, secret_digest) = new_secret();
        let text = api_token_text(id, &secret);
        assert_eq!(text.len(), 76);
        assert_eq!(Credential::parse(&text), Ok(Credential::Api { id, secret_digest }));

        for cut in PREFIX.len()..text.len() {
            assert_eq!(Credential::parse(&text[..cut]), Err(TokenError::ApiUnknown), "{cut}");
        }
        assert_eq!(Credential::parse(&text.to_uppercase()), Err(TokenError::Malformed));

        let other = format!("{}{}", &text[..text.len() - 1], if text.ends_with('0') { '1' } else { '0' });
        assert_ne!(Credential::parse(&other), Credential::parse(&text));
    }
}
