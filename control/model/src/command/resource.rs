//! Commands that create, change, delete and place resources.

use serde::{Deserialize, Serialize};

use crate::{
    Name, NodeId, ProjectId, ResourceId,
    database::fetched::FetchedFiles,
    resource::{Kind, ResourceKey, Spec},
};

/// Creates a resource. Names are unique per kind and owner. The state machine assigns the values that `spec`
/// leaves unset, such as addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateResource {
    pub id: ResourceId,
    pub name: Name,
    pub project: Option<ProjectId>,
    pub spec: Spec,
}

/// Replaces a resource's spec. Refused as stale if the resource has changed since `basis`. Values that the
/// state machine assigned, such as addresses, are retained.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeResource {
    pub id: ResourceId,
    /// The resource's generation on which this change is based.
    pub basis: u64,
    pub spec: Spec,
}

/// Deletes a resource. Refused while another resource uses it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteResource {
    pub key: ResourceKey,
}

/// Sets how many resources of a kind a project may have. Existing resources are never removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetResourceQuota {
    pub project: ProjectId,
    pub kind: Kind,
    pub limit: u64,
}

/// Puts a replica of a volume on a node, or removes the one there. Refused as stale if the volume has changed
/// since `basis`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignReplica {
    pub volume: ResourceId,
    pub node: NodeId,
    pub wanted: bool,
    /// The volume's revision on which the scheduler based this command.
    pub basis: u64,
}

/// Puts a member of a database on a node, or dismisses the one there. Refused as stale if the database has
/// changed since `basis`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignMember {
    pub database: ResourceId,
    pub node: NodeId,
    pub wanted: bool,
    /// The database's revision on which the scheduler based this command.
    pub basis: u64,
}

/// Makes another member the primary. Refused as stale if the database has changed since `basis`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacePrimary {
    pub database: ResourceId,
    /// If true, the current primary is available and first stops gracefully; otherwise it counts as lost.
    pub is_planned: bool,
    pub basis: u64,
}

/// Adds a PostgreSQL extension to the city's allow list, or removes it. Databases that have it installed keep
/// it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllowDatabaseExtension {
    pub extension: Name,
    pub is_allowed: bool,
}

/// Performs one step of a database's software update, version upgrade, or restore after a loss.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepDatabase {
    pub database: ResourceId,
    pub step: DatabaseStep,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DatabaseStep {
    /// Restarts the members one at a time, with the newest revision of their root file system.
    Update,
    /// Starts an [upgrade](crate::database::upgrade) to a later major version. Refused during another one, or without a backup.
    Upgrade { to: String },
    /// Starts restoring the version and the data from before the last upgrade. Refused if the backups from
    /// that time have expired.
    Revert,
    /// Cancels an upgrade. Refused once the conversion of the data to the new version is committed.
    Cancel,
    /// Advances an upgrade to its next phase. Refused as stale if the upgrade is not ready for that.
    Advance,
    /// Starts a lost database from backup files that a running operation has fetched. `version` is the major
    /// version that wrote them.
    Restore { files: FetchedFiles, version: String },
    /// Gives up a restore whose database has not started from the fetched backup files. Its members are
    /// removed, and it counts as lost again.
    AbandonRestore,
}
