//! Commands that change a backup target, and nodes' reports about it.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{
    BackupTicket, CatalogEntry, RepositoryTask, TargetAccess, TargetFault, TargetLocks, TargetProtection,
    TargetSettings,
};
use crate::{Digest, Name, NodeId, ProjectId, Subject, Timestamp, UserId};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeTarget {
    pub target: Name,
    pub change: TargetChange,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TargetChange {
    /// Adds or changes the target, and requests a run.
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
    /// Changes nothing: it exists for the audit log and the two-person rule.
    RevealPassword,
    /// Backups and expiry resume after a rebuild.
    EndRecovery,
    /// A new server has added its disks, and counts for the start of the recovery.
    ServerReady(NodeId),
    /// Undeletes the files that the location still retains after their deletion, and requests a backup run.
    Undelete,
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
    /// The node's fault in reaching the target; `None` if it can use the target.
    Reach(Option<TargetFault>),
    Protection(TargetProtection),
    Locks(TargetLocks),
    /// A report about a project's repository, or the city's.
    Repository(Option<ProjectId>, RepositoryReport),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepositoryReport {
    /// Makes the node the repository's worker, and lists the repository as an outside copy. The node sends no
    /// data unless this succeeds.
    Claim,
    /// A backup was saved. Without a ticket, the report is about shipped database logs.
    Saved {
        ticket: Option<BackupTicket>,
        entry: CatalogEntry,
    },
    Failed {
        ticket: Option<BackupTicket>,
        item: Subject,
        why: String,
    },
    /// Complete snapshots that the catalog lacks. Those of unrelated cities are ignored.
    Adopted(Vec<CatalogEntry>),
    /// Marks snapshots as unavailable for restores. Only then does the worker remove them with
    /// `restic forget`.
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
    /// A test restore of these objects.
    Proved {
        objects: Vec<Subject>,
        duration_ms: u64,
        failure: Option<String>,
    },
    /// A snapshot that is missing from the catalog is too damaged to be added to it.
    Skipped {
        item: Subject,
        at: Timestamp,
    },
    /// The target has backups of a project that the restored state does not know.
    Discovered {
        sealed_password: String,
        /// Approvers of the project's own two-person rule, which guards its backups from now on.
        approvers: Option<BTreeSet<UserId>>,
    },
    /// All snapshots of a damaged repository that still lack data after its repair.
    Broken(Vec<Digest>),
    /// The deleted files were undeleted, and their snapshots have yet to be listed.
    Revived,
}
