//! Commands for browser sessions and second factors.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{Digest, SessionId, Since, Timestamp, UserId, tenancy::TotpSecret};

/// A logout. A session is a signed token, so the state records only the sessions that ended before their
/// expiry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndSession {
    pub user: UserId,
    pub session: SessionId,
    pub expires_at: Timestamp,
}

/// Sets a user's TOTP secret. Refused if its length is outside [`TotpSecret::BYTES`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetTotp {
    pub user: UserId,
    /// `None` turns TOTP off, so that the password alone suffices.
    pub secret: Option<TotpSecret>,
    /// Hashes of the new recovery codes.
    #[serde(default, with = "Since::<4>")]
    pub recovery_codes: BTreeSet<Digest>,
    /// The TOTP time step of the code with which the user confirmed the secret.
    #[serde(default, with = "Since::<4>")]
    pub step: u64,
    /// The login in which the user confirmed the secret.
    #[serde(default, with = "Since::<5>")]
    pub session: Option<SessionId>,
}

impl SetTotp {
    /// Builds the command without recovery codes, which cities below format level 4 cannot store.
    pub fn plain(user: UserId, secret: Option<TotpSecret>) -> Self {
        Self { user, secret, recovery_codes: BTreeSet::new(), step: 0, session: None }
    }
}

/// Marks a login's second-factor code as used. Refused as stale if the code was used before, or while the
/// user is throttled after wrong codes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UseSecondFactor {
    pub user: UserId,
    pub code: UsedCode,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum UsedCode {
    /// The authenticator's code for this time step.
    Step(u64),
    /// The hash of a recovery code.
    Recovery(Digest),
    /// A wrong code, which counts towards the delay of the next attempt.
    Wrong,
}
