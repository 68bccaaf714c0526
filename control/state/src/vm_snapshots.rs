//! Finds the snapshots of a VM, and the volumes that they revert.

use scp_model::{
    Name, VmId,
    image::Image,
    resource::Resource,
    vm::snapshot::{SnapshotPart, SourceVolume},
    volume::Volume,
};

use crate::State;

impl State {
    /// The images of all snapshots of a VM.
    pub fn snapshot_parts(&self, vm: VmId) -> impl Iterator<Item = (&Image, &SnapshotPart)> {
        let parts = self.compute.images.values().filter_map(|image| Some((image, image.snapshot.as_ref()?)));
        parts.filter(move |(_, part)| part.vm == vm)
    }

    /// The images of one snapshot; empty if there is none of that name.
    pub fn vm_snapshot(&self, vm: VmId, name: &Name) -> Vec<(&Image, &SnapshotPart)> {
        self.snapshot_parts(vm).filter(|(_, part)| part.name == *name).collect()
    }

    /// The volume that is reverted to a snapshot taken of `source`: that volume itself, or the one that has
    /// replaced it in the VM.
    pub fn volume_to_revert(&self, vm: VmId, source: &SourceVolume) -> Option<(&Resource, &Volume)> {
        let replaces = |(resource, volume): &(&Resource, &Volume)| {
            if source.is_root { volume.is_root } else { !volume.is_root && resource.name == source.name }
        };
        let same = self.volumes_of(vm).find(|(resource, _)| resource.id == source.id);
        same.or_else(|| self.volumes_of(vm).find(replaces))
    }
}
