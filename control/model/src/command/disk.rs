//! Commands that add and remove nodes' disks for volumes.

use serde::{Deserialize, Serialize};

use crate::{DiskId, Name, NodeId, Since, node::disk::DiskSeen};

/// Adds a disk that the node has prepared, so that it gets volume replicas from now on. Cancels a pending
/// removal of the disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddDisk {
    pub node: NodeId,
    pub disk: DiskId,
    pub seen: DiskSeen,
    /// The SAN that the disk is on. `None` means no SAN for a new disk, and no change for a disk that was added before.
    #[serde(default, with = "Since::<3>")]
    pub san: Option<Name>,
}

/// Moves the disk's replicas elsewhere, after which the node releases it. Refused if a volume would be lost
/// with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveDisk {
    pub node: NodeId,
    pub disk: DiskId,
}
