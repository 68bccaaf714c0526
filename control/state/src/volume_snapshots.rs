//! Queries about [snapshots in the replicas](scp_model::volume_snapshot).

use scp_model::{
    ImageId, NodeId, Rejection, ResourceId, Unit,
    holding::Holding,
    image::{IMAGE_BYTES_MAX, Image, Visibility},
    message,
    volume::VolumeStatus,
    volume_snapshot::VolumeSnapshot,
};

use crate::{State, feasibility};

impl State {
    pub fn snapshot_of(&self, image: &Image) -> Option<&VolumeSnapshot> {
        self.storage.volumes.get(&image.source?.volume)?.snapshot(image.id)
    }

    pub fn has_snapshot(&self, volume: ResourceId, id: ImageId) -> bool {
        self.storage.volumes.get(&volume).is_some_and(|it| it.snapshot(id).is_some())
    }

    pub fn is_reverting(&self, volume: ResourceId) -> bool {
        self.storage.volumes.get(&volume).is_some_and(|it| it.reverting.is_some())
    }

    /// Whether a volume's replicas need no process while it has no head. Snapshots are read and copied without one.
    pub fn is_dormant_volume(&self, volume: ResourceId) -> bool {
        self.is_trashed(Unit::Replica(volume).subject())
            && self.storage.volumes.get(&volume).is_none_or(|it| it.snapshots.is_empty())
    }

    /// An image that would lose its data with the volume's replicas.
    pub fn dependent_image(&self, volume: ResourceId) -> Option<&Image> {
        let snapshots = self.storage.volumes.get(&volume)?.snapshots.iter();
        snapshots.filter_map(|it| self.compute.images.get(&it.image()?)).find(|it| it.is_in_replicas())
    }

    /// The holders that can be read.
    pub fn snapshot_sources(&self, status: &VolumeStatus, snapshot: &VolumeSnapshot) -> Vec<NodeId> {
        let is_there = |node: &NodeId| status.replicas.get(node).is_some_and(|it| self.is_there(*node, it));
        snapshot.holders.iter().copied().filter(is_there).collect()
    }

    /// Whether the node's replica has every snapshot that it could receive.
    pub fn has_all_snapshots(&self, status: &VolumeStatus, node: NodeId) -> bool {
        status
            .snapshots
            .iter()
            .all(|it| it.holders.contains(&node) || self.snapshot_sources(status, it).is_empty())
    }

    /// The node that is to copy a snapshot into its image; none: no copy is needed or possible.
    pub fn snapshot_copier(&self, status: &VolumeStatus, snapshot: &VolumeSnapshot) -> Option<NodeId> {
        let image = self.compute.images.get(&snapshot.image()?).filter(|it| it.is_in_replicas())?;
        if !snapshot.is_leaving && image.visibility == Visibility::Private && !self.is_image_used(image.id) {
            return None;
        }
        self.snapshot_sources(status, snapshot).into_iter().find(|node| {
            self.nodes
                .get(node)
                .is_some_and(|it| feasibility::ban(self, Holding::Image(image.id), it).is_none())
        })
    }

    /// Checks that an image whose data is in the replicas can get a copy of it.
    pub(crate) fn can_copy_snapshot(&self, image: &Image) -> Result<(), Rejection> {
        if !image.is_in_replicas() {
            return Ok(());
        }
        if self.snapshot_of(image).is_none_or(|it| it.holders.is_empty()) {
            return Err(message::snapshot_lost(&image.name).invalid("image"));
        }
        if image.content.virtual_size_bytes > IMAGE_BYTES_MAX {
            return Err(message::snapshot_too_large(&image.name).invalid("image"));
        }
        Ok(())
    }
}
