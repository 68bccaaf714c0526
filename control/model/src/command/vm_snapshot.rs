//! Commands that record and revert to VM snapshots, and that accept a damaged replica.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{
    ImageId, Name, NodeId, ResourceId, Timestamp, VmId,
    vm::snapshot::{SnapshotConsistency, SourceVolume},
};

/// Records a VM snapshot: a set of images that were taken from its volumes at one instant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordVmSnapshot {
    pub vm: VmId,
    pub name: Name,
    pub taken_at: Timestamp,
    pub consistency: SnapshotConsistency,
    pub images: BTreeMap<ImageId, SourceVolume>,
}

/// Reverts all volumes of a VM snapshot atomically. Every request, including a repeated one, discards the
/// data written since the snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevertVm {
    pub vm: VmId,
    pub snapshot: Name,
}

/// Lets a volume that has no usable replica continue with a damaged one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AcceptReplica {
    pub volume: ResourceId,
    pub node: NodeId,
}
