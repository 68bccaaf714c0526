//! Queries on the VMs of a project and of a server group.

use scp_model::{
    Epoch, Level, Name, NodeId, ProjectId, Subject, Unit, VmId,
    image::Firmware,
    resource::{Of, Resource},
    vm::{Vm, VmSpec, control::ServerGroup},
};
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use crate::{NameScope, State};

impl State {
    /// The firmware of the VM's hardware profile, or else of its image.
    pub fn firmware_of(&self, spec: &VmSpec) -> Firmware {
        let is_uefi = spec.base_image().is_some_and(|image| self.compute.uefi_images.contains(&image));
        spec.hardware.firmware.unwrap_or(if is_uefi { Firmware::Uefi } else { Firmware::Bios })
    }

    /// The generation ID with which the guest starts. It changes when the VM gets a disk with replaced contents.
    ///
    /// Other changes leave it alone, because a domain controller then resynchronises. Below level 5 there is none,
    /// as the state records no replacements.
    pub fn generation_id(&self, vm: &Vm) -> Option<Uuid> {
        if self.level < Level::FIFTH {
            return None;
        }

        let mut hash = Sha256::new();
        hash.update(vm.id.0.as_bytes());

        // An ephemeral disk is new in each placement, and keeps its contents when it becomes a volume.
        match self.root_of(vm.id) {
            Some(root) => match self.storage.volumes.get(&root).and_then(|status| status.began_as) {
                Some(file) => hash.update(file.epoch.0.to_be_bytes()),
                None => hash.update(root.0.as_bytes()),
            },
            None => hash.update(vm.placement?.epoch.0.to_be_bytes()),
        }

        for (volume, _) in self.volumes_of(vm.id) {
            if let Some(replaced) = self.storage.volumes.get(&volume.id).and_then(|status| status.replaced) {
                hash.update(replaced.index.to_be_bytes());
                hash.update(replaced.at.0.to_be_bytes());
            }
        }

        Uuid::from_slice(&hash.finalize()[..16]).ok()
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
