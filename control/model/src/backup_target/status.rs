//! The results of backups, maintenance and proofs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{HOUR_MS, MINUTE_MS};
use crate::{Digest, NodeId, Timestamp, saved::SavedProject};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepositoryStatus {
    /// The node that claimed the repository last.
    pub worker: Option<NodeId>,
    pub done_at: BTreeMap<RepositoryTask, Timestamp>,
    pub failures: BTreeMap<RepositoryTask, AttemptFailure>,
    /// When a check first found damage, and its output. Only broken snapshots expire meanwhile, and nothing is pruned.
    pub damage: Option<(Timestamp, String)>,
    /// The snapshots that lack data, and since when. No restore uses them.
    pub broken: BTreeMap<Digest, Timestamp>,
    /// When snapshots last disappeared that had not expired, and their number.
    pub vanished: Option<(Timestamp, u64)>,
    /// The repository was removed, and locks keep its files until then.
    pub locked_until: Option<Timestamp>,
    /// For a project whose key the restored state lacks. It is sealed with the city's key.
    pub sealed_password: Option<String>,
    /// The project at its last deletion. Its roles and rules may be newer than any backup.
    pub deleted_project: Option<Box<SavedProject>>,
    /// The next listing first revives the deleted files.
    pub awaits_revival: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RepositoryTask {
    /// Compares the catalog with the snapshots.
    Index,
    /// Covers the whole target, and is due only in the city's repository.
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

/// The status of an item or a part in one repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedStatus {
    /// The turn of the last attempt, successful or not.
    pub turn: Timestamp,
    /// The end of the last backup. Log shipments do not count.
    pub saved_at: Option<Timestamp>,
    /// The last backup follows all backups that were reported up to this index.
    pub saved_index: u64,
    /// When all data was last read, changed or not.
    pub reread_at: Timestamp,
    pub failure: Option<AttemptFailure>,
    /// An object that is gone without this time counts as lost.
    pub deleted_at: Option<Timestamp>,
    /// An administrator has given up its backups.
    pub is_forgotten: bool,
    /// The instant of the newest backup that has disappeared from the repository, or was too damaged to be adopted.
    pub vanished_at: Option<Timestamp>,
    pub proof: Option<RestoreProof>,
    pub proof_failure: Option<AttemptFailure>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptFailure {
    pub at: Timestamp,
    pub why: String,
    /// Failures in a row.
    pub count: u32,
}

impl AttemptFailure {
    /// The pause doubles from two minutes to an hour.
    pub fn may_retry(&self, now: Timestamp) -> bool {
        now.since_ms(self.at) >= (MINUTE_MS << self.count.min(6)).min(HOUR_MS)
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
    /// Unchanged data has to be read too.
    pub rereads: bool,
}
