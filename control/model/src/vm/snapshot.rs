//! Snapshots of a VM: one image for each of its volumes, all from the same instant.
//! See [decision 42](../../../../docs/decisions/0042-snapshots-hold-writes-at-the-heads.md).

use serde::{Deserialize, Serialize};

use crate::{Name, ResourceId, Timestamp, VmId};

/// What a guest finds when it starts from a snapshot or a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotConsistency {
    /// The disks are in the same state as after a power cut.
    Crash,
    /// The guest's agent had flushed and frozen its file systems.
    FileSystem,
    /// The VM was stopped.
    Stopped,
}

/// Marks an image as one disk of a VM snapshot. The snapshot has no record of its own: it exists as long as
/// one of its images does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotPart {
    pub vm: VmId,
    /// The snapshot's name, unique among the snapshots of the VM.
    pub name: Name,
    pub taken_at: Timestamp,
    pub consistency: SnapshotConsistency,
    /// How many images the complete snapshot has.
    pub disks: u64,
    pub source: SourceVolume,
}

/// The volume that an image was taken from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceVolume {
    pub id: ResourceId,
    /// The volume's name at the time of the snapshot. If the volume is no longer attached, a revert uses the
    /// VM's volume of this name instead.
    pub name: Name,
    /// The volume was the VM's boot volume. If it is no longer attached, a revert uses the VM's current boot
    /// volume instead, whatever its name.
    pub is_root: bool,
}
