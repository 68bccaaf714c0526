//! Commands for API tokens, with which API clients act on behalf of a user.

use serde::{Deserialize, Serialize};

use crate::{ApiTokenId, Digest, Name, Timestamp, UserId, tenancy::TokenLimits};

/// Refused when the user has another token of that name, and when it is asked for with an API token: who has a token could
/// otherwise make others that outlive it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateApiToken {
    pub id: ApiTokenId,
    pub user: UserId,
    pub name: Name,
    /// SHA-256 of the secret.
    pub secret_digest: Digest,
    pub limits: TokenLimits,
    /// None: it is good until it is revoked.
    pub expires_at: Option<Timestamp>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeApiToken {
    pub id: ApiTokenId,
}

/// Proposed by the node that is asked with it, when the last use on record is an hour old.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordApiTokenUse {
    pub id: ApiTokenId,
}
