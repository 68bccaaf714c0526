//! Images.

use scp_model::{
    EventKind, ImageId, NodeId, Rejection, Subject,
    command::{CreateImage, DeleteImage},
    flavor::RESOURCES_MAX,
    holding::Holding,
    image::{Firmware, IMAGE_BYTES_MAX, Image, ImageContent, ReplicaStatus},
    rejection::QuotaResource,
};

use super::{
    Change, Effect, Verdict,
    check::{QuotaRow, counted, invalid, room_for, unfit},
};
use crate::{NameScope, derived, feasibility, limits::IMAGES_MAX};

impl Effect for CreateImage {
    /// The node that proposes it has the bytes, whole and checked.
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
        let same = !image.is_deleted
            && image.project == create.project
            && image.name == create.name
            && image.visibility == create.visibility
            && image.content == create.content;
        return if same { Ok(()) } else { Err(Rejection::IdTaken { subject }) };
    }
    sizes_are_possible(&create.content)?;
    let node = change.state.known_node(create.held_by)?;
    let limit = change.state.known_project(create.project)?.quota.images;
    if let Some(obstacle) =
        feasibility::ban_of_new_image(change.state, create.project, create.visibility, node)
    {
        return Err(unfit(format!("image {}", create.name), node, obstacle));
    }
    let scope = NameScope::Images(create.project);
    change.state.name_is_free(scope, &create.name, "image")?;
    room_for("images", change.state.compute.images.len(), IMAGES_MAX)?;
    let used = change.state.usage_of(create.project).images;
    QuotaRow { resource: QuotaResource::Images, limit, used, asked: 1 }.check()?;

    let image = Image {
        id: create.id,
        name: create.name.clone(),
        project: create.project,
        visibility: create.visibility,
        content: create.content.clone(),
        replicas: [(create.held_by, ReplicaStatus::Held)].into(),
        created_at: change.now(),
        snapshot: None,
        is_deleted: false,
        is_archive: false,
    };
    change.state.derived.names.insert((scope, create.name.clone()), subject);
    change.state.derived.usage.get_mut(&create.project).expect("a project has its usage").images += 1;
    change.state.compute.images.insert(create.id, image);
    change.state.begin_holding(Holding::Image(create.id), create.held_by);
    derived::settle_copy(change.state, create.id, create.held_by);
    let kind = EventKind::ImageCreated { name: create.name.clone() };
    change.event(subject, Some(create.project), kind);
    Ok(())
}

fn sizes_are_possible(content: &ImageContent) -> Verdict {
    if !(1..=IMAGE_BYTES_MAX).contains(&content.size_bytes) {
        let why = format!("{} is not within 1 to {IMAGE_BYTES_MAX}", content.size_bytes);
        return Err(invalid("content.size_bytes", why));
    }
    let limit = RESOURCES_MAX.disk_mib << 20;
    if !(1..=limit).contains(&content.virtual_size_bytes) {
        let why = format!("{} is not within 1 to {limit}", content.virtual_size_bytes);
        return Err(invalid("content.virtual_size_bytes", why));
    }
    Ok(())
}

impl Effect for DeleteImage {
    /// Its copies are no longer wanted anywhere; each node drops its own.
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let subject = Subject::Image(self.id);
        let Some(image) = change.state.compute.images.get(&self.id).filter(|image| !image.is_deleted) else {
            return Err(Rejection::NotFound { subject });
        };
        if let Some(users) = change.state.derived.image_users.get(&self.id) {
            return Err(Rejection::InUse { subject, by: counted(*users, "VM") });
        }
        if let Some(volume) = change.state.volumes_from(self.id).find(|volume| !volume.is_trashed()) {
            return Err(Rejection::InUse { subject, by: format!("volume {}", volume.name) });
        }
        let (project, name) = (image.project, image.name.clone());
        change.state.derived.names.remove(&(NameScope::Images(project), name));
        change.state.derived.usage.get_mut(&project).expect("a project has its usage").images -= 1;
        change.state.compute.images.get_mut(&self.id).expect("the image was found above").is_deleted = true;
        change.state.tenancy.labels.remove(&subject);
        change.release_image(self.id);
        change.event(subject, Some(project), EventKind::ImageDeleted);
        Ok(())
    }
}

impl Change<'_> {
    /// Removes a deleted image unless something still needs it: the trash, or what was restored from there.
    pub(super) fn release_image(&mut self, id: ImageId) {
        let image = self.state.compute.images.get(&id);
        if image.is_some_and(|image| image.is_deleted && !self.state.is_image_used(id)) {
            self.forget_image(id);
        }
    }

    /// Its copies are no longer wanted anywhere.
    pub(super) fn forget_image(&mut self, id: ImageId) {
        let Some(image) = self.state.compute.images.remove(&id) else { return };
        let copies: Vec<NodeId> = image.replicas.keys().copied().collect();
        self.state.residency.data_classes.remove(&Subject::Image(id));
        self.state.compute.origins.remove(&id);
        self.state.compute.uefi_images.remove(&id);
        copies.into_iter().for_each(|node| derived::settle_copy(self.state, id, node));
    }
}
