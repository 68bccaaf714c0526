//! Finds the snapshots of a VM, and the volumes that they revert.

use scp_model::{
    Level, Name, ResourceId, VmId,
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

    /// The images of one snapshot; empty if there is none of that name. Below level 5 they include deleted images whose
    /// data a volume still needs, as they do on servers of release 0.4.
    pub fn vm_snapshot(&self, vm: VmId, name: &Name) -> Vec<(&Image, &SnapshotPart)> {
        let named = self.snapshot_parts(vm).filter(|(_, part)| part.name == *name);
        named.filter(|(image, _)| !image.is_deleted || self.level < Level::FIFTH).collect()
    }

    /// The snapshots that were taken of a volume, alone or with its VM's other disks.
    pub fn snapshots_of_volume(&self, volume: ResourceId) -> impl Iterator<Item = &Image> {
        self.compute.images.values().filter(move |image| {
            let is_part = image.snapshot.as_ref().is_some_and(|part| part.source.id == volume);
            let is_single =
                image.source.is_some_and(|source| source.volume == volume && source.clone.is_none());
            (is_part || is_single) && !image.is_deleted && !image.is_archive
        })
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
