//! Queries about [snapshots in the replicas](scp_model::volume::snapshot).

use scp_model::{
    ImageId, NodeId, Rejection, ResourceId, Unit,
    compliance::holding::Holding,
    image::{IMAGE_BYTES_MAX, Image, Visibility},
    message,
    vm::Vm,
    volume::{
        VolumeStatus,
        snapshot::{Revert, VolumeSnapshot},
    },
};

use crate::{State, feasibility};

impl State {
    pub fn snapshot_of(&self, image: &Image) -> Option<&VolumeSnapshot> {
        self.storage.volumes.get(&image.source?.volume)?.snapshot(image.id)
    }

    pub fn has_snapshot(&self, volume: ResourceId, id: ImageId) -> bool {
        self.storage.volumes.get(&volume).is_some_and(|volume| volume.snapshot(id).is_some())
    }

    pub fn revert_of(&self, volume: ResourceId) -> Option<Revert> {
        self.storage.volumes.get(&volume)?.reverting
    }

    pub fn is_reverting(&self, volume: ResourceId) -> bool {
        self.revert_of(volume).is_some()
    }

    fn reverts(&self) -> impl Iterator<Item = Revert> + '_ {
        self.storage.volumes.values().filter_map(|volume| volume.reverting)
    }

    /// Whether a revert may start writing, after which it cannot be cancelled.
    pub fn is_committed(&self, revert: Revert) -> bool {
        self.reverts().all(|other| other.group != revert.group || other.is_checked)
    }

    /// The nodes from which a revert's data can be read.
    pub fn revert_sources(&self, revert: Revert) -> Vec<NodeId> {
        let Some(of) = revert.of else {
            let holders = self.compute.images.get(&revert.id).into_iter().flat_map(|image| image.holders());
            return holders.filter(|node| self.nodes.get(node).is_some_and(|node| node.is_up())).collect();
        };

        let Some(status) = self.storage.volumes.get(&of) else { return Vec::new() };
        let Some(snapshot) = status.snapshot(revert.id) else { return Vec::new() };
        self.snapshot_sources(status, snapshot)
    }

    /// Whether a revert reads this snapshot of a volume.
    pub fn is_revert_source(&self, volume: ResourceId, id: ImageId) -> bool {
        self.reverts().any(|revert| revert.of == Some(volume) && revert.id == id)
    }

    /// Whether a server that is up has an image's data.
    pub fn is_image_reachable(&self, image: &Image) -> bool {
        let is_up = |node: NodeId| self.nodes.get(&node).is_some_and(|node| node.is_up());
        match self.snapshot_of(image) {
            Some(snapshot) if image.is_in_replicas() => snapshot.holders.iter().copied().any(is_up),
            Some(_) | None => image.holders().any(is_up),
        }
    }

    /// Whether an image is needed as a file: as the base of an ephemeral disk, or in a CD drive.
    pub(crate) fn needs_file(&self, image: ImageId) -> bool {
        let reads = |vm: &Vm| {
            vm.spec.hardware.cd_drive.image() == Some(image)
                || vm.spec.base_image() == Some(image) && self.root_of(vm.id).is_none()
        };
        self.derived.image_users.contains_key(&image) && self.compute.vms.values().any(reads)
    }

    /// Whether a volume's replicas need no running process: the volume is in the trash and has no snapshots.
    /// Snapshots need that process, because they are read and copied even when the volume has no head.
    pub fn is_dormant_volume(&self, volume: ResourceId) -> bool {
        self.is_trashed(Unit::Replica(volume).subject())
            && self.storage.volumes.get(&volume).is_none_or(|volume| volume.snapshots.is_empty())
    }

    /// A snapshot image that depends on this volume's replicas: its data is stored in them, or a revert is reading it from them.
    pub fn dependent_image(&self, volume: ResourceId) -> Option<&Image> {
        let snapshots = &self.storage.volumes.get(&volume)?.snapshots;
        let mut held = snapshots.iter().filter(|snapshot| !snapshot.holders.is_empty());
        held.find_map(|snapshot| {
            let image = self.compute.images.get(&snapshot.image()?)?;
            let depends_on_volume = image.is_in_replicas() || self.is_revert_source(volume, snapshot.id);
            depends_on_volume.then_some(image)
        })
    }

    /// The nodes from which the snapshot can currently be read.
    pub fn snapshot_sources(&self, status: &VolumeStatus, snapshot: &VolumeSnapshot) -> Vec<NodeId> {
        let is_there =
            |node: &NodeId| status.replicas.get(node).is_some_and(|replica| self.is_there(*node, replica));
        snapshot.holders.iter().copied().filter(is_there).collect()
    }

    /// Whether the node's replica has every snapshot that it could receive.
    pub fn has_all_snapshots(&self, status: &VolumeStatus, node: NodeId) -> bool {
        status.snapshots.iter().all(|snapshot| {
            snapshot.holders.contains(&node) || self.snapshot_sources(status, snapshot).is_empty()
        })
    }

    /// The node that is to copy a snapshot into its image; `None` if no copy is needed or possible.
    pub fn snapshot_copier(&self, status: &VolumeStatus, snapshot: &VolumeSnapshot) -> Option<NodeId> {
        let image = self.compute.images.get(&snapshot.image()?).filter(|image| image.is_in_replicas())?;
        if !snapshot.is_leaving && image.visibility == Visibility::Private && !self.needs_file(image.id) {
            return None;
        }

        self.can_copy_snapshot(image).ok()?;
        self.snapshot_sources(status, snapshot).into_iter().find(|node| {
            self.nodes
                .get(node)
                .is_some_and(|node| feasibility::ban(self, Holding::Image(image.id), node).is_none())
        })
    }

    pub(crate) fn is_no_lost_snapshot(&self, image: &Image) -> Result<(), Rejection> {
        if image.is_in_replicas()
            && self.snapshot_of(image).is_none_or(|snapshot| snapshot.holders.is_empty())
        {
            return Err(message::snapshot_lost(&image.name).invalid("image"));
        }
        Ok(())
    }

    /// Checks that a snapshot's data can be copied from the volume's replicas into its image.
    pub(crate) fn can_copy_snapshot(&self, image: &Image) -> Result<(), Rejection> {
        self.is_no_lost_snapshot(image)?;
        if image.is_in_replicas() && image.content.virtual_size_bytes > IMAGE_BYTES_MAX {
            return Err(message::snapshot_too_large(&image.name).invalid("image"));
        }
        Ok(())
    }
}
