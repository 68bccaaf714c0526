//! Which application a share or database belongs to, also after that application is gone, and in copies of the data.

use std::{collections::BTreeSet, sync::Arc};

use scp_model::{
    ImageId, Kind, Level, ProjectId, ResourceId, ResourceKey, Subject,
    app::{LastApp, Template},
    resource::{Resource, Spec},
};

use crate::{State, apps::AppRecord};

fn last_app(app: AppRecord<'_>) -> LastApp {
    LastApp { id: app.resource.id, name: app.resource.name.clone(), access: app.spec.site.access.clone() }
}

fn volume(id: ResourceId) -> Subject {
    Subject::Resource(ResourceKey { kind: Kind::Volume, id })
}

impl State {
    /// The application that uses a share or database, or else the one that used it last. Of several, a
    /// staff-only one is chosen.
    pub fn last_app_of(&self, data: &Resource) -> Option<LastApp> {
        let is_public = |app: &AppRecord<'_>| app.spec.site.access.is_public();
        let users = self.users_of(data.key()).filter(|user| user.spec.kind() == Kind::App);
        let user = users.filter_map(|user| self.app(user.id)).min_by_key(is_public);

        // Nothing is recorded below format level 5, but releases and the trash may still name the data.
        let earlier_user = || {
            let uses_data = |template: &Template| template.uses(data.key());
            let apps = self.resources_and_trash_of(Kind::App).filter(|app| app.project == data.project);
            apps.filter_map(|app| self.app(app.id))
                .filter(|app| app.status.releases.values().any(|release| uses_data(&release.template)))
                .min_by_key(is_public)
        };
        user.map(last_app)
            .or_else(|| data.last_app.as_deref().cloned())
            .or_else(|| earlier_user().map(last_app))
    }

    /// Like [`Self::last_app_of`], for a share, a database or an image. It is `None` for other objects, and if the object is gone.
    pub fn last_app_in(&self, data: Subject) -> Option<LastApp> {
        match data {
            Subject::Resource(key) if matches!(key.kind, Kind::Volume | Kind::Database) => {
                self.last_app_of(self.resources.get(&key)?)
            }
            Subject::Image(id) => {
                // The original counts too, because its application may have become staff-only after the copy.
                let image = self.compute.images.get(&id)?;
                let original = image.source.and_then(|source| self.last_app_in(volume(source.volume)));
                LastApp::strictest(original.into_iter().chain(image.last_app.as_deref().cloned()))
            }
            _ => None,
        }
    }

    /// The record for a copy of `original` in a project. Another project gets the rule, but not the application's name.
    pub fn last_app_of_copy(&self, original: Subject, project: Option<ProjectId>) -> Option<LastApp> {
        let last_app = self.last_app_in(original)?;
        if self.project_of(original) == project {
            return Some(last_app);
        }

        let name = self.name_of(original).unwrap_or(&last_app.name).clone();
        Some(LastApp { id: ResourceId::default(), name, access: last_app.access })
    }

    /// The staff-only applications whose data an application gets by a change of its template. Data that replaces other
    /// data of the same application does not count, so a restored copy can take the place of its original.
    pub fn staff_only_sources(&self, before: &Template, after: &Template) -> Vec<LastApp> {
        let [before, after] = [before, after].map(Template::data);
        let source = |key: &ResourceKey| Some((key.kind, self.last_app_in(Subject::Resource(*key))?));
        let replaced: Vec<(Kind, ResourceId)> =
            before.difference(&after).filter_map(source).map(|(kind, app)| (kind, app.id)).collect();

        let added = after.difference(&before).filter_map(source);
        added
            .filter(|(kind, app)| !app.access.is_public() && !replaced.contains(&(*kind, app.id)))
            .map(|(_, app)| app)
            .collect()
    }

    /// The shares or databases of an application in the trash that were deleted for good.
    pub fn lost_data(&self, entry: &Resource, kind: Kind) -> BTreeSet<ResourceId> {
        if entry.spec.kind() != Kind::App || self.level < Level::FIFTH {
            return BTreeSet::new();
        }

        let templates =
            self.app(entry.id).into_iter().flat_map(|app| app.active_templates().chain([&app.spec.template]));
        let is_lost = |key: &ResourceKey| {
            key.kind == kind && self.resources.get(key).is_none_or(|data| data.project != entry.project)
        };
        templates.flat_map(Template::data).filter(is_lost).map(|key| key.id).collect()
    }

    /// The record for a new database or volume that starts from another database or from an image.
    pub(crate) fn last_app_of_origin(&self, spec: &Spec, project: Option<ProjectId>) -> Option<LastApp> {
        let original = match spec {
            Spec::Database(database) => {
                Subject::Resource(ResourceKey { kind: Kind::Database, id: database.from.as_ref()?.of })
            }
            Spec::Volume(copy) => Subject::Image(copy.image?),
            _ => return None,
        };
        if self.level < Level::FIFTH { None } else { self.last_app_of_copy(original, project) }
    }

    /// Records in a copy of a volume whose data it holds.
    pub(crate) fn inherit_last_app(&mut self, image: ImageId, original: ResourceId) {
        let image = Subject::Image(image);
        if let Some(last_app) = self.last_app_of_copy(volume(original), self.project_of(image)) {
            self.set_last_app(image, last_app);
        }
    }

    pub(crate) fn set_last_app(&mut self, data: Subject, last_app: LastApp) {
        if self.level < Level::FIFTH {
            return;
        }

        let last_app = Some(Box::new(last_app));
        if let Subject::Resource(key) = data
            && let Some(resource) = self.resources.get_mut(&key)
        {
            Arc::make_mut(resource).last_app = last_app;
        } else if let Subject::Image(id) = data
            && let Some(image) = self.compute.images.get_mut(&id)
        {
            image.last_app = last_app;
        }
    }

    /// Records in an application's shares and databases whose data they hold. Called before a resource
    /// changes or is deleted; does nothing for other kinds.
    pub(crate) fn record_last_app(&mut self, key: ResourceKey) {
        if key.kind != Kind::App || self.level < Level::FIFTH {
            return;
        }
        let Some(app) = self.resources.get(&key) else { return };

        let used = app.spec.uses();
        for key in used.into_iter().filter(|key| matches!(key.kind, Kind::Volume | Kind::Database)) {
            let Some(data) = self.resources.get(&key) else { continue };
            let last_app = self.last_app_of(data).map(Box::new);
            if last_app != data.last_app {
                let data = Resource { last_app, ..Resource::clone(data) };
                self.resources.insert(key, Arc::new(data));
            }
        }
    }
}
