//! Commands that change a backup target, and nodes' reports about it.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{
    BackupTicket, CatalogEntry, RepositoryTask, TargetAccess, TargetFault, TargetLocks, TargetProtection,
    TargetSettings,
};
use crate::{CityId, Digest, Name, NodeId, ProjectId, Subject, Timestamp, UserId};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeTarget {
    pub target: Name,
    pub change: TargetChange,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TargetChange {
    /// Adds or changes the backup target, and requests a backup run.
    Add(TargetSetup),
    Change(TargetSetup),
    Run,
    /// Removes the target. Its backups stay at the location, and stay listed as outside copies.
    Remove,
    /// Expires all backups of objects that no longer exist or that the target excludes. Naming a project
    /// covers all of its objects.
    Forget {
        project: ProjectId,
        objects: Vec<Subject>,
    },
    /// Records that the target's password is shown to a user. It changes no state, but makes the access
    /// subject to the audit log and the two-person rule.
    RevealPassword,
    /// Ends the recovery of a rebuilt city, so that backups are made and expired again.
    EndRecovery,
    /// A server of a rebuilt city has added its disks. The recovery starts once enough servers are ready.
    ServerReady(NodeId),
    /// Recovers deleted backup files that the target's storage still retains, and requests a backup run.
    Undelete,
    /// Declares dead the original of a rebuilt city, and any other city that has written to a target. It applies to all targets.
    TakeOver,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetSetup {
    pub access: TargetAccess,
    pub settings: TargetSettings,
    /// The node that has just tested `access` against the target. If `None`, the stored access stays
    /// unchanged.
    pub tested_by: Option<NodeId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportTarget {
    pub node: NodeId,
    pub target: Name,
    /// The target's identity, so that a report about an earlier target of the same name is refused.
    pub identity: String,
    pub report: TargetReport,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TargetReport {
    /// Why the reporting node cannot use the target; `None` if it can.
    Reach(Option<TargetFault>),
    Protection(TargetProtection),
    Locks(TargetLocks),
    /// A report about a project's repository, or the city's.
    Repository(Option<ProjectId>, RepositoryReport),
    /// The time of the newest backup of each other city that writes to the target.
    OtherLines(BTreeMap<CityId, Timestamp>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepositoryReport {
    /// Makes the reporting node the one that works on this repository, and records the repository as a copy
    /// of data outside the city. The node sends no data unless this succeeds.
    Claim,
    /// A backup was saved. `ticket` identifies the due backup that it completes, and is `None` if only a
    /// database's WAL or binlog was shipped.
    Saved {
        ticket: Option<BackupTicket>,
        entry: CatalogEntry,
    },
    Failed {
        ticket: Option<BackupTicket>,
        item: Subject,
        why: String,
    },
    /// Adds complete snapshots that were found in the repository but are missing from the catalog. Snapshots
    /// of unrelated cities are ignored.
    Adopted(Vec<CatalogEntry>),
    /// Marks snapshots as unavailable for restores. The node removes them with `restic forget` only after
    /// this is committed.
    Expired(Vec<Digest>),
    /// The repository no longer has these snapshots.
    Gone(Vec<Digest>),
    Maintained {
        task: RepositoryTask,
        failure: Option<String>,
    },
    /// Damage found in the repository; `None` if it is intact again.
    Damage(Option<String>),
    Removed {
        locked_until: Option<Timestamp>,
    },
    /// The result of a test restore of these objects.
    Proved {
        objects: Vec<Subject>,
        duration_ms: u64,
        failure: Option<String>,
    },
    /// A snapshot was found in the repository, but is too damaged to be added to the catalog.
    Skipped {
        item: Subject,
        at: Timestamp,
    },
    /// The target has backups of a project that the restored state does not know.
    Discovered {
        sealed_password: String,
        /// The approvers of the discovered project's two-person rule, which then applies to its backups.
        approvers: Option<BTreeSet<UserId>>,
    },
    /// All snapshots of a damaged repository that still lack data after its repair.
    Broken(Vec<Digest>),
    /// The repository's deleted files were recovered. The snapshots in them are not in the catalog yet.
    Revived,
    /// A restore needs this database's newest log, so its backup is due.
    Wanted(Subject),
}
