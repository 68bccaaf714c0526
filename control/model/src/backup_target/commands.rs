//! The commands of administrators and nodes about a target.

use serde::{Deserialize, Serialize};

use super::{
    BackupTicket, CatalogEntry, RepositoryTask, TargetAccess, TargetFault, TargetLocks, TargetProtection,
    TargetSettings,
};
use crate::{Digest, Name, NodeId, ProjectId, Subject, Timestamp};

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
    /// The backups stay at the location, and stay listed as outside copies.
    Remove,
    /// Expires all backups of objects that are gone or left out. The project stands for all of its objects.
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
    /// Revives the deleted files that the location retains, and requests a run.
    Undelete,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetSetup {
    pub access: TargetAccess,
    pub settings: TargetSettings,
    /// The node that has just used `access`. None: the stored access stays.
    pub tested_by: Option<NodeId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportTarget {
    pub node: NodeId,
    pub target: Name,
    /// A report about an earlier target of the same name is refused.
    pub identity: String,
    pub report: TargetReport,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TargetReport {
    /// None: the node can use the target.
    Reach(Option<TargetFault>),
    Protection(TargetProtection),
    Locks(TargetLocks),
    /// About a project's repository, or the city's.
    Repository(Option<ProjectId>, RepositoryReport),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepositoryReport {
    /// Makes the node the worker, and lists the repository as an outside copy. Nothing is sent unless this succeeds.
    Claim,
    /// Without a ticket: a log shipment.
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
    /// Withdraws snapshots from restores. The worker forgets them only afterwards.
    Expired(Vec<Digest>),
    /// The repository no longer has these snapshots.
    Gone(Vec<Digest>),
    Maintained {
        task: RepositoryTask,
        failure: Option<String>,
    },
    /// None: the repository is intact again.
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
    /// A backup that the catalog lacks is too damaged to be adopted.
    Skipped {
        item: Subject,
        at: Timestamp,
    },
    /// The target has this project, and the restored state lacks it.
    Discovered {
        sealed_password: String,
    },
    /// All snapshots of a damaged repository that still lack data after its repair.
    Broken(Vec<Digest>),
    /// The deleted files are back, and have yet to be listed.
    Revived,
}
