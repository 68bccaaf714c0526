//! Which application a share or database belongs to, also after that application is gone.

use std::{collections::BTreeSet, sync::Arc};

use scp_model::{
    Kind, Level, ResourceId, ResourceKey,
    app::{LastApp, Template},
    resource::Resource,
};

use crate::{State, apps::AppRecord};

fn last_app(app: AppRecord<'_>) -> LastApp {
    LastApp { id: app.resource.id, name: app.resource.name.clone(), access: app.spec.site.access.clone() }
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

    /// The databases of an application in the trash that were deleted for good, and that its restore unbinds.
    pub fn lost_databases(&self, entry: &Resource) -> BTreeSet<ResourceId> {
        let app = self.app(entry.id).filter(|_| entry.spec.kind() == Kind::App && self.level >= Level::FIFTH);
        let templates = app.into_iter().flat_map(|app| app.active_templates().chain([&app.spec.template]));
        let bound =
            templates.flat_map(|template| template.databases.values()).map(|binding| binding.database);
        let is_lost = |id: &ResourceId| {
            let database = self.resources.get(&ResourceKey { kind: Kind::Database, id: *id });
            database.is_none_or(|database| database.project != entry.project)
        };
        bound.filter(is_lost).collect()
    }

    /// Records in an application's shares and databases whose data they hold. Called before a resource
    /// changes or is deleted; does nothing for other kinds.
    pub(crate) fn record_last_app(&mut self, key: ResourceKey) {
        let app = self.resources.get(&key).filter(|_| key.kind == Kind::App && self.level >= Level::FIFTH);
        let used = app.map(|app| app.spec.uses()).unwrap_or_default();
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
