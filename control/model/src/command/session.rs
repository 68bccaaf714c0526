//! Commands for browser sessions and second factors.

use serde::{Deserialize, Serialize};

use crate::{SessionId, Timestamp, UserId, tenancy::TotpSecret};

/// A logout. A session is a signed token, so the state records only the sessions that ended before their expiry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndSession {
    pub user: UserId,
    pub session: SessionId,
    pub expires_at: Timestamp,
}

/// Refused when the secret has a length outside [`TotpSecret::BYTES`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetTotp {
    pub user: UserId,
    /// None: the password is enough from now on.
    pub secret: Option<TotpSecret>,
}
