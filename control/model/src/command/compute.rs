//! Flavors and VMs.

use serde::{Deserialize, Serialize};

use crate::{
    Epoch, FlavorId, Name, NodeId, Resources, Since, VmId,
    hardware::HardwareChange,
    network::spec::VmNetwork,
    sandbox::Power,
    vm::VmSpec,
    vm_control::VmAction,
    volume::{AttachedVolume, VmDisk},
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateFlavor {
    pub id: FlavorId,
    pub name: Name,
    pub resources: Resources,
    /// Its VMs can run virtual machines themselves. The command's tag stores this, so a flavor inside `InitCity` cannot
    /// have it.
    #[serde(skip)]
    pub nesting: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteFlavor {
    pub id: FlavorId,
}

/// Creates the VM with its attachments, atomically. Names are unique within a project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateVm {
    pub id: VmId,
    pub spec: VmSpec,
    /// None: an ephemeral disk, and a port in the project's network if one can be made. The command's tag stores this.
    #[serde(skip)]
    pub attachments: Option<VmAttachments>,
    /// Existing volumes to attach beside its disk. Only with `attachments`.
    #[serde(default, with = "Since::<3>")]
    pub volumes: Vec<AttachedVolume>,
}

/// What is created together with a VM: its ports, security group and floating IP, and its disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VmAttachments {
    pub network: VmNetwork,
    pub disk: VmDisk,
}

/// The scheduler's decision. Refused as stale when the VM changed since `basis`, is placed already, or
/// no longer fits the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BindVm {
    pub vm: VmId,
    pub node: NodeId,
    /// The VM's generation that the decision was made for.
    pub basis: u64,
}

/// Ends the placement with this epoch; the VM is pending again. Allowed when its node is down or
/// draining. Leaves an eviction behind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EvacuateVm {
    pub vm: VmId,
    pub epoch: Epoch,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetVmPower {
    pub vm: VmId,
    pub power: Power,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RebootVm {
    pub vm: VmId,
}

/// Changes what is given and leaves the rest: all of it or nothing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeVm {
    pub vm: VmId,
    /// Unique within its project. The guest's own host name stays.
    pub name: Option<Name>,
    /// A guest that runs has it from its next start on. Refused where no node has room for it.
    pub size: Option<VmSize>,
    #[serde(default, with = "Since::<3>")]
    pub hardware: HardwareChange,
}

/// A flavor as it is at that moment; the disk may be larger, and never shrinks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmSize {
    pub flavor: Name,
    pub resources: Resources,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteVm {
    pub vm: VmId,
}

/// Refused while the VM is locked, unless it locks or unlocks the VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlVm {
    pub vm: VmId,
    pub action: VmAction,
}
