//! Snapshots of VMs: all disks at one instant.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::v1::{Reference, Time};

/// What a guest finds when it starts from a snapshot or a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum SnapshotConsistency {
    /// The disks as after a power cut.
    Crash,
    /// The guest's agent had flushed and frozen its file systems.
    FileSystem,
    /// The VM was stopped.
    Stopped,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VmSnapshot {
    pub name: String,
    pub vm: Reference,
    pub taken_at: Time,
    pub consistency: SnapshotConsistency,
    /// Whether all of the snapshot's images still exist. Only then can the VM be reverted to it.
    pub complete: bool,
    /// When the snapshot is deleted by itself. Set if it holds what a revert or a rebuild has replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Time>,
    pub disks: Vec<SnapshotDisk>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SnapshotDisk {
    /// The volume, under its name at the time of the snapshot. It may no longer exist.
    pub volume: Reference,
    pub image: Reference,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct VmSnapshotCreate {
    /// The snapshot's name. Its images are called `NAME-VOLUME`.
    pub name: String,
    /// `SCHEDULE:BACKUP`: the snapshot is that backup and the others of its set, not what the disks hold now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct VmRevert {
    /// The snapshot's name.
    pub snapshot: String,
    /// Gives up the present contents, instead of keeping them for the trash's retention.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub purge: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplicaAccept {
    /// Id or name of the replica's node.
    pub node: String,
}

/// Compares a part of a volume's in-sync replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplicaCompare {
    /// Where to start: 0, or the previous response's `next_offset`.
    pub offset: u64,
}

/// Blocks of 4 KiB in which in-sync replicas differ.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ReplicaDifferences {
    /// Block offsets, in bytes from the start of the volume.
    pub offsets: Vec<u64>,
    /// Where to continue. Absent at the end of the volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_offset: Option<u64>,
    /// Nothing was compared, because a replica is not converted yet, or its process is from before an upgrade.
    #[serde(default)]
    pub skipped: bool,
}

/// Blocks of 4 KiB that no replica had intact, and that read as zeros now.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ZeroedBlocks {
    /// Block offsets, in bytes from the start of the volume.
    pub offsets: Vec<u64>,
}

/// Returns a persistent application to a release, with its files and databases as they were when a push replaced that release.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct AppRevert {
    /// Defaults to the release from before the last change of the package.
    pub release: Option<u64>,
}
