//! Keeps an application's code and its data together.
//!
//! A release makes the application's data due in every target. The city can be lost before, during or after that backup, so its
//! state can be ahead of the data or behind it. Each backup of a share or database therefore lists the releases that have used it.

use std::collections::BTreeMap;

use scp_model::{
    Kind, Level, ResourceId, ResourceKey, Subject, Timestamp,
    app::Template,
    backup::target::{BackupDescription, RepositoryKey, SavedRelease},
};

use crate::State;

/// A time at which an application's data belonged to a release that the state has.
#[derive(Debug, Clone, Copy)]
pub(super) struct Pairing {
    pub at: Timestamp,
    pub release: u64,
}

/// The last moment before `at` to which both engines restore exactly.
pub(super) fn second_before(at: Timestamp) -> Timestamp {
    Timestamp(at.0.saturating_sub(1) / 1000 * 1000)
}

/// Whether a backup was made while a rollout was replacing an application's package. Its data then belongs to neither release.
pub(super) fn is_between_packages(backup: &BackupDescription, app: Subject) -> bool {
    let Subject::Resource(key) = app else { return false };
    match backup.releases.get(&key.id).map(Vec::as_slice) {
        Some([.., live, next]) => next.live_at.is_none() && next.package != live.package,
        Some(_) | None => false,
    }
}

impl State {
    /// Makes an application's settings, files and databases due in every target that has its project.
    pub(crate) fn request_restore_point(&mut self, app: ResourceId, index: u64) {
        let subject = Subject::Resource(ResourceKey { kind: Kind::App, id: app });
        let Some(project) = self.project_of(subject) else { return };
        let mut items = self.stores_of(subject);
        items.push(Subject::Project(project));

        let keys: Vec<RepositoryKey> = self.backups.of_project(project).map(|(key, _)| key.clone()).collect();
        for key in keys {
            let Some(repository) = self.backups.repositories.get_mut(&key) else { continue };
            for item in &items {
                repository.objects.entry(*item).or_default().due_from = index;
            }
        }
    }

    /// The applications that use a share or a database.
    pub(super) fn apps_using(&self, store: Subject) -> Vec<ResourceId> {
        let Subject::Resource(key) = store else { return Vec::new() };
        let Some(project) = self.project_of(store) else { return Vec::new() };
        let apps = self.resources_in(project, Kind::App).filter_map(|resource| self.app(resource.id));
        apps.filter(|app| app.spec.template.uses(key)).map(|app| app.resource.id).collect()
    }

    /// See [`BackupDescription::releases`].
    pub(super) fn releases_to_back_up(&self, item: Subject) -> BTreeMap<ResourceId, Vec<SavedRelease>> {
        if self.level < Level::FIFTH {
            return BTreeMap::new();
        }
        self.apps_using(item).into_iter().map(|app| (app, self.releases_with_data(app))).collect()
    }

    fn releases_with_data(&self, app: ResourceId) -> Vec<SavedRelease> {
        let Some(status) = self.apps.statuses.get(&app) else { return Vec::new() };
        let mut saved = Vec::new();
        for (number, release) in &status.releases {
            let was_live = release.phase.was_live();
            if was_live || (status.next == Some(*number) && status.is_migrating()) {
                saved.push(SavedRelease {
                    created_at: release.created_at,
                    live_at: was_live.then_some(release.live_at.max(release.created_at)),
                    package: release.template.package,
                });
            }
        }
        saved
    }

    /// The releases that a backup lists. One from below level 5 lists none, so those of the state stand in.
    pub(super) fn releases_in(&self, app: ResourceId, backup: &BackupDescription) -> Vec<SavedRelease> {
        backup.releases.get(&app).cloned().unwrap_or_else(|| self.releases_with_data(app))
    }

    /// The number of a backup's release, or else of the newest one with its package.
    fn kept_release(&self, app: ResourceId, saved: &SavedRelease) -> Option<u64> {
        let releases = self.apps.statuses.get(&app)?.releases.iter();
        releases
            .filter(|(_, release)| release.template.package == saved.package && release.code.is_some())
            .max_by_key(|(_, release)| (release.created_at == saved.created_at, release.phase.was_live()))
            .map(|(number, _)| *number)
    }

    /// Whether no release that could have been live after this one has been dropped.
    fn has_history_since(&self, app: ResourceId, number: u64) -> bool {
        let Some(status) = self.apps.statuses.get(&app) else { return false };
        (number..status.live.unwrap_or(0)).all(|later| status.releases.contains_key(&later))
    }

    /// The last time up to `at` when no new package was being rolled out, and the live release is one that the state has.
    pub(super) fn pairing(
        &self,
        app: ResourceId,
        backup: &BackupDescription,
        mut at: Timestamp,
    ) -> Option<Pairing> {
        let mut releases = self.releases_in(app, backup);
        while let Some(saved) = releases.pop() {
            if saved.created_at > at {
                continue;
            }

            if saved.live_at.is_some_and(|live_at| live_at <= at)
                && let Some(release) = self.kept_release(app, &saved)
            {
                let is_certain = backup.releases.contains_key(&app) || self.has_history_since(app, release);
                return is_certain.then_some(Pairing { at, release });
            }

            if releases.last().is_none_or(|former| former.package != saved.package) {
                at = second_before(saved.created_at);
            }
        }
        None
    }

    /// The last time up to which an application has kept the package that it had at `since`; `None` if it has got no other.
    pub(super) fn package_kept_until(
        &self,
        app: ResourceId,
        backup: &BackupDescription,
        since: Timestamp,
    ) -> Option<Timestamp> {
        let (earlier, later): (Vec<SavedRelease>, Vec<SavedRelease>) = self
            .releases_in(app, backup)
            .into_iter()
            .partition(|saved| saved.live_at.is_some_and(|at| at <= since));
        let package = earlier.last().map(|saved| saved.package);
        let listed =
            later.iter().filter(|saved| Some(saved.package) != package).map(|saved| saved.created_at);

        // A release that the state has seen fail, if only by the rebuild, may have changed the tables too.
        let known = self.apps.statuses.get(&app)?.releases.values();
        let known =
            known.filter(|release| release.created_at > since && Some(release.template.package) != package);
        listed.chain(known.map(|release| release.created_at)).min().map(second_before)
    }

    /// The template that has the code and the variables of a kept release; `None` if the live one has them. As in a rollback, the
    /// application keeps its size, shares and databases.
    pub fn template_for_return(&self, app: ResourceId, number: u64) -> Option<Template> {
        let app = self.app(app)?;
        let Template { package, program, env, origin, commit, .. } =
            app.status.releases.get(&number)?.template.clone();
        let live = app.status.live.and_then(|live| app.status.releases.get(&live));
        let current = live.map_or(&app.spec.template, |release| &release.template);

        let template = Template { package, program, env, origin, commit, ..current.clone() };
        (live.is_none() || template != *current).then_some(template)
    }
}
