//! Facts: a driver's observations, and the reports of them that a node sends to the state.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    DiskId, Epoch, ImageId, NodeId, ResourceId, Timestamp, Unit, VmId,
    app::{InstanceKey, order::InstanceFact, settings::AppSupport},
    database::{Backup, Engine, MemberHealth, Position},
    disk::DiskSeen,
    hardware::{FirmwareStore, StoreKind},
    image::ImageContent,
    migration::{MigrationFact, MigrationReport},
    network::egress::InterfaceAddress,
    node::Orphan,
    processor::{GuestCpu, Processor},
    vm::VmPhase,
    volume::{Defect, Mark, ReplicaStorage},
};

/// What a driver sees, in answer to an op or when asked to observe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fact {
    Vm(VmFact),
    /// Nothing of this VM is here.
    VmGone {
        vm: VmId,
    },
    /// The image is here whole and was checked.
    ImageHeld {
        image: ImageId,
    },
    /// In an observation: the digest of the data that is held under an image's id.
    ImageDigest {
        image: ImageId,
        digest: crate::Digest,
    },
    ImageGone {
        image: ImageId,
    },
    /// Carries our mark but not our record, or no mark at all where only ours should be.
    Orphan(Orphan),
    Replica(ReplicaFact),
    Head(HeadFact),
    Member(MemberFact),
    /// Databases of this kind can be here.
    Engine {
        engine: Engine,
        version: String,
    },
    /// Nothing of this replica, head or member is here.
    UnitGone {
        unit: Unit,
    },
    /// A disk was added to this server, and so it is.
    Disk {
        disk: DiskId,
        seen: DiskSeen,
    },
    /// The server let go of the disk.
    DiskGone {
        disk: DiskId,
    },
    Instance(InstanceFact),
    /// The result of this build is in the image store.
    BuildStored {
        key: InstanceKey,
        content: ImageContent,
    },
    AppSupport(AppSupport),
    Migration(MigrationFact),
    Processor(Processor),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaFact {
    pub volume: ResourceId,
    pub epoch: Epoch,
    /// The head that it takes writes from, by its epoch; none: nobody's.
    pub serves: Option<Epoch>,
    pub size_mib: u64,
    /// Its process is there: heads and snapshots need it.
    pub is_running: bool,
    /// Why its process was not started.
    pub defect: Option<Defect>,
    /// The administrator's acceptance that it has received.
    pub accepted: Option<u64>,
    pub file: ReplicaFile,
}

/// The file of a replica whose process runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaFile {
    pub storage: ReplicaStorage,
    /// The newest request for a check that it has received.
    pub check: u64,
    pub is_converting: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeadFact {
    pub volume: ResourceId,
    pub epoch: Epoch,
    pub run: HeadRun,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HeadRun {
    Running(HeadSync),
    /// Its process ended otherwise than by our order.
    Lost,
    /// It ended in order: all replicas in sync are equal.
    Closed,
    /// It has no order yet, and holds the requests of a guest that is being migrated here.
    Waiting,
}

/// What a head knows of its replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeadSync {
    /// The revision that it acts on.
    pub revision: u64,
    /// Whether a guest can use the volume.
    pub is_ready: bool,
    /// As the guest is told when it connects.
    pub size_mib: u64,
    /// Replicas in sync that it cannot write to: it waits for them, or for the city's word to go on without.
    pub lost: BTreeSet<NodeId>,
    /// Stale replicas that have everything now.
    pub level: BTreeSet<NodeId>,
    /// Every replica in sync has stored this mark. Heads of release 0.2 send neither this field nor the next.
    #[serde(default)]
    pub mark: Mark,
    /// Replicas in sync that it waits in spite of, because they may lack acknowledged writes.
    #[serde(default)]
    pub refused: BTreeSet<NodeId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberFact {
    pub database: ResourceId,
    pub epoch: Epoch,
    /// Of the order that it acts on.
    pub generation: u64,
    pub revision: u64,
    pub run: MemberRun,
    /// Stored with its data, and incremented as its log grows.
    #[serde(default, with = "crate::Since::<3>")]
    pub sequence: u64,
    #[serde(default, with = "crate::Since::<3>")]
    pub health: MemberHealth,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberRun {
    /// It is on its way to its role.
    Starting,
    /// It takes writes.
    Serving {
        /// Of what is asked for: what it has carried out.
        settled: u64,
        /// What stands in the way of something, for people.
        warning: Option<String>,
        /// Replicas that have everything and are not confirmed yet.
        level: BTreeSet<NodeId>,
        /// Confirmed ones that are away: all that was acknowledged is on another one, and they are not asked any more.
        lost: BTreeSet<NodeId>,
        backup: Backup,
    },
    /// It follows the primary, and is so far.
    Following(Position),
    /// It follows nobody and takes no writes.
    Halted(Position),
    /// It does not do what it should, and why.
    Failing(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmFact {
    pub vm: VmId,
    /// Read back from the instance's own metadata, not from memory.
    pub epoch: Epoch,
    pub generation: u64,
    pub reboots: u64,
    pub run: RunState,
    /// When this start of the guest began; none when it is not running.
    pub started_at: Option<Timestamp>,
    /// It was switched off without having shut down: it is off, or this answers the reboot that did it.
    pub was_forced: bool,
    /// It is paused on purpose, as during its start, and not because of an error.
    pub is_held: bool,
    /// The fingerprint of its CPU model. None: it was started by a release without live migration.
    pub cpu: Option<u64>,
    /// Its guest was started on another node.
    pub is_migrated: bool,
}

impl VmFact {
    /// A guest that was never rebooted, held or migrated.
    pub fn new(vm: VmId, epoch: Epoch, generation: u64, run: RunState) -> Self {
        Self {
            vm,
            epoch,
            generation,
            reboots: 0,
            run,
            started_at: None,
            was_forced: false,
            is_held: false,
            cpu: None,
            is_migrated: false,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum RunState {
    Running,
    /// Stopped by the hypervisor, for example on a disk error.
    Paused,
    /// Not running because we stopped it, or never started it.
    Stopped,
    /// Ended from inside, in order.
    Shutdown,
    /// Ended otherwise.
    Crashed,
}

/// What a node tells the state: changes only, in batches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Report {
    /// `epoch` is that of the instance; one that the state no longer grants is ignored.
    Vm {
        vm: VmId,
        epoch: Epoch,
        observed_generation: u64,
        phase: VmPhase,
        message: Option<String>,
        failures: u32,
    },
    /// Fulfils an eviction or a deletion.
    VmGone {
        vm: VmId,
        epoch: Epoch,
    },
    /// The guest shut itself down and its restart policy respects that.
    VmShutdown {
        vm: VmId,
        epoch: Epoch,
    },
    ImageHeld {
        image: ImageId,
    },
    ImageGone {
        image: ImageId,
    },
    ImageFailed {
        image: ImageId,
        message: String,
    },
    /// The whole list; replaces the one before.
    Orphans {
        orphans: Vec<Orphan>,
    },
    /// Somebody else had changed something of this node's networks; it is as ordered again.
    NetworkRepaired {
        what: String,
    },
    /// What a head says of its volume's replicas; of no effect when its epoch or revision is not the present one.
    VolumeSync {
        volume: ResourceId,
        epoch: Epoch,
        revision: u64,
        lost: BTreeSet<NodeId>,
        level: BTreeSet<NodeId>,
    },
    /// Fulfils the eviction of a replica or a head.
    UnitGone {
        unit: Unit,
        epoch: Epoch,
    },
    /// A head ended otherwise than by our order.
    HeadLost {
        volume: ResourceId,
        epoch: Epoch,
    },
    /// A head ended in order: replicas in sync are equal.
    HeadClosed {
        volume: ResourceId,
        epoch: Epoch,
    },
    /// What a member of a database says of itself and of those who follow it. Who has what is taken from it only at the
    /// present revision.
    Member(MemberFact),
    /// The engines that the node has, with their versions; replaces the list before.
    Engines(BTreeMap<Engine, String>),
    /// How the disks are that were added to the node; replaces the list before.
    Disks(BTreeMap<DiskId, DiskSeen>),
    /// As `VmGone`, of a guest that did not shut down in time and was switched off.
    VmForcedOff {
        vm: VmId,
        epoch: Epoch,
    },
    /// The addresses of the node's network interfaces; replaces the list before.
    Interfaces(BTreeSet<InterfaceAddress>),
    /// What the replicas have proved to the head of this epoch.
    VolumeProof {
        volume: ResourceId,
        epoch: Epoch,
        mark: Mark,
        refused: BTreeSet<NodeId>,
    },
    /// What a node found when it checked its replica; of no effect when the revision is not the present one.
    ReplicaChecked {
        volume: ResourceId,
        revision: u64,
        defect: Option<Defect>,
    },
    /// Of no effect when the instance is not placed on this node.
    Instance(InstanceFact),
    /// A build has succeeded, and this node holds its result.
    Built {
        key: InstanceKey,
        content: ImageContent,
    },
    AppSupport(AppSupport),
    /// The state of the file of the replica with this epoch.
    ReplicaStorage {
        volume: ResourceId,
        epoch: Epoch,
        storage: ReplicaStorage,
    },
    /// A VM's UEFI variables or TPM state have changed. Of no effect when the store's epoch or serial is not the present one.
    Firmware {
        vm: VmId,
        kind: StoreKind,
        store: FirmwareStore,
    },
    /// Replaces what the node reported before.
    Tunnels(crate::network::tunnel::NodeTunnels),
    /// Of no effect when the epoch is not that of the VM's migration.
    Migration {
        vm: VmId,
        epoch: Epoch,
        report: MigrationReport,
    },
    /// Ends a migration that was handed over to this node.
    Arrived {
        vm: VmId,
        epoch: Epoch,
        is_same_guest: bool,
    },
    Processor(Processor),
    /// The CPU model of the running guest with this epoch.
    GuestCpu {
        vm: VmId,
        epoch: Epoch,
        cpu: Option<GuestCpu>,
    },
    /// Replaces what the node reported before.
    Uplinks(crate::network::uplink::Uplinks),
    /// The node has built a root, or checked it for updates.
    Root {
        root: crate::root::RootSpec,
        outcome: crate::root::RootOutcome,
    },
    Snapshot {
        volume: ResourceId,
        id: ImageId,
        report: crate::volume_snapshot::SnapshotReport,
    },
}

/// The most reports in one command: a batch stays well under a mesh frame.
pub const REPORTS_MAX: usize = 512;

/// A batch of reports from one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportBatch {
    pub node: NodeId,
    pub reports: Vec<Report>,
}
