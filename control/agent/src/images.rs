//! Reconciles images: fetches those that are assigned or needed, reports them, and removes unused ones.

use std::collections::BTreeSet;

use scp_model::{
    ImageId, Op, Report, Timestamp,
    compliance::holding::Holding,
    image::{Image, ReplicaStatus},
    op::{EnsureImage, OpSubject},
};

use crate::{
    FailureClass,
    backoff::mix,
    claim::{Claim, claim},
    report,
    round::Round,
};

/// Number of failed fetches after which the scheduler is notified, so that it can choose another node.
pub const FETCH_TRIES: u32 = 4;

/// Grace period for an image that the state does not know, in milliseconds. The importing node has the image
/// on disk before its record is committed, and the commit is retried for ten seconds.
pub const UNKNOWN_IMAGE_MS: u64 = 45_000;

/// Number of complete observations that must miss an image before it is reported as gone from this node. One
/// is not enough, because it may have begun before the image arrived and was recorded in the state.
pub const GONE_OBSERVATIONS: u64 = 2;

impl Round<'_> {
    pub(crate) fn images(&mut self) {
        let state = self.state;
        for image in state.compute.images.values().filter(|image| image.pending.is_none()) {
            let replica = image.replicas.get(&self.me);
            if replica != Some(&ReplicaStatus::Held) || self.world.images.contains(&image.id) {
                self.memory.missing_images.remove(&image.id);
            }
            match self.world.images.contains(&image.id) {
                true if self.is_other_data(image) => self.discard_image(image),
                true => self.image_here(image, replica),
                false => self.image_missing(image, replica),
            }
        }

        self.images_left();
        let world = self.world;

        // An image that is registered without data counts as unknown too, because its local data comes from
        // an upload that is not committed.
        let unknown = |id: &ImageId| state.compute.images.get(id).is_none_or(|image| image.pending.is_some());
        let now = self.now;
        self.memory.missing_images.retain(|id, _| state.compute.images.contains_key(id));
        self.memory.unknown_images.retain(|id, _| unknown(id) && world.images.contains(id));

        for id in world.images.iter().copied().filter(unknown) {
            // Restart the grace period before the unknown image is deleted. An operation on this node may
            // still commit it, even after a long loss of quorum.
            if state.operations.running_on(self.me).any(|operation| operation.may_store(id)) {
                self.memory.unknown_images.insert(id, now);
            }

            let since: Timestamp = *self.memory.unknown_images.entry(id).or_insert(now);
            let drop_at = since.plus_ms(UNKNOWN_IMAGE_MS);
            if drop_at <= now { self.drop_image(id) } else { self.wake(drop_at) }
        }
    }

    /// Reports the images that this node has removed and no longer needs. Until that report, the state
    /// records that the node holds their data.
    fn images_left(&mut self) {
        let wanted = |id: &ImageId| {
            self.state.compute.images.get(id).is_some_and(|image| image.replicas.contains_key(&self.me))
        };

        let held = self.state.holdings_on(self.me).filter_map(|(holding, _)| match holding {
            Holding::Image(image) => Some(image),
            Holding::Unit(_) | Holding::Backup(_) | Holding::VolumeBackup(_) | Holding::Log => None,
        });

        let is_coming = |id: &ImageId| self.memory.in_flight.contains_key(&OpSubject::Image(*id));
        let gone = held.filter(|id| !wanted(id) && !is_coming(id) && !self.world.images.contains(id));
        let gone: BTreeSet<ImageId> = gone.collect();
        let seen = self.world.observations;
        self.memory.left_images.retain(|id, _| gone.contains(id));

        for image in gone {
            let since = *self.memory.left_images.entry(image).or_insert(seen);
            if seen >= since + GONE_OBSERVATIONS {
                self.queue_report(Report::ImageGone { image });
            }
        }
    }

    /// Whether the local data under an image's id comes from an attempt that was never committed, for example
    /// by an operation's runner that was then replaced.
    fn is_other_data(&self, image: &Image) -> bool {
        image.replicas.get(&self.me) != Some(&ReplicaStatus::Held)
            && self.world.image_digests.get(&image.id).is_some_and(|digest| *digest != image.content.digest)
    }

    fn discard_image(&mut self, image: &Image) {
        if self.hold.is_none() {
            self.ask(Op::RemoveImage { image: image.id });
        }
    }

    fn image_here(&mut self, image: &Image, replica: Option<&ReplicaStatus>) {
        match replica {
            Some(ReplicaStatus::Held) => {}
            Some(ReplicaStatus::Assigned | ReplicaStatus::Failed { .. }) => {
                self.queue_report(Report::ImageHeld { image: image.id });
            }
            // Report the replica although the scheduler has not assigned it to this node: it was fetched
            // because a local VM uses it.
            None if self.is_used(image.id) => self.queue_report(Report::ImageHeld { image: image.id }),
            // No node is recorded as having the image, so report this replica instead of dropping what may be
            // the only one.
            None if image.holders().next().is_none() => {
                self.queue_report(Report::ImageHeld { image: image.id })
            }
            None => self.drop_image(image.id),
        }
    }

    fn is_used(&self, image: ImageId) -> bool {
        // An image is also in use if it is in the CD drive of a VM that is migrating to this node.
        self.state.derived.image_users_on.contains_key(&(image, self.me))
            || self.state.arrivals_on(self.me).any(|(vm, _)| vm.spec.hardware.cd_drive.image() == Some(image))
            || self.is_base_archive(image)
    }

    fn image_missing(&mut self, image: &Image, replica: Option<&ReplicaStatus>) {
        let assigned = match replica {
            Some(ReplicaStatus::Assigned) => {
                if scp_mutant::on("copy-claimed-early") {
                    self.queue_report(Report::ImageHeld { image: image.id });
                }
                true
            }
            Some(ReplicaStatus::Held) => {
                let seen = self.world.observations;
                let since = *self.memory.missing_images.entry(image.id).or_insert(seen);
                if seen >= since + GONE_OBSERVATIONS {
                    self.queue_report(Report::ImageGone { image: image.id });
                }
                false
            }
            Some(ReplicaStatus::Failed { .. }) | None => false,
        };

        let wanted = assigned || self.images_needed.contains(&image.id);
        let sources = self.sources(image);
        if wanted && self.hold.is_none() && !sources.is_empty() {
            let content = image.content.clone();
            self.ask(Op::EnsureImage(EnsureImage { image: image.id, content, sources }));
        }

        if assigned
            && let Some(pace) = self.memory.pace(OpSubject::Image(image.id))
            && let Some(failure) = &pace.failure
            && (failure.class == FailureClass::Terminal || pace.attempts >= FETCH_TRIES)
        {
            let message = report::message(failure.message.clone());
            self.queue_report(Report::ImageFailed { image: image.id, message });
        }
    }

    /// Returns the nodes that have the image, best first: those that are up, then those in this zone. Ties
    /// are broken differently for each node and image, so that not all nodes fetch from the same source.
    pub(crate) fn sources(&self, image: &Image) -> Vec<scp_model::NodeId> {
        let zone = self.state.nodes.get(&self.me).map(|node| &node.profile.zone);
        let mut holders: Vec<_> = image.holders().filter(|node| *node != self.me).collect();
        holders.retain(|node| self.state.nodes.contains_key(node));
        holders.sort_by_key(|id| {
            let node = self.state.nodes.get(id);
            let down = !node.is_some_and(|node| node.is_up());
            let far = node.map(|node| &node.profile.zone) != zone;
            let salt = (u128::from(self.me.0) << 64) | u128::from(id.0);
            (down, far, mix(image.id.0.as_u128(), salt), *id)
        });
        holders
    }

    /// Removes this node's replica of an image, unless a local unit may be based on it. A unit that the state
    /// does not know (an orphan) could be based on any image.
    fn drop_image(&mut self, image: ImageId) {
        let uses =
            |id| self.state.compute.vms.get(id).is_some_and(|vm| vm.spec.images().any(|used| used == image));
        let seen = self.world.vms.values().any(|fact| {
            match claim(self.state, self.me, fact.vm.into(), fact.epoch) {
                Claim::Ours | Claim::Ended => {
                    uses(&fact.vm) || !self.state.compute.vms.contains_key(&fact.vm)
                }
                Claim::Ahead | Claim::Orphan => true,
            }
        });

        if self.hold.is_none() && !self.is_used(image) && !seen && self.world.orphans.is_empty() {
            self.ask(Op::RemoveImage { image });
        }
    }
}
