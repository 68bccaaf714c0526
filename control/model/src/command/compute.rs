//! Flavors and VMs.

use serde::{Deserialize, Serialize};

use crate::{
    Epoch, FlavorId, Name, NodeId, Resources, Since, VmId,
    network::spec::VmNetwork,
    unit::sandbox::Power,
    vm::{VmSpec, control::VmAction, hardware::HardwareChange},
    volume::{AttachedVolume, VmDisk},
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateFlavor {
    pub id: FlavorId,
    pub name: Name,
    pub resources: Resources,
    /// Whether VMs of this flavor support nested virtualisation. It is serialised through the enum tag of
    /// `Command` rather than as a field, so flavors embedded in `InitCity` cannot enable it.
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
    /// If `None`, the VM gets an ephemeral disk, and a port in the project's network if one can be created.
    /// The two cases are serialised with different enum tags of `Command`.
    #[serde(skip)]
    pub attachments: Option<VmAttachments>,
    /// Existing volumes to attach in addition to the VM's disk. Valid only with `attachments`.
    #[serde(default, with = "Since::<3>")]
    pub volumes: Vec<AttachedVolume>,
}

/// What is created together with a VM: its ports, security group and floating IP, and its disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct VmAttachments {
    pub network: VmNetwork,
    pub disk: VmDisk,
}

/// Places a VM on the node that the scheduler chose. Refused as stale if the VM has changed since `basis`, is
/// already placed, or no longer fits the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BindVm {
    pub vm: VmId,
    pub node: NodeId,
    /// The VM's generation on which the scheduler based this placement.
    pub basis: u64,
}

/// Ends the VM's placement with this epoch, so that it is scheduled again. Allowed if its node is down or
/// draining. Records an eviction, which makes the old node remove the VM.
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

/// Changes the given fields atomically, and leaves the others unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeVm {
    pub vm: VmId,
    /// The new name, unique within the project. The guest's own host name does not change.
    pub name: Option<Name>,
    /// The new size, which a running guest gets at its next start. Refused if no node has capacity for it.
    pub size: Option<VmSize>,
    #[serde(default, with = "Since::<3>")]
    pub hardware: HardwareChange,
}

/// A VM's new size, copied from a flavor. The disk may be larger than the flavor's, because it never shrinks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmSize {
    pub flavor: Name,
    pub resources: Resources,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeleteVm {
    pub vm: VmId,
}

/// Applies a control action to a VM. Refused while the VM is locked, unless the action locks or unlocks it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ControlVm {
    pub vm: VmId,
    pub action: VmAction,
}
