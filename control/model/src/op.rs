//! Ops: complete instructions to a driver, which makes no decisions. Ops are idempotent, and
//! the driver responds with [`Fact`](crate::Fact)s.

use serde::{Deserialize, Serialize};

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use crate::{
    Digest, DiskId, Epoch, ImageId, Name, NodeId, ProjectId, ResourceId, Resources, Timestamp, Unit, VmId,
    app::{InstanceKey, order::EnsureInstance},
    database::{Encryption, Engine, Restore},
    hardware::{FirmwareStores, Hardware},
    image::{Firmware, ImageContent, ImageFormat},
    keys::KeyName,
    migration::MigrationOp,
    processor::GuestCpu,
    vm::GuestSetup,
    volume::{Contents, FileDisk, Mark},
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// Have the image whole and checked on this node.
    EnsureImage(EnsureImage),
    /// Drop the node's copy of an image.
    RemoveImage { image: ImageId },
    /// Have the VM defined and running as ordered. One that is paused goes on, unless it is to be paused; one that runs already goes on, and gets or
    /// loses disks and network cards.
    EnsureVm(Box<EnsureVm>),
    /// Have the VM defined and not running: ACPI first, force after `grace_ms`.
    StopVm { vm: VmId, epoch: Epoch, generation: u64, grace_ms: u64 },
    /// Restart the guest in place: stop it as `StopVm` does, then start it.
    RebootVm { vm: VmId, epoch: Epoch, generation: u64, reboots: u64, grace_ms: u64 },
    /// Have nothing of the VM at or below this epoch: no process, no definition, no disk.
    RemoveVm { vm: VmId, epoch: Epoch },
    /// Have the replica on disk, and serve it to that head alone: who was served before is cut off first.
    EnsureReplica(Box<EnsureReplica>),
    /// Have the head running, with these replicas.
    EnsureHead(Box<EnsureHead>),
    /// Have the member of the database in that role. It is taken in at once; what comes of it is seen later.
    EnsureMember(Box<EnsureMember>),
    /// Have nothing of the replica, the head or the member at or below this epoch. A head ends in order if it can.
    RemoveUnit { unit: Unit, epoch: Epoch },
    /// Let go of a disk on which nothing is left: it is unused afterwards.
    RemoveDisk { disk: DiskId },
    /// Have the instance started. What comes of it is seen later.
    EnsureInstance(Box<EnsureInstance>),
    /// Put the result of a build that has succeeded into the image store, as [`InstanceKey::archive`].
    StoreBuild(InstanceKey),
    /// One step of a live migration.
    Migrate(Box<MigrationOp>),
}

impl Op {
    /// Whether the op waits for a guest to shut down, which may take minutes.
    pub fn waits_for_guest(&self) -> bool {
        matches!(self, Self::StopVm { grace_ms: 1.., .. } | Self::RebootVm { .. })
    }

    /// The project whose key the driver needs.
    pub fn key_needed(&self) -> Option<ProjectId> {
        match self {
            Self::EnsureReplica(order) => order.key.map(|key| key.project),
            Self::EnsureVm(order) => order.devices.tpm_key.map(|key| key.project),
            Self::Migrate(op) => match &**op {
                MigrationOp::Receive { order, .. } => order.devices.tpm_key.map(|key| key.project),
                MigrationOp::Send(_) | MigrationOp::Abort { .. } => None,
            },
            Self::EnsureMember(order) if order.role != Role::Dormant => {
                order.encryption.is_on().then_some(order.project)
            }
            _ => None,
        }
    }

    /// Ops on one subject are carried out one after the other, on different ones side by side.
    pub fn subject(&self) -> OpSubject {
        match self {
            Self::EnsureImage(order) => OpSubject::Image(order.image),
            Self::RemoveImage { image } => OpSubject::Image(*image),
            Self::EnsureVm(order) => OpSubject::Unit(Unit::Vm(order.vm)),
            Self::StopVm { vm, .. } | Self::RebootVm { vm, .. } | Self::RemoveVm { vm, .. } => {
                OpSubject::Unit(Unit::Vm(*vm))
            }
            Self::EnsureReplica(order) => OpSubject::Unit(Unit::Replica(order.volume)),
            Self::EnsureHead(order) => OpSubject::Unit(Unit::Head(order.volume)),
            Self::EnsureMember(order) => OpSubject::Unit(Unit::Member(order.database)),
            Self::EnsureInstance(order) => OpSubject::Unit(Unit::Instance(order.key)),
            Self::StoreBuild(key) => OpSubject::Unit(Unit::Instance(*key)),
            Self::Migrate(op) => OpSubject::Unit(Unit::Vm(op.key().0)),
            Self::RemoveUnit { unit, .. } => OpSubject::Unit(*unit),
            Self::RemoveDisk { disk } => OpSubject::Disk(*disk),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum OpSubject {
    Image(ImageId),
    Unit(Unit),
    Disk(DiskId),
}

/// An order that a node has carried out in vain several times in a row, and goes on trying.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failing {
    pub subject: OpSubject,
    pub tries: u32,
    /// What the last one failed with.
    pub why: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnsureImage {
    pub image: ImageId,
    pub content: ImageContent,
    /// Nodes to fetch from, best first.
    pub sources: Vec<NodeId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnsureVm {
    pub vm: VmId,
    pub epoch: Epoch,
    pub generation: u64,
    pub name: Name,
    pub resources: Resources,
    pub root: Root,
    /// Further volumes, in their order.
    pub volumes: Vec<VolumeDisk>,
    pub seed: Seed,
    /// Of its only card, where there are no networks.
    pub mac: [u8; 6],
    /// In their order; none: QEMU's user-mode network.
    pub cards: Vec<Card>,
    /// Whether the guest can run virtual machines itself.
    pub nested_virtualisation: bool,
    pub firmware: Firmware,
    pub reboots: u64,
    /// The guest is to be paused. Its devices change only after it is resumed.
    #[serde(default, with = "crate::Since::<3>")]
    pub is_paused: bool,
    /// Without `cards`, the guest has no network at all.
    #[serde(default, with = "crate::Since::<3>")]
    pub has_only_cards: bool,
    #[serde(default, with = "crate::Since::<3>")]
    pub devices: VmDevices,
}

/// A VM's hardware profile, and what its devices start with.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmDevices {
    pub hardware: Hardware,
    /// The digest of the image in the CD drive.
    pub cd: Option<Digest>,
    /// Used only if the node has no files of these stores for this placement.
    pub stores: FirmwareStores,
    /// None: the TPM's state is not encrypted.
    pub tpm_key: Option<KeyName>,
    /// None: the host's processor, and the guest cannot move live.
    #[serde(default, with = "crate::Since::<3>")]
    pub cpu: Option<GuestCpu>,
}

/// A network card.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Card {
    pub port: ResourceId,
    pub mac: [u8; 6],
    /// Whether it has an IPv6 address to ask for.
    pub has_ipv6: bool,
}

/// What a VM boots from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Root {
    /// A file of this server.
    Local(RootDisk),
    Volume(VolumeDisk),
}

/// A volume, used through its head on the same node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeDisk {
    pub volume: ResourceId,
    pub size_mib: u64,
}

/// The overlay that a VM writes to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootDisk {
    pub image: ImageId,
    pub format: ImageFormat,
    pub digest: Digest,
    /// Size that the guest sees; never below the image's.
    pub size_bytes: u64,
}

/// The cloud-init NoCloud seed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seed {
    /// Changes when the guest is to run its first-boot steps again.
    pub instance_id: String,
    pub hostname: Name,
    pub ssh_keys: Vec<String>,
    pub user_data: Vec<u8>,
    #[serde(default, with = "crate::Since::<3>")]
    pub setup: GuestSetup,
}

/// A copy of a volume on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnsureReplica {
    pub volume: ResourceId,
    /// The grant by which it is here.
    pub epoch: Epoch,
    /// The disk that it is on; none: the system disk.
    pub disk: Option<DiskId>,
    pub size_mib: u64,
    /// What it stands on; none: zeros.
    pub base: Option<(ImageFormat, Digest)>,
    /// It begins as this file, if that is still there.
    pub file: Option<FileDisk>,
    /// Who may write to it; none: nobody.
    pub serves: Option<Serves>,
    /// What it must prove. None: it is stale, and a damaged file may be replaced by an empty one.
    pub required: Option<Mark>,
    /// As [`Replica::accepted`](crate::volume::Replica::accepted).
    pub accepted: Option<u64>,
    /// Its volume is in the trash and has no head: the file is kept, and no process serves it.
    pub is_dormant: bool,
    /// None: its volume is not encrypted.
    #[serde(default)]
    pub key: Option<KeyName>,
    #[serde(default)]
    pub storage: StorageOrder,
}

/// What is wanted of a replica's file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageOrder {
    /// Of a new file.
    pub format: crate::volume::ReplicaFormat,
    /// A file in an earlier format is converted in the background.
    pub converts: bool,
    /// As [`Volume::checks`](crate::volume::Volume::checks): a higher number starts a check.
    pub check: u64,
    /// A conversion also copies the image's data into the file.
    #[serde(default)]
    pub flattens: bool,
}

impl StorageOrder {
    /// Whether a file has to be converted, now or when it is its turn.
    pub fn is_unmet_by(self, file: crate::volume::ReplicaStorage) -> bool {
        file.format < Some(self.format) || self.flattens && !file.is_standalone
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Serves {
    pub epoch: Epoch,
    /// Where that head runs.
    pub node: NodeId,
}

/// The head of a volume on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnsureHead {
    pub volume: ResourceId,
    pub epoch: Epoch,
    pub revision: u64,
    pub size_mib: u64,
    pub replicas: BTreeMap<NodeId, HeadReplica>,
    /// What replicas in sync must prove. Release 0.2 sends neither this field nor the next.
    #[serde(default)]
    pub required: Mark,
    #[serde(default)]
    pub opened_as: Option<Contents>,
    /// Replicas with damaged blocks, which the head repairs.
    #[serde(default)]
    pub damaged: BTreeSet<NodeId>,
    #[serde(default)]
    pub limits: crate::volume::IoLimits,
}

impl EnsureHead {
    /// For the destination of a live migration, before the epoch is granted: a head without replicas.
    pub fn waiting(volume: ResourceId, epoch: Epoch, size_mib: u64) -> Self {
        Self {
            volume,
            epoch,
            revision: 0,
            size_mib,
            replicas: BTreeMap::new(),
            required: Mark::EMPTY,
            opened_as: None,
            damaged: BTreeSet::new(),
            limits: Default::default(),
        }
    }

    pub fn is_waiting(&self) -> bool {
        self.revision == 0 && self.replicas.is_empty()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeadReplica {
    /// The grant by which it is there.
    pub epoch: Epoch,
    pub address: IpAddr,
    pub is_in_sync: bool,
    /// Its node is down, or its disk or file is faulty: the head does not wait for its proof.
    #[serde(default)]
    pub is_away: bool,
}

/// A member of a database on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnsureMember {
    pub database: ResourceId,
    /// The grant by which it is here.
    pub epoch: Epoch,
    /// What is asked for of the database.
    pub generation: u64,
    /// Who there is, and in which role.
    pub revision: u64,
    pub engine: Engine,
    pub resources: Resources,
    pub role: Role,
    /// The highest sequence number that the member has reported. Its data is stale if it has a lower one.
    pub sequence: u64,
    /// All other members. They store the member's later sequence numbers.
    pub peers: Vec<crate::endpoint::NodeAddress>,
    /// Each with what a password is checked against.
    pub users: BTreeMap<Name, String>,
    pub schemas: BTreeSet<Name>,
    pub extensions: BTreeSet<Name>,
    /// Those that an administrator has added to the allow list.
    pub allowed_extensions: BTreeSet<Name>,
    pub locale: Option<String>,
    pub settings: crate::database::settings::Settings,
    /// It is this member's turn to restart, if new resources or settings need that.
    pub may_restart: bool,
    pub restarts: u64,
    pub secret: Digest,
    pub encryption: Encryption,
    /// Whose key encrypts it.
    pub project: ProjectId,
    pub full_after: Timestamp,
    pub from: Option<Restore>,
    /// By which clients find it.
    pub dns_name: String,
    /// The added disk that holds its data; none: the system disk.
    pub disk: Option<DiskId>,
    /// The city's format level, which tells what the other members understand.
    pub level: crate::Level,
    /// The major version of the database's data.
    pub version: String,
    /// When the current period of backups started. Data of an earlier period is replaced by a copy.
    pub period_since: Timestamp,
    /// Its restore can still be abandoned, so it admits no clients.
    pub is_restoring: bool,
    /// The versions of its engine for which the city has a root. The node's own packages serve for others.
    pub built_versions: BTreeSet<String>,
    /// A running engine restarts when this revision of its root is on the node.
    pub update_to: Option<Digest>,
    /// The upgrade in progress.
    pub upgrade: Option<crate::database::upgrade::Upgrade>,
}

impl EnsureMember {
    /// What people call the database.
    pub fn name(&self) -> &str {
        self.dns_name.split_once(".db.").map_or(&self.dns_name, |(name, _)| name)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// Takes writes.
    Primary {
        /// Nobody ever wrote to it: it may begin empty.
        is_new: bool,
        acks: Acks,
        /// Those who have, together, everything that was acknowledged.
        confirmed: BTreeSet<NodeId>,
        /// All other members: they may copy from it.
        others: BTreeSet<NodeId>,
        /// Whether it may go on when all others are lost.
        may_be_alone: bool,
    },
    /// Follows that node's member.
    Replica {
        of: NodeId,
        /// It may have what nobody else has, should the primary be lost.
        is_needed: bool,
    },
    /// Follows nobody and takes no writes; says how far it is.
    Halted,
    /// Keeps its data, and runs nothing.
    Dormant,
}

/// Who has to have a transaction before its client is told that it is safe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Acks {
    /// The primary suffices.
    Primary,
    /// One of these, too. Nobody: commits wait.
    AnyOf(BTreeSet<NodeId>),
    /// The primary suffices, as long as none of these has everything.
    Joining(BTreeSet<NodeId>),
}
