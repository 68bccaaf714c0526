//! A [`Revert`] writes a snapshot or an image into a volume, through its head.
//!
//! ```text
//! to its own snapshot ─▶ unchecked ─▶ all of the group are checked ─▶ written, repeated after any failure ─▶ open
//!                            └─ a failure: all of the group are open, and unchanged
//! ```
//! A new volume from a snapshot, and a volume with snapshots that gets another image, start as checked.
//!
//! # Guarantees
//! - A revert starts and ends with a new head, and only the current head's node reports on it.
//! - A volume that may be partly written stays closed until this revert or a later one is complete.
//! - The source stays until the revert has ended.

use std::collections::BTreeSet;

use scp_model::{
    EventKind, ImageId, Level, NodeId, ResourceId, Unit, message,
    resource::Resource,
    volume::{
        ContentChange, Contents, Flattening, Volume, VolumeStatus,
        snapshot::{Revert, RevertFault, SnapshotReport},
    },
};

use crate::{
    apply::{Change, Verdict},
    derived, resources,
};

impl Change<'_> {
    /// Returns the volume's status for modification without starting a new revision, because the head's
    /// configuration is unchanged.
    fn revert_status(&mut self, volume: ResourceId) -> &mut VolumeStatus {
        self.state.storage.volumes.get_mut(&volume).expect("a volume that is reverted is known")
    }

    /// Records that the volume's contents do not continue those that its guest last saw.
    pub(in crate::apply) fn record_replacement(&mut self, volume: ResourceId) {
        if self.state.level >= Level::FIFTH {
            let replacement = ContentChange { index: self.index, at: self.state.time };
            self.revert_status(volume).replaced = Some(replacement);
        }
    }

    /// Starts a revert of the volume. `id` names one of the volume's own snapshots, or its image.
    pub(in crate::apply) fn begin_revert(&mut self, volume: &Resource, id: ImageId) -> Verdict {
        let state = &*self.state;
        let spec = state.spec_of::<Volume>(volume.id).expect("a volume that is reverted is known");
        resources::is_idle(state, volume.id, spec)?;

        let status = &state.storage.volumes[&volume.id];
        let snapshot =
            status.snapshot(id).filter(|snapshot| !state.snapshot_sources(status, snapshot).is_empty());
        let id = snapshot.ok_or_else(|| message::snapshot_unreachable(&volume.name).invalid("image"))?.id;
        let is_checked = status.reverting.is_some_and(|revert| revert.is_checked);
        let revert = Revert { id, of: Some(volume.id), group: self.index, is_checked, is_blank: false };
        self.set_revert(volume.id, Some(revert), None);

        Ok(())
    }

    /// Links the volumes' reverts: if one can no longer be cancelled, none can.
    pub(in crate::apply) fn join_reverts(&mut self, volumes: &BTreeSet<ResourceId>) {
        if volumes.iter().any(|volume| self.state.revert_of(*volume).is_none_or(|revert| revert.is_checked)) {
            volumes.iter().for_each(|volume| self.mark_checked(*volume));
        }
    }

    fn mark_checked(&mut self, volume: ResourceId) {
        if let Some(revert) = &mut self.revert_status(volume).reverting {
            revert.is_checked = true;
        }
    }

    /// Call before a volume's spec gets another image. Replicas that hold snapshots are kept, and overwritten
    /// with the new contents.
    pub(in crate::apply) fn start_from(&mut self, volume: ResourceId, image: Option<ImageId>) {
        if let Some(image) = image
            && self.state.dependent_image(volume).is_some()
        {
            let former = self.state.base_image_of(volume);
            self.revert_status(volume).former_image = former;
            self.write_image(volume, image);
        } else {
            self.begin_anew(volume);
            self.fill_if_snapshot(volume, image);
        }
    }

    /// If `image` is a snapshot, starts copying its data into the volume, because a snapshot has no image
    /// file that new replicas could read from.
    pub(super) fn fill_if_snapshot(&mut self, volume: ResourceId, image: Option<ImageId>) {
        if let Some(image) = image
            && self.state.compute.images.get(&image).is_some_and(|record| record.is_in_replicas())
        {
            self.write_image(volume, image);
        }
    }

    fn write_image(&mut self, volume: ResourceId, image: ImageId) {
        let record = self.state.compute.images.get(&image).filter(|image| image.is_in_replicas());
        let id = record.and_then(|image| self.state.snapshot_of(image)).map_or(image, |snapshot| snapshot.id);
        let of = record.and_then(|image| image.source).map(|source| source.volume);

        let status = self.revert_status(volume);
        status.restored_mib.get_or_insert(0);
        let is_blank = status.contents == Contents::Untouched;
        self.set_revert(volume, Some(Revert { id, of, group: self.index, is_checked: true, is_blank }), None);
    }

    /// Sets or clears the volume's revert, and replaces its head, which fences an earlier attempt.
    fn set_revert(&mut self, volume: ResourceId, revert: Option<Revert>, fault: Option<RevertFault>) {
        // End the head first, because a head counts as a user of its revert's image.
        self.end_head(volume);

        let former = self.state.revert_of(volume);
        self.status(volume, |status| (status.reverting, status.revert_fault) = (revert, fault));
        self.end_server(volume);

        let subject = Unit::Replica(volume).subject();
        self.event(subject, self.state.project_of(subject), EventKind::ResourceChanged);
        self.release_sources(former, None);
    }

    /// Records a revert report, which comes from the node of the current head.
    pub(super) fn revert_seen(&mut self, volume: ResourceId, report: &SnapshotReport) {
        let Some(revert) = self.state.revert_of(volume) else { return };
        match *report {
            SnapshotReport::RevertChecked { .. } => self.mark_checked(volume),
            SnapshotReport::Reverted { .. } if self.state.is_committed(revert) => {
                self.record_replacement(volume);
                self.set_revert(volume, None, None);
            }
            SnapshotReport::RevertFailed { fault, .. } if revert.is_checked => {
                self.revert_status(volume).revert_fault = Some(fault)
            }
            SnapshotReport::RevertFailed { fault, .. } => self.cancel_group(revert, fault),
            _ => {}
        }
    }

    /// Cancels a failed revert, and all reverts that are linked with it.
    fn cancel_group(&mut self, failed: Revert, fault: RevertFault) {
        let volumes: Vec<ResourceId> = self.state.storage.volumes.keys().copied().collect();
        for volume in volumes {
            if self.state.revert_of(volume).is_some_and(|revert| revert.group == failed.group) {
                self.set_revert(volume, None, Some(fault));
            }
        }
    }

    /// Drops a volume's snapshots. Call it after the volume's head and replicas are removed.
    pub(super) fn forget_snapshots(&mut self, volume: ResourceId) {
        let status = self.revert_status(volume);
        status.snapshots = Vec::new();
        status.revert_fault = None;
        let revert = status.reverting.take();
        let image = status.former_image.take();
        self.release_sources(revert, image);
    }

    pub(super) fn release_sources(&mut self, revert: Option<Revert>, former_image: Option<ImageId>) {
        if let Some(volume) = revert.and_then(|revert| revert.of) {
            self.settle_snapshots(volume);
        }
        if let Some(image) = former_image {
            self.release_image(image);
        }
    }

    /// Releases the volume's former image once flattening is done, because flattened replicas no longer
    /// depend on it.
    pub(super) fn settle_former_image(&mut self, id: ResourceId, volume: &Volume) {
        let status = self.revert_status(id);
        if volume.flattening != Flattening::Done {
            return;
        }
        let Some(image) = status.former_image.take() else { return };

        let nodes: Vec<NodeId> = status.replicas.keys().copied().collect();
        nodes.into_iter().for_each(|node| derived::stop_using_image(self.state, image, node));
        self.release_image(image);
    }
}
