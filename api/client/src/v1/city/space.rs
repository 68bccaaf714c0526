//! How full things are, and when they will be full: `GET /v1/space` and `GET /v1/nodes/{node}/contents`.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::v1::{Consistency, Reference, Time};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SpaceKind {
    Share,
    Volume,
    Database,
    SystemDisk,
    /// A disk that was added to a server.
    Disk,
    BackupTarget,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct SpaceQuery {
    /// Only the item with this `id`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Only the shares, volumes and databases of this project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Only the disks of this node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Read consistency; `linearizable` when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[param(inline)]
    pub consistency: Option<Consistency>,
}

/// What the servers measure now, the earliest to be full first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SpaceList {
    pub items: Vec<SpaceUse>,
    /// Nodes whose measurements are missing, because they did not answer.
    pub unreachable: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SpaceUse {
    pub kind: SpaceKind,
    /// The object's id. A system disk has its node's id, and a backup target its name.
    pub id: String,
    /// A system disk has its node's name.
    pub name: String,
    pub project: Option<Reference>,
    /// The node of a disk.
    pub node: Option<Reference>,
    /// A volume uses the blocks that were written and not discarded.
    pub used_bytes: u64,
    /// An S3 bucket has no size.
    pub size_bytes: Option<u64>,
    /// The use at which it counts as full. That exceeds the size of a share that grows by itself.
    pub limit_bytes: Option<u64>,
    /// Absent while the records are too short.
    pub growth_bytes_per_day: Option<i64>,
    /// Absent unless it grows steadily, and the records are long enough to predict that far.
    pub full_at: Option<Time>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ContentKind {
    /// A replica, with its snapshots.
    Volume,
    Share,
    /// A database's member.
    Database,
    /// A VM's ephemeral disk and console log.
    Vm,
    /// Images, packages and uploads.
    Images,
    /// Backups of databases and of the city's state, partners' vaults, and the indexes of backup targets.
    Backups,
    /// Applications' code, temporary files and queued mail.
    Applications,
    /// Logs, the audit log and the history.
    Logs,
    /// The platform's other files, such as the Raft log.
    Platform,
    /// Whatever else is on the file system, such as the operating system, and the blocks that it reserves.
    Other,
}

/// What fills a server's disks, the largest first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeContents {
    pub items: Vec<NodeContent>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeContent {
    pub kind: ContentKind,
    /// The volume, share, database or VM. Its name is its id for a caller who may not see it.
    pub object: Option<Reference>,
    pub project: Option<Reference>,
    /// The name of an added disk; absent for the system disk.
    pub disk: Option<String>,
    pub used_bytes: u64,
}
