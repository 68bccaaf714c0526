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
    /// In an observation: the digest of the data that is held under an image's id.
    ImageDigest {
        image: ImageId,
        digest: crate::Digest,
    },
    ImageGone {
        image: ImageId,
    },
    /// A VM that is marked as the platform's but lacks the platform's record, or an unmarked one in a place
    /// reserved for the platform.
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
    /// The replica's process is running. Heads and snapshots need it.
    pub is_running: bool,
    /// Why the replica's process was not started.
    pub defect: Option<Defect>,
    /// The last `accepted` index that the replica has received, by which an administrator allows its use
    /// despite missing data.
    pub accepted: Option<u64>,
    pub file: ReplicaFile,
}

/// The file of a replica whose process runs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaFile {
    pub storage: ReplicaStorage,
    /// The newest check request that the replica has received.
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
    /// The revision that the head acts on.
    pub revision: u64,
    /// Whether a guest can use the volume.
    pub is_ready: bool,
    /// Volume size that is reported to the guest when it connects.
    pub size_mib: u64,
    /// In-sync replicas that the head cannot write to. It waits for them, or for the city's permission to
    /// continue without them.
    pub lost: BTreeSet<NodeId>,
    /// Stale replicas that have now resynced.
    pub level: BTreeSet<NodeId>,
    /// The flush mark that every in-sync replica has stored. Heads of release 0.2 send neither this field nor
    /// `refused`.
    #[serde(default)]
    pub mark: Mark,
    /// In-sync replicas that the head refuses to use, because they may lack acknowledged writes. The head
    /// waits although these replicas are available.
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
    /// A sequence number that is stored with the member's data, and incremented as its log grows.
    #[serde(default, with = "crate::Since::<3>")]
    pub sequence: u64,
    #[serde(default, with = "crate::Since::<3>")]
    pub health: MemberHealth,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberRun {
    /// The member is transitioning to its role.
    Starting,
    /// The member accepts writes.
    Serving {
        /// Generation of the spec that the member has applied.
        settled: u64,
        /// Human-readable description of an obstacle, if any.
        warning: Option<String>,
        /// Replicas that have caught up and are not confirmed yet.
        level: BTreeSet<NodeId>,
        /// Confirmed replicas that are unreachable. Commits no longer wait for them, because another replica
        /// has every acknowledged transaction.
        lost: BTreeSet<NodeId>,
        backup: Backup,
    },
    /// The member replicates the primary and has reached this position.
    Following(Position),
    /// The member neither replicates nor accepts writes.
    Halted(Position),
    /// The member is failing, for the given reason.
    Failing(String),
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
    /// The guest was powered off because it did not shut down. Set while it is off, and in the result of the
    /// reboot op that forced it.
    pub was_forced: bool,
    /// The VM is paused on purpose, as during its start, and not because of an error.
    pub is_held: bool,
    /// The fingerprint of the guest's CPU model; `None` if a release without live migration started it.
    pub cpu: Option<u64>,
    /// The guest was started on another node.
    pub is_migrated: bool,
}

impl VmFact {
    /// Creates the fact of a guest that was never rebooted, held or migrated.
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
    /// A VM's status. Ignored if the state no longer grants `epoch`, the epoch of the reporting VM.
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
    /// The complete list of orphans; replaces the previous one.
    Orphans {
        orphans: Vec<Orphan>,
    },
    /// Another program had changed this node's networks; they are in the desired state again.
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
    /// A database member's report about itself and its followers. Its replication status is used only at the
    /// current revision.
    Member(MemberFact),
    /// The node's engines with their versions; replaces the previous list.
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
    /// The flush mark that the replicas have proved to the head of this epoch, and the replicas that the head
    /// refuses to use.
    VolumeProof {
        volume: ResourceId,
        epoch: Epoch,
        mark: Mark,
        refused: BTreeSet<NodeId>,
    },
    /// The result of a node's check of its replica. Ignored if the revision is not the current one.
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
    /// The node's tunnel status; replaces its previous report.
    Tunnels(crate::network::tunnel::NodeTunnels),
    /// Progress of a live migration. Ignored if the epoch is not that of the VM's current migration.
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
    /// The state of the node's uplinks; replaces its previous report.
    Uplinks(crate::network::uplink::Uplinks),
    /// The node has built a runtime's root file system, or checked it for updates.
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

/// Maximum number of reports in one command, so that a batch stays well below the size limit of a mesh frame.
pub const REPORTS_MAX: usize = 512;

/// A batch of reports from one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportBatch {
    pub node: NodeId,
    pub reports: Vec<Report>,
}
