//! Volumes: replicated disks that survive server failures.
//!
//! ```text
//!   guest ── head ─┬─ replica on node A    in sync: has every acknowledged write
//!                  └─ replica on node B    stale: is resynced by the head, and then in sync
//! ```
//! The *head* (volume frontend) is the only process that writes. It runs on the VM's node; a volume without a VM has a head only
//! during a resync. A write is acknowledged when every in-sync replica has it. Each head has an epoch, and replicas accept
//! writes only from the newest: see [decision 30](../../../../docs/decisions/0030-one-head-writes-to-all-replicas.md).

pub mod fill;
pub mod iscsi;
pub mod snapshot;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use serde::{Deserialize, Serialize};

use self::{
    fill::Fill,
    snapshot::{Revert, RevertFault, VolumeSnapshot},
};
use crate::{
    DiskId, Epoch, ImageId, NodeId, ResourceId, Since, Timestamp, VmId, texts, unit::sandbox::Placement,
    vm::hardware::KeptFirmware,
};

/// Length of the part of a volume's id that a guest sees as the disk's serial number.
pub const SERIAL_BYTES: usize = 10;

/// Maximum number of replicas. A fourth would slow every write for too little gain in durability.
pub const REPLICAS_MAX: u8 = 3;
/// Default number of replicas of a volume.
pub const REPLICAS: u8 = 2;
/// Maximum volume size, 64 TiB. At this size the map of a replica's missing data takes 128 MiB.
pub const SIZE_MIB_MAX: u64 = 64 << 20;

/// The spec of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    pub size_mib: u64,
    /// Desired number of replicas, reached as soon as there are that many nodes.
    pub replicas: u8,
    /// Image with the initial contents; if `None`, the volume starts as zeros.
    pub image: Option<ImageId>,
    pub vm: Option<VmId>,
    /// The volume's VM boots from it.
    pub is_root: bool,
    /// Number of reverts to the image that the volume was already based on. Such a revert leaves `image`
    /// unchanged, so this counter signals it.
    #[serde(default, with = "Since::<3>")]
    pub reverts: u64,
    /// Set if the volume holds a file system that the platform serves by NFS.
    #[serde(default, with = "Since::<3>")]
    pub share: Option<Share>,
    /// The replicas are to be encrypted with a key of the volume's project. This cannot be undone.
    #[serde(default, with = "Since::<3>")]
    pub is_encrypted: bool,
    /// Number of integrity checks of the volume's replicas that were requested so far.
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

/// Per-second limits that a volume's head imposes on its guest, for reads and writes together. 0 means no
/// limit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IoLimits {
    pub iops: u32,
    pub mib_per_s: u32,
}

/// Where VMs mount a share. The network and the address are assigned in `apply`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// Defaults to the project's own network.
    pub network: Option<ResourceId>,
    pub address: Option<Ipv4Addr>,
    /// Only the applications that use the share reach it. Its address stays reserved.
    #[serde(default, with = "Since::<5>")]
    pub is_private: bool,
    /// The share is enlarged when it runs short of space or inodes.
    #[serde(default, with = "Since::<5>")]
    pub grows: bool,
}

impl Share {
    /// The address at which the guests of its network reach the share, unless it is private.
    pub fn open_address(self) -> Option<Ipv4Addr> {
        if self.is_private { None } else { self.address }
    }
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

    /// The base image from which the volume's replicas may read; `None` once the volume is flattened. The
    /// replicas of a [restored](VolumeStatus::restored_mib) volume do not need it.
    pub fn base_image(&self) -> Option<ImageId> {
        if self.flattening != Flattening::Done { self.image } else { None }
    }

    /// Whether the change from `before` to this discards the volume's contents.
    pub fn is_reverted_from(&self, before: &Self) -> bool {
        (self.image, self.reverts) != (before.image, before.reverts)
    }
}

/// Placement and replication status of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeStatus {
    pub replicas: BTreeMap<NodeId, Replica>,
    pub head: Option<Placement>,
    /// Highest epoch that a head of this volume has ever had.
    pub epoch: Epoch,
    /// Raft index of the last change to the set of in-sync replicas. A head's report counts only if it is
    /// based on this revision.
    pub revision: u64,
    pub contents: Contents,
    pub began_as: Option<FileDisk>,
    /// The numbered flush that every in-sync replica has reached or passed.
    #[serde(default, with = "Since::<3>")]
    pub mark: Mark,
    /// What was known about the replicas' contents when the newest head was granted. `None` if the state
    /// machine, and not the head, chose which replicas to trust, as release 0.2 does.
    #[serde(default, with = "Since::<3>")]
    pub opened_as: Option<Contents>,
    /// Replicas in sync that the head does not use, because they may lack acknowledged writes.
    #[serde(default, with = "Since::<3>")]
    pub refused: BTreeSet<NodeId>,
    /// For a share or an exported volume: the node that serves it, and has its head.
    #[serde(default, with = "Since::<3>")]
    pub server: Option<NodeId>,
    /// The volume is being restored.
    #[serde(default, with = "Since::<4>")]
    pub fill: Option<Fill>,
    /// Set if the volume was restored, so that its replicas do not use its image. Holds the amount of data in
    /// the backup, or 0 if the contents come from a [`Revert`].
    #[serde(default, with = "Since::<4>")]
    pub restored_mib: Option<u64>,
    /// Snapshots, oldest first.
    #[serde(default, with = "Since::<4>")]
    pub snapshots: Vec<VolumeSnapshot>,
    #[serde(default, with = "Since::<4>")]
    pub reverting: Option<Revert>,
    /// Why the last revert was cancelled, or keeps failing.
    #[serde(default, with = "Since::<4>")]
    pub revert_fault: Option<RevertFault>,
    /// The volume's former image, which remains the replicas' base after another image was written over the
    /// volume.
    #[serde(default, with = "Since::<4>")]
    pub former_image: Option<ImageId>,
    /// The next VM with a TPM that boots from this volume takes these stores over.
    #[serde(default, with = "Since::<5>")]
    pub kept_firmware: Option<Box<KeptFirmware>>,
    /// The last revert, rebuild or restore. The generation ID of the volume's VM depends on it.
    #[serde(default, with = "Since::<5>")]
    pub replaced: Option<ContentChange>,
}

/// Identifies one replacement of a volume's contents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContentChange {
    pub index: u64,
    /// A city that is rebuilt from a backup repeats Raft indexes, but at later times.
    pub at: Timestamp,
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
            kept_firmware: None,
            replaced: None,
        }
    }
}

impl VolumeStatus {
    /// Finds a snapshot by its own id, or by that of its image.
    pub fn snapshot(&self, id: ImageId) -> Option<&VolumeSnapshot> {
        self.snapshots.iter().find(|snapshot| snapshot.id == id || snapshot.image() == Some(id))
    }

    /// Whether the node's replica has a user's snapshot that no other replica has.
    pub fn has_only_snapshot(&self, node: NodeId) -> bool {
        self.snapshots
            .iter()
            .any(|snapshot| snapshot.image().is_some() && snapshot.holders.iter().eq([&node]))
    }

    /// Whether the volume was written to and no server has a replica.
    pub fn is_lost(&self) -> bool {
        self.replicas.is_empty() && self.contents != Contents::Untouched
    }

    /// Nodes that have every acknowledged write.
    pub fn in_sync(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.replicas.iter().filter(|(_, replica)| replica.is_in_sync).map(|(node, _)| *node)
    }

    /// Whether the node's replica is in sync, and neither its node nor the head has found a fault in it.
    pub fn is_current(&self, node: NodeId) -> bool {
        let is_sound = |replica: &Replica| replica.is_in_sync && replica.defect.is_none();
        self.replicas.get(&node).is_some_and(is_sound) && !self.refused.contains(&node)
    }

    /// Nodes whose replicas are in sync and have damaged blocks.
    pub fn with_damaged_blocks(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.in_sync().filter(|node| self.replicas[node].storage.damaged_blocks > 0)
    }

    /// The lowest flush mark that an in-sync replica must have stored. Heads of release 0.2 write no marks,
    /// so after such a head has closed, the replica's file only has to exist.
    pub fn required_mark(&self) -> Mark {
        let was_closed = self.contents == Contents::Equal && self.epoch > Epoch(0);
        if was_closed { self.mark.max(Mark::UNMARKED) } else { self.mark }
    }
}

/// A numbered flush of one head. A replica that has stored a mark holds every write that was acknowledged before that flush:
/// see [decision 37](../../../../docs/decisions/0037-replicas-prove-what-they-hold.md).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Mark {
    pub epoch: Epoch,
    pub flush: u64,
}

impl Mark {
    /// The flush mark of a newly created replica file.
    pub const EMPTY: Self = Self { epoch: Epoch(0), flush: 0 };
    /// The placeholder for a replica file created by release 0.2, which writes no flush marks.
    pub const UNMARKED: Self = Self { epoch: Epoch(0), flush: 1 };

    /// The flush mark that a head writes last when it shuts down gracefully.
    pub fn closing(epoch: Epoch) -> Self {
        Self { epoch, flush: u64::MAX }
    }

    /// Whether a replica with this flush mark has all writes up to `required`. Always true if `required` is
    /// `EMPTY` or `UNMARKED`, because heads of release 0.2 write data without storing marks.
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
    /// Another program wrote to the file, or its image was truncated under the storage daemon.
    Overwritten,
    /// The file's header or region table does not match its checksum.
    Corrupt,
}

impl std::fmt::Display for Defect {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let text = match self {
            Self::Missing => texts::missing(),
            Self::Truncated => texts::truncated(),
            Self::Outdated => texts::older_than_last_acknowledged_write(),
            Self::Overwritten => texts::changed_by_another_program(),
            Self::Corrupt => texts::has_damaged_metadata(),
        };
        write!(f, "{text}")
    }
}

/// The local disk file that a VM had at the first format [level](crate::Level), before its disk became a
/// volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileDisk {
    pub vm: VmId,
    /// The epoch of the VM's placement on the server that has the file.
    pub epoch: Epoch,
    /// The epoch of the replica that the file became.
    pub replica: Epoch,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The epoch of the replica's placement.
    pub epoch: Epoch,
    /// The replica's disk; `None` for the node's system disk.
    pub disk: Option<DiskId>,
    pub is_in_sync: bool,
    /// When the replica last became in sync or stale.
    pub since: Timestamp,
    /// The defect that the node found in an in-sync replica. The replica becomes stale once a head has
    /// verified another one.
    #[serde(default, with = "Since::<3>")]
    pub defect: Option<Defect>,
    /// The Raft index at which an administrator accepted the replica despite any missing data. Cleared when a
    /// head has stored a new flush mark.
    #[serde(default, with = "Since::<3>")]
    pub accepted: Option<u64>,
    #[serde(default, with = "Since::<3>")]
    pub storage: ReplicaStorage,
}

/// How a replica's file is stored. A replica is only ever converted to a later variant.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ReplicaFormat {
    /// The format of release 0.2, without checksums.
    #[default]
    Qcow2,
    /// The platform's own format, with a checksum for each block.
    Plain,
    /// The platform's own format with encryption.
    Encrypted,
}

/// What a node has reported about the file of its replica. Blocks have 4 KiB.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaStorage {
    /// `None` if the node has not reported yet.
    pub format: Option<ReplicaFormat>,
    /// Blocks that do not match their checksums. They are never read, and a head repairs them from another replica.
    pub damaged_blocks: u64,
    /// Blocks repaired since the file was created.
    pub repaired_blocks: u64,
    /// The number of the last requested [integrity check](Volume::checks) that this replica has completed.
    pub checked: u64,
    /// The file is in the platform's format, and does not depend on a base image.
    pub is_standalone: bool,
    /// How much of the data a running conversion has copied.
    #[serde(default, with = "Since::<4>")]
    pub converted_percent: u8,
    /// A crash has left blocks that a head must verify before snapshots, backups and conversions may copy them.
    #[serde(default, with = "Since::<4>")]
    pub is_unsettled: bool,
}

/// What is known about the contents of the in-sync replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Contents {
    /// The volume was never written to, so a new replica is as good as the others.
    Untouched,
    /// The last head shut down cleanly, so the replicas are identical.
    Equal,
    /// A head exists, or the last one was lost, so the replicas may differ in unacknowledged writes.
    MayDiffer,
}

/// How a new VM's disk is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum VmDisk {
    /// A file on the VM's server, lost with that server.
    Ephemeral,
    /// A dedicated volume, which is deleted with the VM.
    Volume { replicas: u8 },
    /// An existing volume. It must have been created from the VM's image.
    Existing(AttachedVolume),
}

/// An existing volume of a new VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AttachedVolume {
    pub id: ResourceId,
    /// The volume is deleted with the VM if it is still attached then.
    pub is_deleted_with_vm: bool,
}

/// The NFS port of a share's server, in its network namespace. The mount protocol of NFS 3 is at the next
/// port.
pub const NFS_PORT: u16 = 2049;
/// The port of the lock service, in the same namespace, with which the nodes' NFS clients serialise appends
/// to a file. VMs cannot reach it.
pub const APPEND_LOCK_PORT: u16 = NFS_PORT + 2;

/// The name of the network namespace of a share's server.
pub fn share_namespace(volume: ResourceId) -> String {
    format!("scp-share-{volume}")
}
