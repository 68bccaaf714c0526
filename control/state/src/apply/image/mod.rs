//! Applies the commands for images.

pub(super) mod archive;
mod assign;
mod change;
mod root;

use scp_model::{
    EventKind, ImageId, Name, NodeId, ProjectId, Rejection, Subject,
    command::{CreateImage, DeleteImage, RetireImage},
    compliance::holding::Holding,
    image::{Firmware, IMAGE_BYTES_MAX, Image, ImageContent, Pending, ReplicaStatus, Visibility},
    rejection::QuotaResource,
    resource::{Of, Resource},
    texts,
    vm::flavor::RESOURCES_MAX,
    volume::{Flattening, Volume},
};

use super::{
    Change, Effect, Verdict,
    check::{QuotaRow, counted_vms, invalid, room_for, unfit},
};
use crate::{NameScope, State, derived, feasibility, limits::IMAGES_MAX};

impl Effect for CreateImage {
    /// Creates the image. The proposing node already has its complete, verified data.
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        insert(self, change)?;
        if let Some(origin) = &self.origin {
            change.state.compute.origins.insert(self.id, origin.clone());
        }
        if self.firmware == Firmware::Uefi {
            change.state.compute.uefi_images.insert(self.id);
        }

        Ok(())
    }
}

fn insert(create: &CreateImage, change: &mut Change<'_>) -> Verdict {
    let subject = Subject::Image(create.id);
    if let Some(image) = change.state.compute.images.get(&create.id) {
        let is_same = !image.is_deleted
            && image.project == create.project
            && image.name == create.name
            && image.visibility == create.visibility
            && image.content == create.content;
        return if is_same { Ok(()) } else { Err(Rejection::IdTaken { subject }) };
    }

    sizes_are_possible(&create.content)?;
    let node = change.state.known_node(create.held_by)?;
    change.state.known_project(create.project)?;
    if let Some(obstacle) =
        feasibility::ban_of_new_image(change.state, create.project, create.visibility, node)
    {
        return Err(unfit(texts::named_image(&create.name), node, obstacle));
    }

    if let Some(class) = create.origin.as_ref().and_then(|origin| origin.class) {
        change.state.accepts_class(create.project, class, node)?;
    }
    change.state.may_store(create.project, create.content.size_bytes)?;
    change.add_image(create.id, create.project, &create.name, create.visibility)?;
    change.store_image(create.id, &create.content, create.held_by);
    Ok(())
}

impl Change<'_> {
    /// Adds the record of an image, without data.
    pub(super) fn add_image(
        &mut self,
        id: ImageId,
        project: ProjectId,
        name: &Name,
        visibility: Visibility,
    ) -> Verdict {
        let limit = self.state.known_project(project)?.quota.images;
        let subject = Subject::Image(id);
        let scope = NameScope::Images(project);
        self.state.name_is_free(scope, name, "image")?;
        room_for("images", self.state.compute.images.len(), IMAGES_MAX)?;
        let used = self.state.usage_of(project).images;
        QuotaRow { resource: QuotaResource::Images, limit, used, asked: 1 }.check()?;

        let image = Image {
            id,
            name: name.clone(),
            project,
            visibility,
            content: ImageContent::NONE,
            replicas: Default::default(),
            created_at: self.now(),
            snapshot: None,
            is_deleted: false,
            is_archive: false,
            uploaded_by: None,
            last_app: None,
            pending: Some(Pending::Queued),
            source: None,
            checksums: None,
            settings: Default::default(),
        };
        self.state.derived.names.insert((scope, name.clone()), subject);
        self.state.derived.usage.get_mut(&project).expect("a project has its usage").images += 1;
        self.state.compute.images.insert(id, image);
        self.event(subject, Some(project), EventKind::ImageCreated { name: name.clone() });
        Ok(())
    }

    /// Records the data of an image, and its first replica.
    pub(super) fn store_image(&mut self, id: ImageId, content: &ImageContent, node: NodeId) {
        let image = self.state.compute.images.get_mut(&id).expect("an image that gets data is known");
        image.content = content.clone();
        image.pending = None;
        image.replicas.insert(node, ReplicaStatus::Held);
        self.state.begin_holding(Holding::Image(id), node);
        derived::settle_copy(self.state, id, node);
    }
}

pub(super) fn sizes_are_possible(content: &ImageContent) -> Verdict {
    if !(1..=IMAGE_BYTES_MAX).contains(&content.size_bytes) {
        let why = texts::not_within(&content.size_bytes, &IMAGE_BYTES_MAX);
        return Err(invalid("content.size_bytes", why));
    }

    let limit = RESOURCES_MAX.disk_mib << 20;
    if !(1..=limit).contains(&content.virtual_size_bytes) {
        let why = texts::not_within(&content.virtual_size_bytes, &limit);
        return Err(invalid("content.virtual_size_bytes", why));
    }

    Ok(())
}

impl Effect for DeleteImage {
    /// Deletes the image, unless a VM or a volume uses it. Each node then drops its own replica.
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let subject = Subject::Image(self.id);
        change.state.known_image(self.id)?;
        if let Some(users) = change.state.derived.image_users.get(&self.id) {
            return Err(Rejection::InUse { subject, by: counted_vms(*users).into() });
        }

        // A volume that is being flattened (copying the image's data into its replicas) does not block the
        // deletion. The image's data is retained until the copy is complete.
        let keeps_reading = |volume: &Volume| volume.flattening == Flattening::Off;
        let is_obstacle = |resource: &&Resource| {
            !resource.is_trashed()
                && change.state.restored_mib(resource.id).is_none()
                && Volume::of(&resource.spec).is_none_or(keeps_reading)
        };

        if let Some(volume) = change.state.volumes_from(self.id).find(is_obstacle) {
            return Err(Rejection::InUse { subject, by: texts::named_volume(&volume.name).into() });
        }

        RetireImage { id: self.id }.apply(change)
    }
}

impl Effect for RetireImage {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let subject = Subject::Image(self.id);
        let image = change.state.known_image(self.id)?;
        if image.settings.is_protected {
            return Err(Rejection::Protected { subject });
        }

        let project = image.project;
        let name = image.name.clone();
        let source = image.source;
        change.state.derived.names.remove(&(NameScope::Images(project), name));
        change.state.derived.usage.get_mut(&project).expect("a project has its usage").images -= 1;
        change.state.compute.images.get_mut(&self.id).expect("the image was found above").is_deleted = true;
        change.state.tenancy.labels.remove(&subject);
        change.state.tenancy.annotations.remove(&subject);

        change.release_image(self.id);
        change.settle_source(source);
        change.event(subject, Some(project), EventKind::ImageDeleted);
        Ok(())
    }
}

impl State {
    pub(super) fn known_image(&self, id: ImageId) -> Result<&Image, Rejection> {
        let image = self.compute.images.get(&id).filter(|image| !image.is_deleted);
        image.ok_or(Rejection::NotFound { subject: Subject::Image(id) })
    }

    /// An image from which the project may create a VM or a volume.
    pub fn usable_image(&self, id: ImageId, project: ProjectId) -> Result<&Image, Rejection> {
        let image = self.compute.images.get(&id).filter(|image| image.is_open_to(project));
        let image = image.ok_or(Rejection::NotFound { subject: Subject::Image(id) })?;
        let name = &image.name;
        self.is_no_lost_snapshot(image)?;

        if image.pending.is_some() && !image.is_in_replicas() {
            return Err(invalid("image", format!("{name} has no data; see: scpctl image show {id}")));
        }
        if image.settings.is_deactivated {
            return Err(invalid("image", format!("{name} is deactivated; see: scpctl image show {id}")));
        }

        Ok(image)
    }
}

impl Change<'_> {
    /// Removes a deleted image unless an object in the trash, or one restored from it, still needs the image.
    pub(super) fn release_image(&mut self, id: ImageId) {
        let image = self.state.compute.images.get(&id);
        if image.is_some_and(|image| image.is_deleted && !self.state.is_image_used(id)) {
            self.forget_image(id);
        }
    }

    /// Forgets the image, so that none of its replicas is wanted any more.
    pub(super) fn forget_image(&mut self, id: ImageId) {
        let Some(image) = self.state.compute.images.remove(&id) else { return };
        let holders: Vec<NodeId> = image.replicas.keys().copied().collect();
        self.state.residency.data_classes.remove(&Subject::Image(id));
        self.state.compute.origins.remove(&id);
        self.state.compute.uefi_images.remove(&id);
        for node in holders {
            derived::settle_copy(self.state, id, node);
        }
        self.settle_source(image.source);
    }
}
