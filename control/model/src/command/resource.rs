//! Resources of every kind.

use serde::{Deserialize, Serialize};

use crate::{
    Name, NodeId, ProjectId, ResourceId,
    database::fetched::FetchedFiles,
    resource::{Kind, ResourceKey, Spec},
};

/// Names are unique among those of its kind and owner. What `spec` leaves open is decided here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateResource {
    pub id: ResourceId,
    pub name: Name,
    pub project: Option<ProjectId>,
    pub spec: Spec,
}

/// Refused as stale when it was changed since `basis`. What was decided once stays so.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeResource {
    pub id: ResourceId,
    /// The generation that the change was made for.
    pub basis: u64,
    pub spec: Spec,
}

/// Refused while another resource uses it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteResource {
    pub key: ResourceKey,
}

/// How many of a kind a project may have. Nothing is taken away by it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetResourceQuota {
    pub project: ProjectId,
    pub kind: Kind,
    pub limit: u64,
}

/// Puts a copy of a volume on a node, or gives the one there up. Refused as stale when it was changed since `basis`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignReplica {
    pub volume: ResourceId,
    pub node: NodeId,
    pub wanted: bool,
    /// The revision that the decision was made for.
    pub basis: u64,
}

/// Puts a member of a database on a node, or has the one there leave. Refused as stale when it was changed since `basis`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AssignMember {
    pub database: ResourceId,
    pub node: NodeId,
    pub wanted: bool,
    /// The revision that the decision was made for.
    pub basis: u64,
}

/// Has another member take writes. Refused as stale when it was changed since `basis`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplacePrimary {
    pub database: ResourceId,
    /// The present one is there and stops in order first; else it is taken for lost.
    pub is_planned: bool,
    pub basis: u64,
}

/// Adds a PostgreSQL extension to the city's allow list, or removes it. Where it is installed it stays.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllowDatabaseExtension {
    pub extension: Name,
    pub is_allowed: bool,
}

/// Changes the software that a database runs, or restores a lost one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepDatabase {
    pub database: ResourceId,
    pub step: DatabaseStep,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DatabaseStep {
    /// Its members restart in turn, with the newest revision of their root.
    Update,
    /// Starts an [upgrade](crate::database::upgrade) to a later major version. Refused during another one, or without a backup.
    Upgrade { to: String },
    /// Starts the return to the data and the version from before the last upgrade. Refused when those backups have expired.
    Revert,
    /// Ends an upgrade. Refused once its conversion is committed.
    Cancel,
    /// Takes an upgrade to its next phase. Refused as stale if none is due.
    Advance,
    /// Starts a lost database from files that a running operation has fetched, and that this major version wrote.
    Restore { files: FetchedFiles, version: String },
    /// Removes the members of a database that has not started from its fetched files. It is lost again.
    AbandonRestore,
}
