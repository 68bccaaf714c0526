//! Archives: packages, results of builds and runtimes, which are stored and replicated as images are.

use scp_model::{
    Actor, ImageId, Level, ProjectId, Rejection, Subject, Timestamp, UserId,
    command::{CreateArchive, DeleteArchive},
    compliance::holding::Holding,
    image::{IMAGE_BYTES_MAX, Image, ReplicaStatus},
};

use crate::{
    State,
    apply::{
        Change, Effect, Verdict,
        check::{invalid, room_for, stale, unfit},
    },
    derived, feasibility,
    limits::{ARCHIVE_BYTES_MAX, ARCHIVES_UNUSED_MAX, BUNDLE_BYTES_MAX, IMAGES_MAX},
};

impl Effect for CreateArchive {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let state = &*change.state;
        if !state.compute.images.contains_key(&self.id) {
            let unused = unused_archives_of(state, self.project).count();
            room_for("unused packages", unused, ARCHIVES_UNUSED_MAX)?;
        }

        change.create_archive(self)
    }
}

impl Effect for DeleteArchive {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let is_planned = matches!(change.actor, Actor::Leader(_));
        if is_planned || change.state.level < Level::FIFTH {
            return change.delete_unused_archive(self.id);
        }

        change.whole(|change| {
            for (app, number) in change.state.releases_using(self.id).collect::<Vec<_>>() {
                let status = change.app_status(app);
                if !status.needs_release(number) {
                    status.releases.remove(&number);
                }
            }
            change.delete_unused_archive(self.id)
        })
    }
}

pub(in crate::apply) fn record(create: &CreateArchive, created_at: Timestamp) -> Image {
    let CreateArchive { id, project, name, visibility, content, held_by } = create.clone();
    Image {
        id,
        name,
        project,
        visibility,
        content,
        replicas: [(held_by, ReplicaStatus::Held)].into(),
        created_at,
        snapshot: None,
        is_deleted: true,
        is_archive: true,
        uploaded_by: None,
        last_app: None,
        pending: None,
        source: None,
        checksums: None,
        settings: Default::default(),
    }
}

fn unused_archives_of(state: &State, project: ProjectId) -> impl Iterator<Item = ImageId> {
    let used = state.archives_in_use();
    let archives =
        state.compute.images.values().filter(move |image| image.is_archive && image.project == project);
    archives.map(|image| image.id).filter(move |id| !used.contains(id))
}

fn user_of(actor: Actor) -> Option<UserId> {
    if let Actor::User(user, _) = actor.without_address() { Some(user) } else { None }
}

impl Change<'_> {
    pub(in crate::apply) fn delete_unused_archive(&mut self, id: ImageId) -> Verdict {
        let is_archive = self.state.compute.images.get(&id).is_some_and(|image| image.is_archive);
        if !is_archive || self.state.archives_in_use().contains(&id) {
            return Err(stale("it is gone, or in use"));
        }
        self.forget_image(id);
        Ok(())
    }

    /// Deletes an archive, unless it is another user's or a release uses it.
    pub(in crate::apply) fn delete_upload_of(&mut self, actor: Actor, id: ImageId) {
        if self.state.compute.images.get(&id).is_some_and(|image| image.uploaded_by == user_of(actor)) {
            let _ = self.delete_unused_archive(id);
        }
    }

    /// Whether the archive's size is within its limit. From format level 4 on, a user's archive may be a database dump,
    /// so the limit for images applies; the API enforces the lower limit for application packages.
    fn has_valid_size(&self, archive: &CreateArchive) -> bool {
        let limit = if self.state.level < Level::FOURTH {
            ARCHIVE_BYTES_MAX
        } else if matches!(self.actor, Actor::Node(_)) {
            BUNDLE_BYTES_MAX
        } else {
            IMAGE_BYTES_MAX
        };
        (1..=limit).contains(&archive.content.size_bytes)
    }

    pub(in crate::apply) fn create_archive(&mut self, asked: &CreateArchive) -> Verdict {
        if !self.state.compute.images.contains_key(&asked.id) && self.has_valid_size(asked) {
            self.state.known_project(asked.project)?;
            self.state.may_store(asked.project, asked.content.size_bytes)?;
        }
        self.store_archive(asked)
    }

    /// Stores an archive for any owner, including the city.
    pub(super) fn store_archive(&mut self, asked: &CreateArchive) -> Verdict {
        let CreateArchive { id, project, name, visibility, content, held_by } = asked.clone();
        if let Some(existing) = self.state.compute.images.get(&id) {
            let is_same = existing.is_archive && existing.project == project && existing.content == content;
            return if is_same { Ok(()) } else { Err(Rejection::IdTaken { subject: Subject::Image(id) }) };
        }
        if !self.has_valid_size(asked) {
            return Err(invalid("package", format!("has 1 to {ARCHIVE_BYTES_MAX} bytes, compressed")));
        }

        let node = self.state.known_node(held_by)?;
        if let Some(obstacle) = feasibility::ban_of_new_image(self.state, project, visibility, node) {
            return Err(unfit(format!("the package of {name}"), node, obstacle));
        }

        room_for("images", self.state.compute.images.len(), IMAGES_MAX)?;
        let uploaded_by = if self.state.level >= Level::FOURTH { user_of(self.actor) } else { None };
        let archive = Image { uploaded_by, ..record(asked, self.now()) };
        self.state.compute.images.insert(id, archive);
        self.state.begin_holding(Holding::Image(id), held_by);
        derived::settle_copy(self.state, id, held_by);
        Ok(())
    }

    /// Deletes a project's archives. A former runtime's archive that other projects' releases still use stays
    /// until those are gone.
    pub(in crate::apply) fn drop_archives_of(&mut self, project: ProjectId) {
        let unused: Vec<ImageId> = unused_archives_of(self.state, project).collect();
        for id in unused {
            self.forget_image(id);
        }
    }
}
