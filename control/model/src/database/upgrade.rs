//! Major version upgrades of a database, and their reverts.
//!
//! ```text
//!   Rehearsing ─▶ Ready ─▶ Converting ─▶ Resyncing ─▶ Done          clients wait from Converting until a replica is in sync
//!        └──────────┴──────────┴─▶ Failed                           the database keeps its version
//! ```
//! Only the primary's data is converted. The replicas keep theirs until the conversion is committed, so one of them takes over if
//! it fails. A database without a replica is restored from its backups, which the primary completes first.
//!
//! Each conversion starts a new [`Period`] of backups, because the log of one version cannot be applied to the data of another.

use serde::{Deserialize, Serialize};

use crate::{Epoch, Timestamp, message::Message};

/// The time span, with inclusive bounds, of the backups made with one major version.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Period {
    pub since: Timestamp,
    /// End of the period; `None` for the current period.
    pub until: Option<Timestamp>,
}

impl Period {
    pub fn contains(self, at: Timestamp) -> bool {
        self.since <= at && self.until.is_none_or(|until| at <= until)
    }
}

/// A major version that a database had before an upgrade.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerVersion {
    pub version: String,
    /// The time up to which backups were made with this version, by the primary's clock.
    pub until: Timestamp,
}

/// The current or the last upgrade of a database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    /// The index of the command that started the upgrade.
    pub id: Epoch,
    pub from: String,
    pub to: String,
    /// Set if an upgrade is being reverted: the data is then restored to the end of this backup period
    /// instead of being converted.
    pub reverts_to: Option<Period>,
    pub phase: UpgradePhase,
    /// When the phase started.
    pub since: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradePhase {
    /// The upgrade is rehearsed on a test restore, while the primary keeps serving.
    Rehearsing,
    /// The upgrade waits until all members run.
    Ready,
    Converting,
    /// The replicas are copied from the primary, and a full backup is made.
    Resyncing,
    Done,
    Failed(Message),
}

impl UpgradePhase {
    pub const fn word(&self) -> &'static str {
        match self {
            Self::Rehearsing => "rehearsing",
            Self::Ready => "ready",
            Self::Converting => "converting",
            Self::Resyncing => "resyncing",
            Self::Done => "done",
            Self::Failed(_) => "failed",
        }
    }

    /// Whether the upgrade can still fail safely, leaving the database at its former version.
    pub const fn can_fail(&self) -> bool {
        matches!(self, Self::Rehearsing | Self::Ready | Self::Converting)
    }
}

/// A primary's progress report for an upgrade.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeReport {
    pub id: Epoch,
    pub outcome: UpgradeOutcome,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradeOutcome {
    Rehearsed,
    /// The data was converted. Holds the time at which the former version's backups end.
    Converted(Timestamp),
    Failed(String),
}
