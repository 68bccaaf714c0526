//! Facts: a driver's observations, and the reports of them that a node sends to the state.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{
    DiskId, Epoch, ImageId, NodeId, ResourceId, Text, Timestamp, Unit, VmId,
    app::{InstanceKey, order::InstanceFact, settings::AppSupport},
    database::{Backup, Engine, MemberHealth, Position},
    image::ImageContent,
    message::Codes,
    network::egress::InterfaceAddress,
    node::{
        Orphan,
        disk::DiskSeen,
        processor::{GuestCpu, Processor},
    },
    vm::{
        VmPhase,
        hardware::{FirmwareStore, StoreKind},
        migration::{MigrationFact, MigrationReport},
    },
    volume::{Defect, Mark, ReplicaStorage},
};

/// A driver's observation, returned from an op or from a request to observe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fact {
    Vm(VmFact),
    /// Nothing of this VM remains on the node.
    VmGone {
        vm: VmId,
    },
    /// The node has the complete, verified image.
    ImageHeld {
        image: ImageId,
    },
    /// The digest of the data that the node stores for an image. Sent as part of a full observation.
    ImageDigest {
        image: ImageId,
        digest: crate::Digest,
    },
    ImageGone {
        image: ImageId,
    },
    /// A VM that the driver cannot account for. Either it is tagged as the platform's but lacks the
    /// platform's metadata, or it is untagged but is in a place reserved for the platform.
    Orphan(Orphan),
    Replica(ReplicaFact),
    Head(HeadFact),
    Member(MemberFact),
    /// The node can run databases of this engine.
    Engine {
        engine: Engine,
        version: String,
    },
    /// Nothing of this replica, head or member remains on the node.
    UnitGone {
        unit: Unit,
    },
    /// The status of a disk that was added to this server.
    Disk {
        disk: DiskId,
        seen: DiskSeen,
    },
    /// The server has released the disk.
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
    /// The epoch of the head from which the replica accepts writes; `None` if there is none.
    pub serves: Option<Epoch>,
    pub size_mib: u64,
    /// Whether the process that serves the replica is running. Without it, no head can connect and no snapshot can be taken.
    pub is_running: bool,
    /// Why the replica's process was not started.
    pub defect: Option<Defect>,
    /// The Raft index of the latest override that the replica has received, by which an administrator allows
    /// its use despite missing data.
    pub accepted: Option<u64>,
    pub file: ReplicaFile,
}

/// The status of a running replica's data file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaFile {
    pub storage: ReplicaStorage,
    /// The number of the latest integrity check request that the replica has received.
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
    /// The head's process exited without being ordered to.
    Lost,
    /// The head shut down cleanly: all in-sync replicas are identical.
    Closed,
    /// The head has no replicas assigned yet, and queues the I/O requests of a guest that is being migrated
    /// here.
    Waiting,
}

/// A head's view of its replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeadSync {
    /// The revision of the volume's replica set that the head is using.
    pub revision: u64,
    /// Whether a guest can use the volume.
    pub is_ready: bool,
    /// Volume size that is reported to the guest when it connects.
    pub size_mib: u64,
    /// In-sync replicas that the head cannot write to. It waits for them, or for the city's permission to
    /// continue without them.
    pub lost: BTreeSet<NodeId>,
    /// Formerly stale replicas that the head has finished resyncing.
    pub level: BTreeSet<NodeId>,
    /// The latest numbered flush that every in-sync replica has stored. Heads of release 0.2 send neither
    /// this field nor `refused`.
    #[serde(default)]
    pub mark: Mark,
    /// Replicas that the state lists as in sync, but that the head refuses to use because they may lack
    /// acknowledged writes. The head waits even though they are reachable.
    #[serde(default)]
    pub refused: BTreeSet<NodeId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberFact {
    pub database: ResourceId,
    pub epoch: Epoch,
    /// Generation of the desired state that the member acts on.
    pub generation: u64,
    pub revision: u64,
    pub run: MemberRun,
    /// A counter that is stored with the member's data and increases as its log grows. A decrease reveals
    /// that the data was replaced with an older copy.
    #[serde(default, with = "crate::Since::<3>")]
    pub sequence: u64,
    #[serde(default, with = "crate::Since::<3>")]
    pub health: MemberHealth,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberRun {
    /// The member is starting, or switching to its assigned role.
    Starting,
    /// The member accepts writes.
    Serving {
        /// Generation of the spec that the member has applied.
        settled: u64,
        /// Human-readable description of an obstacle, if any.
        warning: Option<String>,
        /// Replicas that have caught up, but that the state does not yet list as synchronous.
        level: BTreeSet<NodeId>,
        /// Synchronous replicas that are unreachable. Commits have stopped waiting for them, because another
        /// replica has every acknowledged transaction.
        lost: BTreeSet<NodeId>,
        backup: Backup,
    },
    /// The member replicates the primary and has reached this position.
    Following(Position),
    /// The member neither replicates nor accepts writes.
    Halted(Position),
    /// The member is failing, for the given reason.
    Failing(Text),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmFact {
    pub vm: VmId,
    /// The placement's epoch, read back from the VM's own metadata and not from the driver's memory.
    pub epoch: Epoch,
    pub generation: u64,
    pub reboots: u64,
    pub run: RunState,
    /// When the guest's current run began; `None` if it is not running.
    pub started_at: Option<Timestamp>,
    /// Whether the guest had to be powered off because it did not shut down. Set while the VM stays off, and
    /// in the result of a reboot that needed a power-off.
    pub was_forced: bool,
    /// The VM is paused on purpose, as during its start, and not because of an error.
    pub is_held: bool,
    /// The fingerprint of the guest's CPU model; `None` if the guest was started by an older `scpd` without live migration.
    pub cpu: Option<u64>,
    /// Whether the guest arrived on this node by live migration.
    pub is_migrated: bool,
}

impl VmFact {
    /// Creates the fact for a guest that was never rebooted, deliberately paused or migrated.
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
    /// The VM is not running because we stopped it, or never started it.
    Stopped,
    /// The guest shut itself down gracefully.
    Shutdown,
    /// The VM exited for any other reason.
    Crashed,
}

/// A node's report to the state. Only changes are reported, in batches.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Report {
    /// A VM's status. Ignored unless `epoch` is that of the VM's current placement.
    Vm {
        vm: VmId,
        epoch: Epoch,
        observed_generation: u64,
        phase: VmPhase,
        message: Option<String>,
        failures: u32,
    },
    /// The VM was removed from the node, which completes its eviction or deletion.
    VmGone {
        vm: VmId,
        epoch: Epoch,
    },
    /// The guest shut itself down, and its restart policy leaves it stopped.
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
    /// All units found on the node that the state does not know; replaces the previous list.
    Orphans {
        orphans: Vec<Orphan>,
    },
    /// The node has repaired its network configuration after another program changed it.
    NetworkRepaired {
        what: String,
    },
    /// A head's report about its volume's replicas. Ignored if its epoch or revision is not the current one.
    VolumeSync {
        volume: ResourceId,
        epoch: Epoch,
        revision: u64,
        lost: BTreeSet<NodeId>,
        level: BTreeSet<NodeId>,
    },
    /// A replica or a head was removed from the node, which completes its eviction.
    UnitGone {
        unit: Unit,
        epoch: Epoch,
    },
    /// A head exited without being ordered to.
    HeadLost {
        volume: ResourceId,
        epoch: Epoch,
    },
    /// A head shut down cleanly: the in-sync replicas are identical.
    HeadClosed {
        volume: ResourceId,
        epoch: Epoch,
    },
    /// A database member's report about itself and its replicas. The replication status is ignored if the
    /// database's membership has changed since.
    Member(MemberFact),
    /// The database engines available on the node, with their versions; replaces the previous list.
    Engines(BTreeMap<Engine, String>),
    /// The status of the node's added disks; replaces the previous list.
    Disks(BTreeMap<DiskId, DiskSeen>),
    /// Like `VmGone`, for a guest that did not shut down in time and was powered off.
    VmForcedOff {
        vm: VmId,
        epoch: Epoch,
    },
    /// The addresses of the node's network interfaces; replaces the list before.
    Interfaces(BTreeSet<InterfaceAddress>),
    /// A volume head's report of the latest numbered flush that its replicas have stored (`mark`), and of the
    /// replicas that it refuses because they may lack acknowledged writes.
    VolumeProof {
        volume: ResourceId,
        epoch: Epoch,
        mark: Mark,
        refused: BTreeSet<NodeId>,
    },
    /// The result of a node's check of its volume replica for defects. Ignored if the volume's revision has changed since.
    ReplicaChecked {
        volume: ResourceId,
        revision: u64,
        defect: Option<Defect>,
    },
    /// The state of an application's instance. Ignored if the instance is not placed on the reporting node.
    Instance(InstanceFact),
    /// A build has succeeded, and this node holds its result.
    Built {
        key: InstanceKey,
        content: ImageContent,
    },
    AppSupport(AppSupport),
    /// The status of a volume replica's data file, such as its format and damaged blocks.
    ReplicaStorage {
        volume: ResourceId,
        epoch: Epoch,
        storage: ReplicaStorage,
    },
    /// A VM's UEFI variables or TPM state have changed. Ignored if the report is from an earlier placement
    /// (`epoch`), or from before that data was reset (`serial`).
    Firmware {
        vm: VmId,
        kind: StoreKind,
        store: FirmwareStore,
    },
    /// The node's tunnel status; replaces its previous report.
    Tunnels(crate::network::tunnel::NodeTunnels),
    /// Progress of a live migration. Ignored if the epoch is not that of the VM's current migration.
    Migration {
        vm: VmId,
        epoch: Epoch,
        report: MigrationReport,
    },
    /// A live-migrated VM has arrived on this node, which completes the migration.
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
    /// The state of the node's links to external networks; replaces its previous report.
    Uplinks(crate::network::uplink::Uplinks),
    /// The node has built a runtime's root file system, or checked it for updates.
    Root {
        root: crate::unit::root::RootSpec,
        outcome: crate::unit::root::RootOutcome,
    },
    Snapshot {
        volume: ResourceId,
        id: ImageId,
        report: crate::volume::snapshot::SnapshotReport,
    },
    /// The codes of the sentences that the node currently reports about its workloads; replaces the previous ones.
    Codes(Codes),
    /// The instance is about to get its application's data without a snapshot. The state records the restore point, unless an
    /// attempt at a snapshot has, and admits the release.
    UpdateBegun(InstanceKey),
}

/// Maximum number of reports in one command, so that a batch stays well below the size limit of a mesh frame.
pub const REPORTS_MAX: usize = 512;

/// A batch of reports from one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportBatch {
    pub node: NodeId,
    pub reports: Vec<Report>,
}
