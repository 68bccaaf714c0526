//! The results of backups, repository maintenance and test restores.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{HOUR_MS, MINUTE_MS};
use crate::{Digest, NodeId, Since, Timestamp, backoff::Backoff, backup::saved::SavedProject};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepositoryStatus {
    /// The node that last claimed the right to work on this repository.
    pub worker: Option<NodeId>,
    pub done_at: BTreeMap<RepositoryTask, Timestamp>,
    pub failures: BTreeMap<RepositoryTask, AttemptFailure>,
    /// When a check first found the repository damaged, and the check's output. While this is set, nothing is
    /// pruned, and only snapshots with missing data expire.
    pub damage: Option<(Timestamp, String)>,
    /// The snapshots that lack data, and since when. No restore uses them.
    pub broken: BTreeMap<Digest, Timestamp>,
    /// When snapshots last disappeared from the repository without having expired, and how many.
    pub vanished: Option<(Timestamp, u64)>,
    /// Set if the repository was removed but object locks retain its files: the time at which the locks end.
    pub locked_until: Option<Timestamp>,
    /// The repository's passwords, encrypted with the city's key. Stored only if they cannot be derived, because
    /// the restored state lacks the project's key. Each line has a password, and then its key directory, if any.
    pub sealed_password: Option<String>,
    /// The project's settings at the time of its deletion. They are kept because its roles and rules may be
    /// newer than those in any backup.
    pub deleted_project: Option<Box<SavedProject>>,
    /// Whether the repository's deleted files must be recovered before its snapshots are next listed.
    pub awaits_revival: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RepositoryTask {
    /// Compares the state's backup catalog with the snapshots that the repository really has.
    Index,
    /// Extends the S3 object locks of all repositories in the target. It is scheduled only for the city's
    /// repository, so that it runs once per target.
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

/// The backup status of one object in one repository. A schedule's results are read as one too.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedStatus {
    /// The scheduled time of the last backup attempt, successful or not.
    pub turn: Timestamp,
    /// When the last backup finished. Shipping a database's WAL or binlog does not count.
    pub saved_at: Option<Timestamp>,
    /// The Raft index that orders this object's last backup relative to other objects' backups: it is newer
    /// than all that were reported up to this index.
    pub saved_index: u64,
    /// When a backup last read all of the object's data, including unchanged data.
    pub reread_at: Timestamp,
    pub failure: Option<AttemptFailure>,
    /// When the object was deleted. If the object is missing and this is `None`, it counts as lost rather than deleted.
    pub deleted_at: Option<Timestamp>,
    /// Whether an administrator has discarded the object's backups with `scpctl backup forget`.
    pub is_forgotten: bool,
    /// The point in time of the newest backup that has disappeared from the repository, or was too damaged to
    /// be added to the catalog.
    pub vanished_at: Option<Timestamp>,
    pub proof: Option<RestoreProof>,
    pub proof_failure: Option<AttemptFailure>,
    /// The object is due until a backup that began at or after this Raft index succeeds; 0 if none is awaited.
    #[serde(default, with = "Since::<5>")]
    pub due_from: u64,
}

impl SavedStatus {
    /// Whether an object that counts from `since` on has had no attempt in a turn.
    pub fn has_missed(&self, turn: Timestamp, since: Timestamp) -> bool {
        self.turn < turn && since <= turn
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttemptFailure {
    pub at: Timestamp,
    pub why: String,
    /// Number of consecutive failures.
    pub count: u32,
}

impl AttemptFailure {
    /// Reads a failure that is stored without its count. The pauses double, so the count follows from the time
    /// since the attempts began.
    pub fn uncounted(at: Timestamp, why: &str, began_at: Timestamp) -> Self {
        Self { at, why: why.to_owned(), count: (at.since_ms(began_at) / MINUTE_MS + 2).ilog2() }
    }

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

/// Identifies a due backup. The state gives it to the node that makes the backup, which returns it with the result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupTicket {
    pub turn: Timestamp,
    /// The Raft index of the state from which the backup was found to be due.
    pub index: u64,
    /// The backup must also read the data that has not changed.
    pub rereads: bool,
}
