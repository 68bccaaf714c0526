//! Volumes: replicated disks that survive server failures.
//!
//! ```text
//!   guest ── head ─┬─ replica on node A    in sync: has every acknowledged write
//!                  └─ replica on node B    stale: is resynced by the head, and then in sync
//! ```
//! The *head* (volume frontend) is the only process that writes. It runs on the VM's node; a volume without a VM has a head only
//! during a resync. A write is acknowledged when every in-sync replica has it. Each head has an epoch, and replicas accept
//! writes only from the newest: see [decision 30](../../../docs/decisions/0030-one-head-writes-to-all-replicas.md).

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use serde::{Deserialize, Serialize};

use crate::{
    DiskId, Epoch, ImageId, NodeId, ResourceId, Since, Timestamp, VmId,
    fill::Fill,
    sandbox::Placement,
    volume_snapshot::{Revert, RevertFault, VolumeSnapshot},
};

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
    /// It holds a file system that the platform serves by NFS.
    #[serde(default, with = "Since::<3>")]
    pub share: Option<Share>,
    /// Its replicas are to be encrypted with a key of its project. It cannot be taken back.
    #[serde(default, with = "Since::<3>")]
    pub is_encrypted: bool,
    /// How often a check of its replicas was requested.
    #[serde(default, with = "Since::<3>")]
    pub checks: u64,
    #[serde(default, with = "Since::<3>")]
    pub limits: IoLimits,
    #[serde(default, with = "Since::<3>")]
    pub flattening: Flattening,
}

/// Whether an encrypted volume copies the data of its image, which is not encrypted, into its replicas.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Flattening {
    /// Unwritten blocks are read from the image.
    #[default]
    Off,
    /// Replicas are converted one at a time. New ones still start from the image.
    InProgress,
    /// No replica needs the image, which may be gone. New replicas are empty, and are resynced.
    Done,
}

/// What a volume's head lets its guest do in a second, reads and writes together. 0: no limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IoLimits {
    pub iops: u32,
    pub mib_per_s: u32,
}

/// Where VMs mount a share. Both are decided in `apply`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// None asked for: the project's own.
    pub network: Option<ResourceId>,
    pub address: Option<Ipv4Addr>,
}

impl Volume {
    /// An empty, unattached volume.
    pub fn new(size_mib: u64, replicas: u8) -> Self {
        Self {
            size_mib,
            replicas,
            image: None,
            vm: None,
            is_root: false,
            reverts: 0,
            share: None,
            is_encrypted: false,
            checks: 0,
            limits: IoLimits::default(),
            flattening: Flattening::Off,
        }
    }

    /// The image that its replicas may need, unless it was [restored](VolumeStatus::restored_mib).
    pub fn base_image(&self) -> Option<ImageId> {
        self.image.filter(|_| self.flattening != Flattening::Done)
    }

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
    /// Every replica in sync has stored this mark or a later one.
    #[serde(default, with = "Since::<3>")]
    pub mark: Mark,
    /// The contents when the newest head was granted. None: the state selected the replicas, as release 0.2 does.
    #[serde(default, with = "Since::<3>")]
    pub opened_as: Option<Contents>,
    /// Replicas in sync that the head does not use, because they may lack acknowledged writes.
    #[serde(default, with = "Since::<3>")]
    pub refused: BTreeSet<NodeId>,
    /// Of a share or an exported volume: the node that serves it, and has its head.
    #[serde(default, with = "Since::<3>")]
    pub server: Option<NodeId>,
    /// The volume is being restored.
    #[serde(default, with = "Since::<4>")]
    pub fill: Option<Fill>,
    /// The contents come from a backup with this much data, or from a [`Revert`] (0). The replicas do not use the volume's image.
    #[serde(default, with = "Since::<4>")]
    pub restored_mib: Option<u64>,
    /// The oldest first.
    #[serde(default, with = "Since::<4>")]
    pub snapshots: Vec<VolumeSnapshot>,
    #[serde(default, with = "Since::<4>")]
    pub reverting: Option<Revert>,
    /// Why the last revert was cancelled, or keeps failing.
    #[serde(default, with = "Since::<4>")]
    pub revert_fault: Option<RevertFault>,
    /// The image that has stayed under the replicas since another one was written over it.
    #[serde(default, with = "Since::<4>")]
    pub former_image: Option<ImageId>,
}

impl Default for VolumeStatus {
    fn default() -> Self {
        Self {
            replicas: BTreeMap::new(),
            head: None,
            epoch: Epoch(0),
            revision: 0,
            contents: Contents::Untouched,
            began_as: None,
            mark: Mark::EMPTY,
            opened_as: None,
            refused: BTreeSet::new(),
            server: None,
            fill: None,
            restored_mib: None,
            snapshots: Vec::new(),
            reverting: None,
            revert_fault: None,
            former_image: None,
        }
    }
}

impl VolumeStatus {
    /// Finds a snapshot by its own id, or by that of its image.
    pub fn snapshot(&self, id: ImageId) -> Option<&VolumeSnapshot> {
        self.snapshots.iter().find(|it| it.id == id || it.image() == Some(id))
    }

    /// Whether the node's replica has a user's snapshot that no other replica has.
    pub fn has_only_snapshot(&self, node: NodeId) -> bool {
        self.snapshots.iter().any(|it| it.image().is_some() && it.holders.iter().eq([&node]))
    }

    /// It was written to, and no server has a copy.
    pub fn is_lost(&self) -> bool {
        self.replicas.is_empty() && self.contents != Contents::Untouched
    }

    /// Nodes that have every acknowledged write.
    pub fn in_sync(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.replicas.iter().filter(|(_, replica)| replica.is_in_sync).map(|(node, _)| *node)
    }

    /// Whether the node's replica is in sync, and neither its node nor the head has found it wanting.
    pub fn is_current(&self, node: NodeId) -> bool {
        let is_sound = |replica: &Replica| replica.is_in_sync && replica.defect.is_none();
        self.replicas.get(&node).is_some_and(is_sound) && !self.refused.contains(&node)
    }

    /// Nodes whose replicas are in sync and have damaged blocks.
    pub fn with_damaged_blocks(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.in_sync().filter(|node| self.replicas[node].storage.damaged_blocks > 0)
    }

    /// The least that a replica in sync must prove. After a head of release 0.2 has closed, that is the file's existence.
    pub fn required_mark(&self) -> Mark {
        let was_closed = self.contents == Contents::Equal && self.epoch > Epoch(0);
        if was_closed { self.mark.max(Mark::UNMARKED) } else { self.mark }
    }
}

/// A numbered flush of one head. A replica that has stored a mark holds every write that was acknowledged before that flush:
/// see [decision 37](../../../docs/decisions/0037-replicas-prove-what-they-hold.md).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Mark {
    pub epoch: Epoch,
    pub flush: u64,
}

impl Mark {
    /// Of a file that was just created.
    pub const EMPTY: Self = Self { epoch: Epoch(0), flush: 0 };
    /// Of a file that release 0.2 created.
    pub const UNMARKED: Self = Self { epoch: Epoch(0), flush: 1 };

    /// The last mark of a head that closed gracefully.
    pub fn closing(epoch: Epoch) -> Self {
        Self { epoch, flush: u64::MAX }
    }

    /// Whether a replica with this mark holds what `required` stands for. Heads of release 0.2 write without marking, so
    /// only a real mark can be required.
    pub fn covers(self, required: Self) -> bool {
        required.epoch == Epoch(0) || self >= required
    }
}

/// How a replica's file has lost data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Defect {
    Missing,
    Truncated,
    Outdated,
    /// Another program wrote to it, or its image was truncated under the storage daemon.
    Overwritten,
    /// Its header or its region table does not match its checksum.
    Corrupt,
}

impl std::fmt::Display for Defect {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Missing => "is missing",
            Self::Truncated => "is truncated",
            Self::Outdated => "is older than the last acknowledged write",
            Self::Overwritten => "was changed by another program",
            Self::Corrupt => "has damaged metadata",
        })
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
    /// What its node found wrong with a replica in sync. It becomes stale once a head has verified another replica.
    #[serde(default, with = "Since::<3>")]
    pub defect: Option<Defect>,
    /// The index at which an administrator accepted it, whatever it lacks. Cleared when a head has marked the volume again.
    #[serde(default, with = "Since::<3>")]
    pub accepted: Option<u64>,
    #[serde(default, with = "Since::<3>")]
    pub storage: ReplicaStorage,
}

/// How a replica's file is stored. A replica is only ever converted to a later variant.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ReplicaFormat {
    /// Of release 0.2, without checksums.
    #[default]
    Qcow2,
    /// The platform's own format, with a checksum for each block.
    Plain,
    /// The same, and encrypted.
    Encrypted,
}

/// What a node has reported about the file of its replica. Blocks have 4 KiB.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaStorage {
    /// None: the node has not reported yet.
    pub format: Option<ReplicaFormat>,
    /// Blocks that do not match their checksums. They are never read, and a head repairs them from another replica.
    pub damaged_blocks: u64,
    /// Since the file was created.
    pub repaired_blocks: u64,
    /// The newest of the volume's [checks](Volume::checks) that is complete.
    pub checked: u64,
    /// The file is in the platform's format, and has no image under it.
    pub is_standalone: bool,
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
    /// A volume that exists already. It must have begun as the VM's image.
    Existing(AttachedVolume),
}

/// An existing volume of a new VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachedVolume {
    pub id: ResourceId,
    /// If it is still attached then.
    pub is_deleted_with_vm: bool,
}

/// Where a share's server takes NFS, in its network namespace. The mount protocol of NFS 3 is at the next port.
pub const NFS_PORT: u16 = 2049;
/// Where the nodes' clients take turns to append to a file, in the same namespace. VMs do not reach it.
pub const APPEND_LOCK_PORT: u16 = NFS_PORT + 2;

/// The name of the network namespace of a share's server.
pub fn share_namespace(volume: ResourceId) -> String {
    format!("scp-share-{volume}")
}
