//! Commands for API tokens, with which API clients act on behalf of a user.

use serde::{Deserialize, Serialize};

use crate::{ApiTokenId, Digest, Name, Timestamp, UserId, tenancy::TokenLimits};

/// Creates an API token. Refused if the user has another token of that name, or if it is requested with an
/// API token: a token's holder could otherwise create others that outlive it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateApiToken {
    pub id: ApiTokenId,
    pub user: UserId,
    pub name: Name,
    /// SHA-256 of the secret.
    pub secret_digest: Digest,
    pub limits: TokenLimits,
    /// `None` if the token is valid until it is revoked.
    pub expires_at: Option<Timestamp>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeApiToken {
    pub id: ApiTokenId,
}

/// Ends a token's suspension.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResumeApiToken {
    pub id: ApiTokenId,
}

/// Records when an API token was last used. The node that receives a request with the token proposes this if
/// the recorded time is an hour old.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordApiTokenUse {
    pub id: ApiTokenId,
}
