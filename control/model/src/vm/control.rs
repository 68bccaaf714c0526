//! VM actions other than start and stop, and server groups.
//! See [decision 50](../../../../docs/decisions/0050-vm-actions-are-desired-state.md).
//!
//! ```text
//!   running ──Pause──▶ paused ──Unpause, a reboot or a rebuild──▶ running
//!   any ──Resize──▶ restarts with the new size ──ConfirmResize──▶ the disk grows
//!                                              └─RevertResize───▶ restarts with the previous size
//! ```

use serde::{Deserialize, Serialize};

use crate::{
    ImageId, Name, ResourceId, ServiceActivity, Timestamp,
    command::VmSize,
    network::spec::NewPort,
    node::processor::GuestCpu,
    vm::{GuestSetup, hardware::FirmwareStores, migration::Migration},
};

/// The part of a VM's record that [`VmAction`]s change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmControl {
    /// The guest keeps its memory, and its processors do not run.
    pub is_paused: bool,
    /// Every change by a user is refused until the VM is unlocked.
    pub is_locked: bool,
    /// The restart in progress. It ends when the node reports that it has applied the current generation of the VM's spec.
    pub task: Option<VmTask>,
    pub resize: Option<Box<PendingResize>>,
    /// When the VM was first reported as running.
    pub launched_at: Option<Timestamp>,
    /// The positions of the VM's additional volumes before the last change of a volume. Read them with
    /// `State::disk_slots`.
    pub disk_slots: Vec<Option<ResourceId>>,
    /// A port was removed from the VM. If no port remains, the VM does not get a default NIC instead.
    pub has_lost_port: bool,
    /// The generation of the last change of the VM's hardware.
    pub hardware_generation: u64,
    pub stores: FirmwareStores,
    /// The current or most recent migration.
    pub migration: Option<Box<Migration>>,
    /// The CPU that the guest was started with. If unknown, the VM cannot migrate live.
    pub cpu: Option<Box<GuestCpu>>,
    /// How long the guest has to shut down; `None` uses the city's setting.
    #[serde(default, with = "crate::Since::<4>")]
    pub shutdown_timeout_s: Option<u32>,
    /// The guest is powered off without a shutdown. The next start clears this flag.
    #[serde(default, with = "crate::Since::<4>")]
    pub is_stop_forced: bool,
    #[serde(default, with = "crate::Since::<5>")]
    pub activity: ServiceActivity,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum VmTask {
    Reboot,
    /// The node powers the guest off without a shutdown.
    HardReboot,
    Rebuild,
    Resize,
    RevertResize,
}

/// A resize that is neither confirmed nor reverted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingResize {
    pub previous: VmSize,
    /// The new disk size. It takes effect only when the resize is confirmed, because a disk cannot shrink on
    /// a revert.
    pub disk_mib: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VmAction {
    Pause,
    Unpause,
    /// Powers the guest off and on. A stopped VM starts.
    HardReboot,
    Lock,
    Unlock,
    /// Replaces the contents of the VM's disk with this image. Ports and other volumes stay.
    Rebuild(ImageId, GuestSetup),
    /// Restarts a running guest with this size, and records the previous one.
    Resize(VmSize),
    ConfirmResize,
    RevertResize,
    AddPort(NewPort),
    /// A port that was created for the VM is deleted; any other is detached.
    RemovePort(ResourceId),
    /// The guest gets these settings at its next start.
    SetUp(GuestSetup),
    /// Stops the VM without a shutdown, also while a shutdown is in progress.
    PowerOff,
    /// Sets the timeout in seconds; `None` uses the city's setting.
    SetShutdownTimeout(Option<u32>),
    /// Replaces the UEFI variables and TPM state of a guest that is off. If either is given without contents, it is reset.
    RestoreFirmware(Box<FirmwareStores>),
    /// Creates a security group that belongs to the VM, and adds it to the VM's ports.
    AddOwnGroup(Box<OwnGroup>),
}

/// A security group that is renamed and deleted with its VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnGroup {
    pub group: crate::network::spec::SecurityGroup,
    pub ports: std::collections::BTreeSet<ResourceId>,
    /// The group that the ports leave for it.
    pub replaces: Option<ResourceId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum VmEvent {
    Paused,
    Unpaused,
    Locked,
    Unlocked,
    Rebuilt {
        image: Name,
    },
    ResizeConfirmed,
    ResizeReverted,
    HardwareChanged,
    MigrationStarted {
        to: Name,
    },
    /// The VM was migrated. `from` is `None` if the source node has been removed.
    Migrated {
        from: Option<Name>,
        to: Name,
    },
    MigrationFailed {
        why: String,
    },
}

/// A named placement rule. Its members are the project's VMs whose `affinity` or `anti_affinity` is the group's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerGroup {
    pub policy: GroupPolicy,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum GroupPolicy {
    /// All members are on one node.
    Affinity,
    /// No two members share a node.
    AntiAffinity,
}
