//! Images that are registered before their data arrives, and the settings of images.

use scp_model::{
    EventKind, ImageId, Rejection, Subject,
    command::{ChangeImage, FillImage, ImageChange, RegisterImage},
    compliance::holding::Holding,
    image::{Firmware, Image, Pending},
    texts,
    vm::flavor::RESOURCES_MAX,
};

use super::sizes_are_possible;
use crate::{
    State,
    apply::{
        Change, Effect, Verdict,
        check::{at_most, bytes_within, invalid, stale, unfit},
    },
    feasibility,
    limits::MESSAGE_BYTES_MAX,
};

/// Maximum number of projects with which one image is shared. For more, make the image public.
const MEMBERS_MAX: usize = 128;
/// Length of a SHA-512 digest in hex.
const CHECKSUM_BYTES_MAX: usize = 128;

impl Effect for RegisterImage {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        if change.state.compute.images.contains_key(&self.id) {
            return Err(Rejection::IdTaken { subject: Subject::Image(self.id) });
        }
        // A snapshot is empty at first, and needs room to grow. One that expires holds what a revert replaces.
        let expires = self.changes.iter().any(|change| matches!(change, ImageChange::ExpiresAt(_)));
        if self.pending == Pending::InReplicas && !expires {
            change.state.may_store(self.project, 1)?;
        }

        let progress = ImageChange::Progress { from: Pending::Queued, to: self.pending.clone() };
        change.whole(|change| {
            change.add_image(self.id, self.project, &self.name, self.visibility)?;
            self.changes.iter().chain([&progress]).try_for_each(|each| apply(change.state, self.id, each))
        })
    }
}

impl Effect for FillImage {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        // Also find a snapshot that was deleted, because a new volume may still wait for its data.
        let snapshot = change.state.compute.images.get(&self.id).filter(|image| image.is_in_replicas());
        let image = match snapshot {
            Some(snapshot) => snapshot,
            None => change.state.known_image(self.id)?,
        };
        is_still(image, &self.basis)?;
        sizes_are_possible(&self.content)?;

        let mut checksums = self.checksums.iter().flat_map(|checksums| [&checksums.md5, &checksums.sha512]);
        checksums.try_for_each(|checksums| bytes_within("checksums", checksums.len(), CHECKSUM_BYTES_MAX))?;

        let node = change.state.known_node(self.held_by)?;
        if let Some(obstacle) = feasibility::ban(change.state, Holding::Image(self.id), node) {
            return Err(unfit(texts::named_image(&image.name), node, obstacle));
        }

        let project = image.project;
        let source = image.source;

        // A snapshot's data was the project's already, and a volume may be waiting for its file.
        if !image.is_in_replicas() {
            change.state.may_store(project, self.content.size_bytes)?;
        }
        change.store_image(self.id, &self.content, self.held_by);
        image_mut(change.state, self.id).checksums.clone_from(&self.checksums);

        if self.firmware == Firmware::Uefi {
            change.state.compute.uefi_images.insert(self.id);
        }

        change.event(
            Subject::Image(self.id),
            Some(project),
            EventKind::ImageReplicated { node: self.held_by },
        );
        change.settle_source(source);
        Ok(())
    }
}

impl Effect for ChangeImage {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let before = change.state.known_image(self.id)?.clone();
        change.whole(|change| self.changes.iter().try_for_each(|each| apply(change.state, self.id, each)))?;
        if change.state.compute.images.get(&self.id) != Some(&before) {
            change.event(Subject::Image(self.id), Some(before.project), EventKind::ImageChanged);
        }
        change.settle_source(before.source);
        Ok(())
    }
}

fn image_mut(state: &mut State, id: ImageId) -> &mut Image {
    state.compute.images.get_mut(&id).expect("an image that changes is known")
}

fn is_still(image: &Image, basis: &Pending) -> Verdict {
    if image.pending.as_ref() == Some(basis) {
        Ok(())
    } else {
        Err(stale(format!("image {} has its data, or gets it from another request", image.name)))
    }
}

fn within(field: &str, value: u64, limit: u64) -> Result<u64, Rejection> {
    if value > limit { Err(invalid(field, texts::at_most(&limit))) } else { Ok(value) }
}

/// Applies one change to an image. After a rejection the caller must roll the state back.
fn apply(state: &mut State, id: ImageId, change: &ImageChange) -> Verdict {
    if let ImageChange::Member(project, Some(_)) = change {
        state.known_project(*project)?;
    }

    let image = image_mut(state, id);
    let settings = &mut image.settings;
    match change {
        ImageChange::Visibility(visibility) if *visibility == image.visibility => {}
        ImageChange::Visibility(visibility) => {
            image.visibility = *visibility;
            state.can_copy_snapshot(state.known_image(id)?)?;
            return replicas_may_stay(state, id);
        }
        ImageChange::Protected(is_protected) => settings.is_protected = *is_protected,
        ImageChange::Deactivated(is_deactivated) => settings.is_deactivated = *is_deactivated,
        ImageChange::MinDiskMib(mib) => {
            settings.min_disk_mib = within("min_disk_mib", *mib, RESOURCES_MAX.disk_mib)?;
        }
        ImageChange::MinMemoryMib(mib) => {
            settings.min_memory_mib = within("min_memory_mib", *mib, RESOURCES_MAX.memory_mib)?;
        }
        ImageChange::Member(project, None) => drop(settings.members.remove(project)),
        ImageChange::Member(project, Some(membership)) => {
            settings.members.insert(*project, *membership);
            at_most("projects that share one image", settings.members.len(), MEMBERS_MAX)?;
        }
        ImageChange::ExpiresAt(at) => settings.expires_at = Some(*at),
        ImageChange::Source(source) => image.source = Some(*source),
        ImageChange::Snapshot { volume, id: snapshot } => {
            return state.claim_snapshot(id, *volume, *snapshot);
        }
        ImageChange::Standalone => return state.make_standalone(id),
        ImageChange::Uefi => _ = state.compute.uefi_images.insert(id),
        ImageChange::ClassOf(volume) => {
            state.inherit_class(id, *volume);
            return replicas_may_stay(state, id);
        }
        ImageChange::Progress { from, to } => {
            is_still(image, from)?;
            if let Pending::Failed { why } = to {
                bytes_within("why", why.len(), MESSAGE_BYTES_MAX)?;
            }
            image.pending = Some(to.clone());
        }
    }

    Ok(())
}

/// Checks that the image's replicas may stay on their nodes. A private image has its project's data class,
/// which may be forbidden where a public image is allowed.
fn replicas_may_stay(state: &State, id: ImageId) -> Verdict {
    let image = state.known_image(id)?;
    let mut nodes = image.replicas.keys().filter_map(|node| state.nodes.get(node));
    match nodes.find_map(|node| Some((node, feasibility::ban(state, Holding::Image(id), node)?))) {
        Some((node, obstacle)) => Err(unfit(texts::named_image(&image.name), node, obstacle)),
        None => Ok(()),
    }
}
