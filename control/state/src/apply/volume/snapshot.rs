//! The life cycle of [snapshots in the replicas](scp_model::volume::snapshot).
//!
//! # Guarantees
//! - A snapshot counts only if its volume had no newer head than the one that held writes.
//! - A deleted volume keeps its replicas while an image has its data only there.

use std::collections::{BTreeMap, BTreeSet};

use scp_model::{
    ImageId, Kind, Level, NodeId, OperationId, ResourceId, ResourceKey, Subject,
    command::RetireImage,
    image::{Firmware, Image, ImageSource},
    message,
    operation::Operation,
    volume::{
        Volume,
        snapshot::{
            ATTEMPT_SNAPSHOTS_MAX, EXPORT_SNAPSHOTS_MAX, RELEASE_SNAPSHOTS_MAX, SNAPSHOTS_MAX, SnapshotOwner,
            SnapshotReport, VolumeSnapshot,
        },
    },
};

use crate::{
    State,
    app_versions::CodeDifference,
    apply::{Change, Effect, Verdict},
};

fn key_of(id: ResourceId) -> ResourceKey {
    ResourceKey { kind: Kind::Volume, id }
}

/// Each kind of restore point has its own limit, so that no other kind displaces the last point of a former version.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum PointKind {
    /// Another version has followed.
    Version,
    /// The same package has followed, with [another program](CodeDifference::Program).
    Program,
    /// The same code has followed.
    Repetition,
    /// An update has not gone live.
    Attempt,
}

impl PointKind {
    const fn limit(self) -> usize {
        match self {
            Self::Version | Self::Program | Self::Repetition => RELEASE_SNAPSHOTS_MAX,
            Self::Attempt => ATTEMPT_SNAPSHOTS_MAX,
        }
    }
}

impl State {
    pub fn has_export_snapshot(&self, volume: ResourceId, id: ImageId) -> bool {
        let snapshot = self.storage.volumes.get(&volume).and_then(|volume| volume.snapshot(id));
        snapshot.is_some_and(|snapshot| matches!(snapshot.owner, SnapshotOwner::Export(_)))
    }

    /// The snapshots that an export's download operation owns, each with its volume.
    pub fn export_snapshots(&self, download: OperationId) -> Vec<(ResourceId, &VolumeSnapshot)> {
        let snapshots = self
            .storage
            .volumes
            .iter()
            .flat_map(|(id, status)| status.snapshots.iter().map(move |snapshot| (*id, snapshot)));
        snapshots.filter(|(_, snapshot)| snapshot.owner == SnapshotOwner::Export(download)).collect()
    }

    fn snapshot_mut(&mut self, volume: ResourceId, id: ImageId) -> Option<&mut VolumeSnapshot> {
        self.storage
            .volumes
            .get_mut(&volume)?
            .snapshots
            .iter_mut()
            .find(|snapshot| snapshot.id == id || snapshot.image() == Some(id))
    }

    pub(in crate::apply) fn claim_snapshot(
        &mut self,
        image: ImageId,
        volume: ResourceId,
        id: ImageId,
    ) -> Verdict {
        let is_own = self.known_resource(key_of(volume))?.project == Some(self.known_image(image)?.project);
        let snapshot = self.snapshot_mut(volume, id);
        let snapshot = snapshot.filter(|snapshot| {
            is_own && snapshot.owner == SnapshotOwner::Unclaimed && !snapshot.holders.is_empty()
        });
        let snapshot = snapshot.ok_or_else(|| message::snapshot_not_taken().stale())?;
        snapshot.owner = SnapshotOwner::Image(image);

        let spec = *self.spec_of::<Volume>(volume).expect("the volume was found above");
        if spec.is_root
            && let Some(vm) = spec.vm.and_then(|vm| self.compute.vms.get(&vm))
            && self.firmware_of(&vm.spec) == Firmware::Uefi
        {
            self.compute.uefi_images.insert(image);
        }

        let record = self.compute.images.get_mut(&image).expect("the image was found above");
        record.source = Some(ImageSource { volume, size_mib: spec.size_mib, clone: None });
        record.content.virtual_size_bytes = spec.size_mib << 20;
        self.inherit_class(image, volume);
        Ok(())
    }

    pub(in crate::apply) fn make_standalone(&mut self, id: ImageId) -> Verdict {
        let image = self.known_image(id)?;
        self.can_copy_snapshot(image)?;

        if image.is_in_replicas() {
            let growth_bytes = image.content.virtual_size_bytes.saturating_sub(self.counted_mib(image) << 20);
            self.may_store(image.project, growth_bytes)?;
        }

        if let Some(source) = image.source
            && let Some(snapshot) = self.snapshot_mut(source.volume, id)
        {
            snapshot.is_leaving = true;
        }

        Ok(())
    }

    fn kind_of_last_point(&self, app: ResourceId, release: u64) -> PointKind {
        let status = self.apps.statuses.get(&app);
        match status.and_then(|status| self.retired_releases(status).get(&release).copied()) {
            Some(CodeDifference::Version) => PointKind::Version,
            Some(CodeDifference::Program) => PointKind::Program,
            Some(CodeDifference::Upload | CodeDifference::None) => PointKind::Repetition,
            None => PointKind::Attempt,
        }
    }

    /// The snapshots to remove: those that their images no longer need, and those of older releases and
    /// exports.
    fn surplus_snapshots(&self, snapshots: &[VolumeSnapshot]) -> Vec<ImageId> {
        let mut surplus = Vec::new();
        let mut points: BTreeMap<PointKind, usize> = BTreeMap::new();
        let mut saved = BTreeSet::new();
        let mut exports = 0;

        // Start with the newest snapshot, so that the oldest ones exceed the limits.
        for snapshot in snapshots.iter().rev() {
            let is_surplus = match snapshot.owner {
                SnapshotOwner::Unclaimed => false,
                SnapshotOwner::Export(download) if !self.operations.running.contains_key(&download) => true,
                SnapshotOwner::Export(_) => {
                    exports += 1;
                    exports > EXPORT_SNAPSHOTS_MAX
                }
                SnapshotOwner::Image(id) => self.compute.images.get(&id).is_none_or(|image| {
                    if image.is_in_replicas() {
                        image.is_deleted && !self.needs_file(id)
                    } else {
                        snapshot.is_leaving || image.is_deleted || snapshot.holders.is_empty()
                    }
                }),
                SnapshotOwner::Release { app, live, .. } => {
                    let is_superseded = snapshot.is_taken && !saved.insert((app, live));
                    let kind = if self.level < Level::FIFTH {
                        PointKind::Version
                    } else if is_superseded {
                        PointKind::Attempt
                    } else {
                        self.kind_of_last_point(app, live)
                    };
                    let count = points.entry(kind).or_default();
                    let is_old = *count >= kind.limit();
                    *count += usize::from(snapshot.is_taken);

                    // Keep an old snapshot while an operation on the application runs, because that may be a rollback that needs it.
                    let app = Subject::Resource(ResourceKey { kind: Kind::App, id: app });
                    is_old
                        && self.operations.running.values().all(|operation| operation.work.subject() != app)
                }
            };
            if is_surplus {
                surplus.push(snapshot.id);
            }
        }

        surplus
    }
}

impl Change<'_> {
    pub(in crate::apply) fn snapshot_seen(
        &mut self,
        node: NodeId,
        volume: ResourceId,
        id: ImageId,
        report: &SnapshotReport,
    ) {
        let at = self.now();
        let level = self.state.level;
        let Some(status) = self.state.storage.volumes.get_mut(&volume) else { return };
        let is_whole = status.fill.is_none() && status.reverting.is_none();
        let position = status.snapshots.iter().position(|snapshot| snapshot.id == id);

        // The guards ignore a report that is stale or repeated.
        match (report, position) {
            (&SnapshotReport::Begin(owner), None) if is_whole && status.snapshots.len() < SNAPSHOTS_MAX => {
                status.snapshots.retain(|snapshot| {
                    snapshot.is_taken || snapshot.owner != owner || owner == SnapshotOwner::Unclaimed
                });

                let holders = BTreeSet::new();
                status.snapshots.push(VolumeSnapshot {
                    id,
                    owner,
                    at,
                    is_taken: false,
                    holders,
                    is_leaving: false,
                    saved_mib: 0,
                });
                self.begin_update(Some(volume), id, owner);
            }
            (SnapshotReport::Taken { head, holders }, Some(index))
                if is_whole && status.epoch == *head && !status.snapshots[index].is_taken =>
            {
                let holders = holders.iter().copied().filter(|holder| status.is_current(*holder)).collect();
                let snapshot = &mut status.snapshots[index];
                snapshot.holders = holders;
                // Databases return to the time of a release's snapshot, so it must not be later than the files.
                if level < Level::FIFTH || !matches!(snapshot.owner, SnapshotOwner::Release { .. }) {
                    snapshot.at = at;
                }
                snapshot.is_taken = !snapshot.holders.is_empty();

                if snapshot.is_taken {
                    let owner = snapshot.owner;
                    self.point_taken(id, owner);
                }
            }
            (&SnapshotReport::Held { replica, is_held }, Some(index))
                if status.snapshots[index].is_taken
                    && status.replicas.get(&node).is_some_and(|current| current.epoch == replica) =>
            {
                let holders = &mut status.snapshots[index].holders;
                if is_held {
                    holders.insert(node);
                } else {
                    holders.remove(&node);
                }
            }
            (SnapshotReport::Discard, Some(_)) if status.reverting.is_none_or(|revert| revert.id != id) => {
                status.snapshots.retain(|snapshot| snapshot.id != id || snapshot.image().is_some());
            }
            (&SnapshotReport::Sized { saved_mib }, Some(index)) => {
                status.snapshots[index].saved_mib = saved_mib
            }
            (
                SnapshotReport::Reverted { head }
                | SnapshotReport::RevertChecked { head }
                | SnapshotReport::RevertFailed { head, .. },
                _,
            ) if status.reverting.is_some_and(|revert| revert.id == id)
                && status.head.is_some_and(|current| (current.node, current.epoch) == (node, *head)) =>
            {
                self.revert_seen(volume, report);
            }
            _ => return,
        }

        self.settle_snapshots(volume);
    }

    pub(in crate::apply) fn keep_snapshot(&mut self, download: &Operation, id: ImageId) {
        let own = self
            .state
            .resources_of(Kind::Volume)
            .filter(|resource| resource.project == download.work.project());
        let volumes: Vec<_> =
            own.map(|resource| resource.id).filter(|volume| self.state.has_snapshot(*volume, id)).collect();
        for volume in volumes {
            if let Some(snapshot) = self.state.snapshot_mut(volume, id)
                && snapshot.is_taken
                && matches!(snapshot.owner, SnapshotOwner::Unclaimed | SnapshotOwner::Export(_))
            {
                snapshot.owner = SnapshotOwner::Export(download.id);
            }
            self.settle_snapshots(volume);
        }
    }

    /// Removes the snapshots of a download that has ended.
    pub(in crate::apply) fn settle_download(&mut self, download: OperationId) {
        let volumes: Vec<_> =
            self.state.export_snapshots(download).iter().map(|(volume, _)| *volume).collect();
        volumes.into_iter().for_each(|volume| self.settle_snapshots(volume));
    }

    /// Removes the volume's snapshots that nothing needs. A volume that was purged from the trash is removed
    /// with its last snapshot.
    pub(super) fn settle_snapshots(&mut self, volume: ResourceId) {
        let Some(status) = self.state.storage.volumes.get(&volume) else { return };
        let mut surplus = self.state.surplus_snapshots(&status.snapshots);
        surplus.retain(|id| !self.state.is_revert_source(volume, *id));

        if !surplus.is_empty() {
            let status = self.state.storage.volumes.get_mut(&volume).expect("the volume was found above");
            status.snapshots.retain(|snapshot| !surplus.contains(&snapshot.id));
        }

        let is_purged =
            self.state.resources.get(&key_of(volume)).is_some_and(|resource| resource.is_purged());
        if is_purged && self.state.dependent_image(volume).is_none() {
            self.drop_resource(key_of(volume));
        }
    }

    /// Updates the snapshots of an image's source volume. Call it after the image is changed or removed.
    pub(in crate::apply) fn settle_source(&mut self, source: Option<ImageSource>) {
        if let Some(source) = source {
            self.settle_snapshots(source.volume);
        }
    }

    /// Deletes the snapshots of a rebuilt city. No backup has their data.
    pub(in crate::apply) fn lose_snapshots(&mut self) {
        let is_lost = |image: &&Image| image.is_in_replicas() && !image.is_deleted;
        let lost: Vec<ImageId> =
            self.state.compute.images.values().filter(is_lost).map(|image| image.id).collect();
        for id in lost {
            let image = self.state.compute.images.get_mut(&id).expect("the image was listed above");
            image.settings.is_protected = false;
            RetireImage { id }.apply(self).expect("the image is not protected");
        }

        // Release the deleted images that were retained only as base images of the lost replicas.
        let deleted =
            self.state.compute.images.values().filter(|image| image.is_deleted && !image.is_archive);
        for id in deleted.map(|image| image.id).collect::<Vec<_>>() {
            self.release_image(id);
        }

        for volume in self.state.storage.volumes.keys().copied().collect::<Vec<_>>() {
            self.settle_snapshots(volume);
        }
    }
}
