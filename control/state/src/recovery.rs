//! Queries for backups and rebuilds: the images that a backup contains, and the data that an application waits for.

use scp_model::{
    Kind, ProjectId, ResourceId, ResourceKey, Subject,
    app::status::Release,
    image::Image,
    message::{self, Message},
};

use crate::State;

impl State {
    /// The images and archives of a project's backup. Unused packages and the files of operations are not among them.
    ///
    /// `None` selects those of the city: the root file systems that it has built, and images that have outlived their project.
    pub fn images_to_back_up(&self, project: Option<ProjectId>) -> impl Iterator<Item = &Image> {
        let used = self.archives_in_use();
        self.compute.images.values().filter(move |image| {
            image.owner().filter(|owner| self.tenancy.projects.contains_key(owner)) == project
                && image.pending.is_none()
                && self.restorer_of(Subject::Image(image.id)).is_none()
                && (!image.is_archive || used.contains(&image.id))
        })
    }

    /// The subset of [`Self::images_to_back_up`] that no server has.
    pub fn lost_images(&self, project: Option<ProjectId>) -> impl Iterator<Item = &Image> {
        self.images_to_back_up(project).filter(|image| image.is_lost())
    }

    /// Names a share, database or archive of a release that is lost or is being restored. No instance may
    /// start meanwhile, because an application that finds no data may offer its installer, or delete the
    /// records of missing files.
    pub fn awaited_data(&self, release: &Release) -> Option<Message> {
        let template = &release.template;
        let shares = template.shares().filter(|id| self.volume_awaits_data(*id));

        let databases = template
            .databases
            .values()
            .map(|database| database.database)
            .filter(|id| self.database_awaits_data(*id));
        let mut keys = shares
            .map(|id| ResourceKey { kind: Kind::Volume, id })
            .chain(databases.map(|id| ResourceKey { kind: Kind::Database, id }));
        if let Some(key) = keys.next() {
            return Some(message::app_awaits_data(key.kind.word(), self.name_of(Subject::Resource(key))?));
        }

        let archives = [release.code.unwrap_or(template.package)].into_iter().chain(release.root);
        let lost = archives.filter_map(|id| self.compute.images.get(&id)).find(|image| image.is_lost())?;
        Some(message::app_awaits_archive(&lost.name))
    }

    pub(crate) fn volume_awaits_data(&self, id: ResourceId) -> bool {
        self.storage.volumes.get(&id).is_some_and(|status| status.is_lost() || status.fill.is_some())
    }

    /// Whether a database is lost, or its restore is incomplete. A database that is created from backups
    /// counts as incomplete until its primary first serves, which gives it a generation or a full backup.
    pub fn database_awaits_data(&self, id: ResourceId) -> bool {
        let Some((spec, status)) = self.database_with_status(id) else { return false };
        let has_served = status.generation > 0 || status.backup.full_at.0 > 0;
        status.is_lost() || status.is_restoring || spec.from.is_some() && !has_served
    }
}
