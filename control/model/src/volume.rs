//! Volumes: disks that survive their servers.
//!
//! ```text
//!   guest ── head ─┬─ replica on node A    in sync: has every write that the guest was told of
//!                  └─ replica on node B    stale: is made level by the head, and then in sync
//! ```
//! The *head* is the one process that writes. It runs where the volume's VM is; a volume without one has a head only while
//! replicas are made level. A write is acknowledged when every replica in sync has it. Each head has an epoch, and replicas
//! take writes of the newest one only: see [decision 30](../../../docs/decisions/0030-one-head-writes-to-all-replicas.md).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{DiskId, Epoch, ImageId, NodeId, Since, Timestamp, VmId, sandbox::Placement};

/// The most replicas: a fourth would cost every write more than it could ever save.
pub const REPLICAS_MAX: u8 = 3;
/// What a volume has unless its owner says otherwise.
pub const REPLICAS: u8 = 2;
/// In MiB: 64 TiB. The map of what a replica lacks then takes 128 MiB.
pub const SIZE_MIB_MAX: u64 = 64 << 20;

/// What is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    pub size_mib: u64,
    /// On so many nodes, as soon as there are as many.
    pub replicas: u8,
    /// What it begins as; none: zeros.
    pub image: Option<ImageId>,
    pub vm: Option<VmId>,
    /// Its VM boots from it.
    pub is_root: bool,
    /// How often it was reverted to the image that it already began as.
    #[serde(default, with = "Since::<3>")]
    pub reverts: u64,
}

impl Volume {
    /// Whether the change from `before` to this discards the volume's contents.
    pub fn is_reverted_from(&self, before: &Self) -> bool {
        (self.image, self.reverts) != (before.image, before.reverts)
    }
}

/// Where a volume is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeStatus {
    pub replicas: BTreeMap<NodeId, Replica>,
    pub head: Option<Placement>,
    /// Of the newest head that there ever was.
    pub epoch: Epoch,
    /// Index of the last change of who is in sync. What a head says is valid for the revision that it acts on.
    pub revision: u64,
    pub contents: Contents,
    pub began_as: Option<FileDisk>,
}

impl Default for VolumeStatus {
    fn default() -> Self {
        let (replicas, contents) = (BTreeMap::new(), Contents::Untouched);
        Self { replicas, head: None, epoch: Epoch(0), revision: 0, contents, began_as: None }
    }
}

impl VolumeStatus {
    /// It was written to, and no server has a copy.
    pub fn is_lost(&self) -> bool {
        self.replicas.is_empty() && self.contents != Contents::Untouched
    }

    /// Nodes that have every acknowledged write.
    pub fn in_sync(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.replicas.iter().filter(|(_, replica)| replica.is_in_sync).map(|(node, _)| *node)
    }
}

/// The file that a VM of the first [level](crate::Level) had on its server before its disk became a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileDisk {
    pub vm: VmId,
    /// The grant by which the VM was on that server.
    pub epoch: Epoch,
    /// The grant of the replica that the file became.
    pub replica: Epoch,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The grant by which it is on its node.
    pub epoch: Epoch,
    /// Where on the node; none: on its system disk.
    pub disk: Option<DiskId>,
    pub is_in_sync: bool,
    /// Since when it is in sync, or is not.
    pub since: Timestamp,
}

/// What is known of the bytes of those replicas that are in sync.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Contents {
    /// Nobody has written yet: a new replica is as good as the others.
    Untouched,
    /// The last head ended in order: they are equal.
    Equal,
    /// There is a head, or the last one was lost: they may differ in writes that the guest was not told of.
    MayDiffer,
}

/// How a new VM's disk is kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum VmDisk {
    /// A file of its server, lost with it.
    Ephemeral,
    /// A volume of its own, which goes with the VM.
    Volume { replicas: u8 },
}
