//! Reconciles images: fetches those that are assigned or needed, reports them, and removes unused ones.

use std::collections::BTreeSet;

use scp_model::{
    ImageId, Op, Report, Timestamp,
    holding::Holding,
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

/// Failed fetches after which the scheduler is told, so that it can choose another node.
pub const FETCH_TRIES: u32 = 4;

/// An image that the state does not know is left alone for so long, in milliseconds: the node that
/// takes an image in has it on disk before its record is committed, which is tried for ten seconds.
pub const UNKNOWN_IMAGE_MS: u64 = 45_000;

/// An image that the state holds to be here is told to be gone when so many whole observations ended
/// without it. The first may have begun before it came: a node takes an image in, has it recorded as
/// held, and only then looks around again.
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
        // Data for an image that is only registered is from an upload that is not committed.
        let unknown = |id: &ImageId| state.compute.images.get(id).is_none_or(|image| image.pending.is_some());
        let now = self.now;
        self.memory.missing_images.retain(|id, _| state.compute.images.contains_key(id));
        self.memory.unknown_images.retain(|id, _| unknown(id) && world.images.contains(id));
        for id in world.images.iter().copied().filter(unknown) {
            // A runner commits its copy whenever the quorum returns.
            if state.operations.running_on(self.me).any(|it| it.may_store(id)) {
                self.memory.unknown_images.insert(id, now);
            }
            let since: Timestamp = *self.memory.unknown_images.entry(id).or_insert(now);
            let drop_at = since.plus_ms(UNKNOWN_IMAGE_MS);
            match drop_at <= now {
                true => self.drop_image(id),
                false => self.wake(drop_at),
            }
        }
    }

    /// Copies that nobody wants here any more count as held until this is told.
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

    /// Whether the data under an image's id is from an attempt that was never committed, such as a fenced runner's.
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
            // Fetched for a VM before the scheduler asked for it.
            None if self.is_used(image.id) => self.queue_report(Report::ImageHeld { image: image.id }),
            // Ours may be the only copy.
            None if image.holders().next().is_none() => {
                self.queue_report(Report::ImageHeld { image: image.id })
            }
            None => self.drop_image(image.id),
        }
    }

    fn is_used(&self, image: ImageId) -> bool {
        // The CD of a guest that is being migrated here counts, too.
        self.state.derived.image_users_on.contains_key(&(image, self.me))
            || self.state.arrivals_on(self.me).any(|(vm, _)| vm.spec.hardware.cd_drive.image() == Some(image))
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
        let pace = self.memory.pace(OpSubject::Image(image.id)).filter(|_| assigned);
        let failed = pace.and_then(|pace| Some((pace.attempts, pace.failure.as_ref()?)));
        if let Some((attempts, failure)) = failed
            && (failure.class == FailureClass::Terminal || attempts >= FETCH_TRIES)
        {
            let message = report::message(failure.message.clone());
            self.queue_report(Report::ImageFailed { image: image.id, message });
        }
    }

    /// Nodes that have it, best first: up, in our zone, and then in an order that differs from node to
    /// node and image to image, so that not all fetch from the same one.
    fn sources(&self, image: &Image) -> Vec<scp_model::NodeId> {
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

    /// Drops our copy, unless something here may stand on it. Of an instance that the state does not
    /// know, nobody knows what it stands on.
    fn drop_image(&mut self, image: ImageId) {
        let uses =
            |id| self.state.compute.vms.get(id).is_some_and(|vm| vm.spec.images().any(|it| it == image));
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
