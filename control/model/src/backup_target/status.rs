//! The results of backups, repository maintenance and test restores.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{HOUR_MS, MINUTE_MS};
use crate::{Digest, NodeId, Timestamp, backoff::Backoff, saved::SavedProject};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepositoryStatus {
    /// The node that claimed the repository last.
    pub worker: Option<NodeId>,
    pub done_at: BTreeMap<RepositoryTask, Timestamp>,
    pub failures: BTreeMap<RepositoryTask, AttemptFailure>,
    /// When a check first found damage, and the check's output. While this is set, only broken snapshots
    /// expire and nothing is pruned.
    pub damage: Option<(Timestamp, String)>,
    /// The snapshots that lack data, and since when. No restore uses them.
    pub broken: BTreeMap<Digest, Timestamp>,
    /// When unexpired snapshots last disappeared, and how many.
    pub vanished: Option<(Timestamp, u64)>,
    /// Set if the repository was removed but object locks retain its files: the time at which the locks end.
    pub locked_until: Option<Timestamp>,
    /// The repository's password, for a project whose key the restored state lacks. It is sealed with the
    /// city's key.
    pub sealed_password: Option<String>,
    /// The project as it was when last deleted. Its roles and rules may be newer than those in any backup.
    pub deleted_project: Option<Box<SavedProject>>,
    /// The worker must undelete the repository's deleted files before it next lists the snapshots.
    pub awaits_revival: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RepositoryTask {
    /// Compares the catalog with the snapshots.
    Index,
    /// Extends the object locks of the whole target. It is scheduled only for the city's repository.
    ExtendLocks,
    Check,
    Prune,
    /// Deletes the whole repository.
    Remove,
}

impl RepositoryTask {
    pub const fn word(self) -> &'static str {
        match self {
            Self::Index => "listing",
            Self::ExtendLocks => "lock extension",
            Self::Check => "check",
            Self::Prune => "pruning",
            Self::Remove => "removal",
        }
    }
}

/// The backup status of one object in one repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedStatus {
    /// The scheduled time of the last backup attempt, successful or not.
    pub turn: Timestamp,
    /// The end of the last backup. Log shipments do not count.
    pub saved_at: Option<Timestamp>,
    /// The last backup is newer than all backups that were reported up to this Raft index.
    pub saved_index: u64,
    /// When all data was last read, changed or not.
    pub reread_at: Timestamp,
    pub failure: Option<AttemptFailure>,
    /// When the object was deleted. An object that is gone without this time counts as lost.
    pub deleted_at: Option<Timestamp>,
    /// An administrator has given up the object's backups.
    pub is_forgotten: bool,
    /// The point in time of the newest backup that has disappeared from the repository, or was too damaged to
    /// be added to the catalog.
    pub vanished_at: Option<Timestamp>,
    pub proof: Option<RestoreProof>,
    pub proof_failure: Option<AttemptFailure>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptFailure {
    pub at: Timestamp,
    pub why: String,
    /// Number of consecutive failures.
    pub count: u32,
}

impl AttemptFailure {
    /// Whether a retry is due. The pause doubles from two minutes to an hour.
    pub fn may_retry(&self, now: Timestamp) -> bool {
        now.since_ms(self.at) >= Backoff::from_millis(MINUTE_MS, HOUR_MS).pause_ms(self.count)
    }
}

/// A successful test restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreProof {
    pub at: Timestamp,
    pub duration_ms: u64,
}

/// The state issues a ticket with each due backup, and the worker returns it with the result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupTicket {
    pub turn: Timestamp,
    /// The index of the state that issued the ticket.
    pub index: u64,
    /// The backup must also read the data that has not changed.
    pub rereads: bool,
}
