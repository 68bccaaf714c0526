//! Queries on the VMs of a project and of a server group.

use scp_model::{
    Epoch, Name, NodeId, ProjectId, Subject, Unit, VmId,
    image::Firmware,
    resource::{Of, Resource},
    vm::{Vm, VmSpec, control::ServerGroup},
};

use crate::{NameScope, State};

impl State {
    /// The firmware of the VM's hardware profile, or else of its image.
    pub fn firmware_of(&self, spec: &VmSpec) -> Firmware {
        let is_uefi = spec.base_image().is_some_and(|image| self.compute.uefi_images.contains(&image));
        spec.hardware.firmware.unwrap_or(if is_uefi { Firmware::Uefi } else { Firmware::Bios })
    }

    /// The placement epoch under which this node may report the VM's UEFI variables and TPM state. A
    /// placement that is being evicted counts too, because the guest still writes both while it shuts down.
    pub fn firmware_epoch(&self, vm: VmId, node: NodeId) -> Option<Epoch> {
        // Accept no report from a migration's destination until the guest has run there, because its UEFI and
        // TPM files are outdated until then.
        let vm = self.compute.vms.get(&vm).filter(|vm| !vm.is_resuming())?;
        match vm.placement {
            Some(placement) => (placement.node == node).then_some(placement.epoch),
            None => self
                .evictions
                .get(&(node, Unit::Vm(vm.id)))
                .filter(|eviction| !eviction.is_inert)
                .map(|eviction| eviction.epoch),
        }
    }

    /// The project's VMs, ordered by name.
    pub fn vms_of(&self, project: ProjectId) -> impl Iterator<Item = &Vm> {
        let scope = NameScope::Vms(project);
        // Start the range at `0`, the lowest possible name: every name begins with a letter or a digit.
        let names = self.derived.names.range((scope, Name::new("0").expect("`0` is a name"))..);
        names.take_while(move |((of, _), _)| *of == scope).filter_map(|(_, subject)| match subject {
            Subject::Vm(id) => self.compute.vms.get(id),
            _ => None,
        })
    }

    /// The VMs of a server group, placed or not.
    pub fn vms_in_group<'a>(&'a self, group: &'a Resource) -> impl Iterator<Item = &'a Vm> {
        let policy = ServerGroup::of(&group.spec).map(|group| group.policy);
        let vms = group.project.into_iter().flat_map(|project| self.vms_of(project));
        vms.filter(move |vm| policy.and_then(|policy| vm.spec.group(policy)) == Some(&group.name))
    }
}
