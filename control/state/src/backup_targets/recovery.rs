//! Decides which backup each lost object returns to.
//!
//! # Guarantees
//! - No backup is chosen from a catalog that may lack a newer one, unless the administrator has named a time.
//! - The shares and databases of an application with files return to one instant, unless the administrator chooses the
//!   databases' latest state. That state ends before the application's next package.
//! - Data is restored together with [its release](super::releases), and to a time whose release the state has.
//! - The target that the city was rebuilt from has priority for the lost city's backups. Otherwise the newest backup wins.

use std::{collections::BTreeMap, sync::Arc};

use scp_model::{
    Kind, ProjectId, ResourceId, ResourceKey, Subject, Timestamp,
    backup::target::{
        AttemptFailure, CatalogEntry, RecoveryChoice, RepositoryKey, RepositoryTask, SavedKind,
    },
    database::Database,
    operation::{Operation, OperationKind},
};

use super::{BackupHistory, RestorePoint};
use crate::State;

/// Number of attempts to list a repository's snapshots before the recovery gives up on it. A single failure
/// may be a short outage.
const LISTINGS_MAX: u32 = 2;

/// An image, volume or database whose data is lost.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LostObject {
    pub subject: Subject,
    pub source: RecoverySource,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RecoverySource {
    /// The backup to restore from. For an image, it is the backup of the image's owner at which the search for the image starts.
    Backup(ChosenBackup),
    /// The object had never been written.
    Empty(ResourceKey),
    /// No backup can be chosen until this repository's snapshots have been listed.
    Unlisted(RepositoryKey),
    Missing,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChosenBackup {
    pub repository: RepositoryKey,
    pub entry: CatalogEntry,
    pub at: Timestamp,
    /// The application whose files determine the point in time to restore to.
    pub app: Option<Subject>,
    /// The time of the object's newest restore point in any target, if that is later than the chosen backup.
    pub later: Option<Timestamp>,
    /// The instant of a newer backup that is damaged, or has disappeared from the target.
    pub vanished: Option<Timestamp>,
    /// The instant of the application's files, if this database is restored to a later one.
    pub files_at: Option<Timestamp>,
    /// The release that each application had with this data; `None` if the state does not have that release.
    pub releases: BTreeMap<ResourceId, Option<u64>>,
}

/// The stages of a recovery, in the order in which they run.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum RecoveryStage {
    Archives,
    Databases,
    Shares,
    Images,
    OtherVolumes,
}

impl ChosenBackup {
    /// Chooses one of a restore point's entries.
    fn new(point: &RestorePoint<'_>, entry: &CatalogEntry, app: Option<Subject>) -> Self {
        Self {
            repository: point.repository.clone(),
            entry: entry.clone(),
            at: if entry.backup.chain.is_some() { point.at } else { entry.backup.at },
            app,
            later: None,
            vanished: None,
            files_at: None,
            releases: BTreeMap::new(),
        }
    }
}

/// The repositories of one project, or of the city.
struct Sources<'a> {
    state: &'a State,
    choice: &'a RecoveryChoice,
    keys: Vec<RepositoryKey>,
    histories: Vec<BackupHistory<'a>>,
}

impl<'a> Sources<'a> {
    fn new(state: &'a State, choice: &'a RecoveryChoice, project: Option<ProjectId>) -> Self {
        let targets = state.backups.targets.keys();
        let keys: Vec<_> = targets.map(|target| RepositoryKey { target: target.clone(), project }).collect();
        let histories = keys.iter().filter_map(|key| state.backup_history(key)).collect();
        Self { state, choice, keys, histories }
    }

    fn is_selected(&self, key: &RepositoryKey) -> bool {
        self.choice.from.as_ref().is_none_or(|from| *from == key.target)
    }

    fn points(&self, subject: Subject, to: Option<Timestamp>) -> Vec<RestorePoint<'a>> {
        self.histories.iter().filter_map(|history| history.point(subject, to)).collect()
    }

    fn best(&self, subject: Subject, to: Option<Timestamp>) -> Option<RestorePoint<'a>> {
        let selected =
            self.points(subject, to).into_iter().filter(|point| self.is_selected(point.repository));
        selected.max_by_key(|point| {
            let ancestor = self.state.backups.lineage.ancestor(point.entry.backup.city);
            let is_origin =
                ancestor.is_some_and(|city| city.target.as_ref() == Some(&point.repository.target));
            (ancestor.map_or(u64::MAX, |city| city.rebuilt_at.0), is_origin, point.at)
        })
    }

    /// The best restore point whose data belongs to releases of `apps` that the state has, or else the best of all.
    fn best_with_releases(&self, subject: Subject, apps: &[ResourceId]) -> Option<RestorePoint<'a>> {
        let best = self.best(subject, self.choice.to)?;
        let mut point = best.clone();
        loop {
            let pairings =
                apps.iter().filter_map(|app| self.state.pairing(*app, &point.entry.backup, point.at));
            let limit = pairings.map(|pairing| pairing.at).fold(point.at, Timestamp::min);
            if limit == point.at {
                return Some(point);
            }

            let Some(earlier) = self.best(subject, Some(limit)) else { return Some(best) };
            point = earlier;
        }
    }

    /// See [`ChosenBackup::releases`]. Applications that had no live release yet are left out.
    fn releases_at(
        &self,
        point: &RestorePoint<'_>,
        apps: &[ResourceId],
    ) -> BTreeMap<ResourceId, Option<u64>> {
        let backup = &point.entry.backup;
        let mut releases = BTreeMap::new();
        for &app in apps {
            let saved = self.state.releases_in(app, backup);
            if saved.iter().any(|release| release.live_at.is_some_and(|live_at| live_at <= point.at)) {
                let pairing =
                    self.state.pairing(app, backup, point.at).filter(|pairing| pairing.at == point.at);
                releases.insert(app, pairing.map(|pairing| pairing.release));
            }
        }
        releases
    }

    /// The newest restore point of an application that uses this volume or database, and has lost its files.
    fn of_application(&self, store: Subject) -> Option<RestorePoint<'a>> {
        let state = self.state;
        let points = state.apps_using(store).into_iter().filter_map(|id| {
            self.best_with_releases(Subject::Resource(ResourceKey { kind: Kind::App, id }), &[id])
        });
        let with_lost_files = points.filter(|point| {
            let files = &point.entry.backup;
            files.item.kind == SavedKind::Share
                && (state.awaits_restore(files.item.subject)
                    || state.backups.lineage.ancestor(files.city).is_some())
        });
        with_lost_files.max_by_key(|point| point.at)
    }

    /// The best restore point of a database up to which its applications have kept the packages that they had at `since`.
    fn best_with_package(&self, database: Subject, since: Timestamp) -> Option<RestorePoint<'a>> {
        let apps = self.state.apps_using(database);
        let mut point = self.best(database, self.choice.to)?;
        loop {
            let limits =
                apps.iter().filter_map(|app| self.state.package_kept_until(*app, &point.entry.backup, since));
            let limit = limits.fold(point.at, Timestamp::min);
            if limit == point.at {
                return Some(point);
            }

            // The earlier point may be in an ancestor's log, which lists other releases.
            point = self.best(database, Some(limit))?;
        }
    }

    /// Moves a database from the instant of its application's files to its latest state, if that was chosen.
    fn with_later_rows(&self, database: Subject, consistent: ChosenBackup) -> ChosenBackup {
        let state = self.state;
        let is_chosen =
            self.choice.latest_databases.unwrap_or(state.backups.lineage.prefers_latest_databases);
        if !is_chosen || consistent.entry.backup.chain.is_none() {
            return consistent;
        }

        // Another city's log may continue other data, because that city may have been rebuilt from an earlier point.
        let is_continuation = |point: &RestorePoint<'_>| {
            point.at > consistent.at && point.entry.backup.city == consistent.entry.backup.city
        };
        let point = self.best_with_package(database, consistent.at);
        let Some(point) = point.filter(is_continuation) else { return consistent };

        ChosenBackup {
            files_at: Some(consistent.at),
            releases: consistent.releases,
            ..ChosenBackup::new(&point, point.entry, consistent.app)
        }
    }

    fn choose(&self, subject: Subject) -> Option<ChosenBackup> {
        let to = self.choice.to;
        if matches!(subject, Subject::Image(_)) {
            // An image never changes, so use its owner's newest backup, whatever restore time was requested.
            let point = self.best(self.keys.first()?.owner(), Some(Timestamp(u64::MAX)))?;
            return Some(ChosenBackup::new(&point, point.entry, None));
        }

        let with_files = self.of_application(subject).and_then(|point| {
            let entry = point.entries().into_iter().find(|entry| entry.backup.item.subject == subject)?;
            let Subject::Resource(app) = point.object.subject else { return None };
            let releases = self.releases_at(&point, &[app.id]);
            Some(ChosenBackup { releases, ..ChosenBackup::new(&point, entry, Some(point.object.subject)) })
        });

        let backup = match with_files {
            Some(backup) => self.with_later_rows(subject, backup),
            None => {
                let apps = self.state.apps_using(subject);
                let point = self.best_with_releases(subject, &apps)?;
                let releases = self.releases_at(&point, &apps);
                ChosenBackup { releases, ..ChosenBackup::new(&point, point.entry, None) }
            }
        };

        let later = self.points(subject, to).iter().map(|point| point.at).max().filter(|at| *at > backup.at);
        let history = self.histories.iter().find(|history| *history.key == backup.repository)?;

        let ancestor = self.state.backups.lineage.ancestor(backup.entry.backup.city);
        let limit = to.or(ancestor.and_then(|ancestor| ancestor.restored_to));
        let unusable = |store: Subject| {
            let newest = history.point(store, to)?;
            let broken =
                history.entries(store).iter().filter(|entry| history.repository.is_broken(&entry.snapshot));
            let status = history.repository.objects.get(&newest.entry.backup.item.subject);
            let all = broken.map(|entry| entry.backup.at).chain(status.and_then(|status| status.vanished_at));
            all.filter(|at| *at > newest.at && limit.is_none_or(|to| *at <= to)).max()
        };

        // Look for unusable backups of all of the application's volumes and databases, because any one of
        // them forces the entire application back to an earlier restore point.
        let vanished =
            self.state.stores_of(backup.app.unwrap_or(subject)).into_iter().filter_map(unusable).max();
        Some(ChosenBackup { later, vanished, ..backup })
    }

    /// Returns a repository whose snapshots have not been listed yet, and could change the choice of backup.
    /// An unreachable target counts only if it is known to be needed.
    fn unlisted(&self, chosen: Option<&RepositoryKey>) -> Option<&RepositoryKey> {
        let state = self.state;
        let preferred = self.choice.from.as_ref().or(state.backups.lineage.recovery.as_ref());
        let is_settled = chosen.is_some_and(|key| Some(&key.target) == preferred);

        let mut unlisted = self.keys.iter().filter(|key| self.is_selected(key) && !state.is_listed(key));
        unlisted.find(|key| {
            let may_answer = state.backups.targets[&key.target].reach.is_empty()
                || state.backup_worker(key, state.time).is_some();
            let is_waived = self.choice.to.is_some() && state.listing_failure(key).is_some();
            let is_needed = Some(&key.target) == preferred || Some(*key) == chosen;
            !is_waived && (is_needed || (may_answer && !is_settled))
        })
    }

    /// Whether a backup of the object has become unusable.
    fn had_backup(&self, subject: Subject) -> bool {
        let item = self.state.backup_item_of(subject).unwrap_or(subject);
        self.histories.iter().any(|history| {
            history.intact(item).is_empty()
                && history.repository.objects.get(&item).is_some_and(|object| object.vanished_at.is_some())
        })
    }

    fn source(&self, subject: Subject) -> RecoverySource {
        let chosen = self.choose(subject);
        if let Some(key) = self.unlisted(chosen.as_ref().map(|chosen| &chosen.repository)) {
            return RecoverySource::Unlisted(key.clone());
        }

        if let Some(backup) = chosen {
            return RecoverySource::Backup(backup);
        }

        if let Subject::Resource(key) = subject
            && self.state.backups.lineage.unwritten.contains(&key)
            && !self.had_backup(subject)
            && self.points(subject, self.choice.to).is_empty()
        {
            return RecoverySource::Empty(key);
        }
        RecoverySource::Missing
    }
}

impl State {
    pub fn running_recovery(&self) -> Option<&Arc<Operation>> {
        self.operations.running.values().find(|operation| operation.work.is(OperationKind::CityRecovery))
    }

    /// The number of servers that have to become ready before a pending recovery starts by itself.
    pub fn servers_awaited(&self) -> usize {
        let lineage = &self.backups.lineage;
        let ready = lineage.servers_ready.iter().filter(|server| self.nodes.contains_key(*server)).count();
        usize::from(lineage.servers_needed).saturating_sub(ready)
    }

    /// Whether the catalog of a repository has been compared with its snapshots since the last rebuild.
    pub fn is_listed(&self, key: &RepositoryKey) -> bool {
        match self.backups.repositories.get(key) {
            Some(repository) => repository.status.done_at.contains_key(&RepositoryTask::Index),
            None => self.backup_hold(&key.target).is_none(),
        }
    }

    /// Why the listing of a repository keeps failing.
    pub fn listing_failure(&self, key: &RepositoryKey) -> Option<&AttemptFailure> {
        let failure = self.backups.repositories.get(key)?.status.failures.get(&RepositoryTask::Index);
        failure.filter(|failure| failure.count >= LISTINGS_MAX)
    }

    /// Whether a rebuilt city's repository is still as the lost city left it: with that city's restic locks,
    /// and perhaps with files that an intruder has deleted.
    pub fn is_inherited(&self, key: &RepositoryKey) -> bool {
        let Some(city) = self.backups.lineage.ancestors.last() else { return false };
        let Some(target) = self.backups.targets.get(&key.target) else { return false };
        !self.is_listed(key)
            && city.target.is_some()
            && target.added_at.max(self.creation_time(key.owner())) <= city.rebuilt_at
    }

    /// Whether a repository belongs to a project of which the state knows nothing.
    pub fn may_discover(&self, key: &RepositoryKey) -> bool {
        !self.backups.repositories.contains_key(key)
            && key.project.is_some_and(|id| {
                !self.tenancy.projects.contains_key(&id) && !self.residency.erasures.contains_key(&id)
            })
    }

    pub(crate) fn is_store_lost(&self, key: ResourceKey) -> bool {
        match key.kind {
            Kind::Volume => self.storage.volumes.get(&key.id).is_some_and(|volume| volume.is_lost()),
            Kind::Database => self.storage.databases.get(&key.id).is_some_and(|database| database.is_lost()),
            _ => false,
        }
    }

    /// Whether the recovery has started to restore a volume or database.
    fn is_being_recovered(&self, key: ResourceKey) -> bool {
        let Some(recovery) = self.running_recovery() else { return false };
        if key.kind == Kind::Volume {
            return self.fill_of(key.id).is_some_and(|fill| fill.operation == recovery.id);
        }
        let from = self.spec_of::<Database>(key.id).and_then(|database| database.from.as_ref());
        from.is_some_and(|from| recovery.fetched.contains(&from.of))
            && self.storage.databases.get(&key.id).is_some_and(|database| database.is_restoring)
    }

    /// All lost objects, in the order of their restore: archives, databases, shares, images, other volumes.
    pub fn recovery_plan(&self, choice: &RecoveryChoice) -> Vec<LostObject> {
        let mut lost = Vec::new();
        for project in self.tenancy.projects.keys().copied().map(Some).chain([None]) {
            for image in self.lost_images(project) {
                let stage = if image.is_archive { RecoveryStage::Archives } else { RecoveryStage::Images };
                lost.push((stage, project, Subject::Image(image.id)));
            }
        }

        for store in self.resources_of(Kind::Database).chain(self.resources_of(Kind::Volume)) {
            let key = store.key();
            let subject = Subject::Resource(store.key());
            let stage = match self.saved_object(subject).map(|object| object.kind) {
                None => continue,
                Some(SavedKind::Database) => RecoveryStage::Databases,
                Some(SavedKind::Share) => RecoveryStage::Shares,
                Some(_) => RecoveryStage::OtherVolumes,
            };
            if self.is_store_lost(key) || self.is_being_recovered(key) {
                lost.push((stage, store.project, subject));
            }
        }

        lost.retain(|(_, project, _)| !project.is_some_and(|project| self.is_being_erased(project)));
        lost.sort();

        let mut sources = BTreeMap::new();
        let mut plan = Vec::new();
        for (_, project, subject) in lost {
            let sources = sources.entry(project).or_insert_with(|| Sources::new(self, choice, project));
            plan.push(LostObject { subject, source: sources.source(subject) });
        }
        plan
    }

    /// The services that are older than the last rebuild, or have data from a backup.
    pub fn recovered_services(&self) -> Vec<Subject> {
        let rebuilt_at = self.backups.lineage.ancestors.last().map(|ancestor| ancestor.rebuilt_at);
        let is_restored = |store: &Subject| {
            let Subject::Resource(key) = store else { return false };
            self.restored_mib(key.id).is_some()
                || self.spec_of::<Database>(key.id).is_some_and(|database| database.restored_at.0 > 0)
        };

        let is_recovered = |service: &Subject| {
            Some(self.creation_time(*service)) <= rebuilt_at
                || self.stores_of(*service).iter().any(is_restored)
        };

        let services = self.tenancy.projects.keys().flat_map(|project| self.backup_services(*project));
        services.map(|service| service.subject).filter(is_recovered).collect()
    }

    /// Whether a service cannot run before something is restored.
    pub fn lacks_data(&self, service: Subject) -> bool {
        let app = if let Subject::Resource(key) = service { self.app(key.id) } else { None };
        let release = app.and_then(|app| app.status.releases.get(&app.status.live?));
        release.is_some_and(|release| self.awaited_data(release).is_some())
            || self.stores_of(service).into_iter().any(|store| self.awaits_restore(store))
    }
}
