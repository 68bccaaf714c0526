//! Commands that add and remove nodes' disks for volumes.

use serde::{Deserialize, Serialize};

use crate::{DiskId, Name, NodeId, Since, disk::DiskSeen};

/// The node has prepared the disk; copies of volumes go there from now on. One that was to be removed stays.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddDisk {
    pub node: NodeId,
    pub disk: DiskId,
    pub seen: DiskSeen,
    /// None: a new disk is on no SAN, and a known one keeps its SAN.
    #[serde(default, with = "Since::<3>")]
    pub san: Option<Name>,
}

/// Its copies go elsewhere, and then the node lets go of it. Refused when a volume would be lost with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveDisk {
    pub node: NodeId,
    pub disk: DiskId,
}
