//! Chooses the restore point of a [rollback with data](super::rollback): a snapshot of the application's share if it has one, and its
//! databases at that time.

use scp_client::{
    problem::Code,
    v1::{Problem, Time},
};
use scp_model::{
    ImageId, Kind, Level, Name, ResourceId, ResourceKey, Subject, Text, Timestamp,
    app::{
        Template,
        status::AppStatus,
        update::{AppUpdate, AppUpdatePhase},
    },
    command::{Replacement, SwitchData},
    volume::snapshot::SnapshotOwner,
};
use scp_state::{State, app_versions::CodeDifference, apps::AppRecord};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::texts;

#[derive(Serialize, Deserialize)]
pub struct Plan {
    pub(super) app: ResourceId,
    pub(super) share: Option<ResourceId>,
    pub(super) snapshot: ImageId,
    pub(super) at: Timestamp,
    /// The release to return to.
    pub(super) release: u64,
    /// The release that the present data belongs to.
    pub(super) live: u64,
    /// The release that the rollback creates. The return of a failed update creates none, and has the failed one here.
    pub(super) next: u64,
    /// The databases of `release`, each with the id of its restored copy.
    pub(super) databases: Vec<(ResourceId, ResourceId)>,
    /// Whether the copies take the databases' places. A switch needs a trash, and is refused for protected objects.
    #[serde(default)]
    pub(super) keeps_names: bool,
    /// Whether this is the return of a failed update.
    #[serde(default)]
    pub(super) is_automatic: bool,
}

pub(super) fn refused(name: &Name, why: &str) -> Problem {
    wrong_state(name, format!("app {name} {why}").into())
}

fn wrong_state(name: &Name, detail: Text) -> Problem {
    Problem::new(Code::WrongState, detail)
        .remedy(texts::see_state().colon(&format!("scpctl app show {name}")))
}

pub(super) fn next_number(app: AppRecord<'_>) -> u64 {
    app.status.releases.keys().next_back().map_or(1, |last| last + 1)
}

fn with_copies(template: &Template) -> Vec<(ResourceId, ResourceId)> {
    template.databases.values().map(|binding| (binding.database, ResourceId(Uuid::now_v7()))).collect()
}

/// The last release that was live with other code than the live one, or else with another upload of it, which a push has
/// installed again.
fn previous_package(state: &State, status: &AppStatus) -> Option<u64> {
    let live = status.releases.get(&status.live?)?;
    let were_live = || status.releases.iter().rev().filter(|(_, release)| release.phase.was_live());
    were_live()
        .find(|(_, release)| state.code_difference(release, live) >= CodeDifference::Program)
        .or_else(|| were_live().find(|(_, release)| release.template.package != live.template.package))
        .map(|(number, _)| *number)
}

/// Whether the data still has the writes of a push that has failed. A failed rollback is no such push.
fn has_data_of_failed_push(state: &State, status: &AppStatus) -> bool {
    let Some(last) = status.releases.values().next_back() else { return false };
    let mut were_live = status.releases.values().filter(|release| release.phase.was_live());
    let is_new = were_live.all(|release| release.template.package != last.template.package);

    // Below level 5, no update returns by itself.
    is_new && (state.level < Level::FIFTH || status.has_kept_data())
}

impl Plan {
    /// Plans a rollback to the newest snapshot of a release. If that one has failed, an older one must not take its place.
    fn from_snapshot(state: &State, app: AppRecord<'_>, release: u64) -> Option<Self> {
        let id = app.resource.id;
        let template = &app.spec.template;
        let former = &app.status.releases.get(&release)?.template;
        if template.persistence.is_none() && former.persistence.is_some() {
            return None;
        }

        let failed = app.status.update_in(AppUpdatePhase::Kept);
        if let Some(update) = failed
            && app.status.live == Some(release)
        {
            if !state.has_restore_point(update) {
                return None;
            }
            if update.share.is_none() {
                let plan = Self::of_failed_update(app, update)?;
                return Some(Self { next: next_number(app), is_automatic: false, ..plan });
            }
        }

        let share = template.shares().next()?;
        let status = state.storage.volumes.get(&share)?;
        let snapshot = status.snapshots.iter().rev().find(|snapshot| {
            matches!(snapshot.owner, SnapshotOwner::Release { app, live, .. } if app == id && live == release)
        })?;

        let plan = Self {
            app: id,
            share: Some(share),
            snapshot: snapshot.id,
            at: snapshot.at,
            release,
            live: failed.map(|update| update.release).or(app.status.live)?,
            next: next_number(app),
            databases: with_copies(former),
            keeps_names: false,
            is_automatic: false,
        };
        (!state.snapshot_sources(status, snapshot).is_empty()).then_some(plan)
    }

    /// Plans a rollback to the previous package, or to the data from before a failed push.
    fn by_default(state: &State, app: AppRecord<'_>) -> Option<Self> {
        let of_live = Self::from_snapshot(state, app, app.status.live?);
        match previous_package(state, app.status) {
            Some(_) if of_live.is_some() && has_data_of_failed_push(state, app.status) => of_live,
            Some(previous) => Self::from_snapshot(state, app, previous),
            None => of_live,
        }
    }

    /// Plans the return of a failed update. `None` if the application has no live release.
    pub(super) fn of_failed_update(app: AppRecord<'_>, update: AppUpdate) -> Option<Self> {
        let release = app.status.live?;
        Some(Self {
            app: app.resource.id,
            share: update.share,
            snapshot: update.snapshot,
            at: update.at,
            release,
            live: update.release,
            next: update.release,
            databases: with_copies(&app.status.releases.get(&release)?.template),
            keeps_names: true,
            is_automatic: true,
        })
    }

    pub fn new(state: &State, app: AppRecord<'_>, wanted: Option<u64>) -> Result<Self, Problem> {
        let id = app.resource.id;
        let name = &app.resource.name;
        let plan = match wanted {
            Some(release) => Self::from_snapshot(state, app, release),
            None => Self::by_default(state, app),
        };
        let plan = plan.ok_or_else(|| {
            wrong_state(name, texts::app_has_no_snapshot_release(name))
                .reason(texts::persistent_application_keeps_snapshots_from())
                .remedy(texts::restore_backup_instead().colon(&"scpctl backup list"))
        })?;

        if app.status.next.is_some() || app.status.is_returning() {
            return Err(wrong_state(name, texts::app_rolling_out_release(name)));
        }

        let exists = |id: ResourceId| {
            let database = state.resources.get(&ResourceKey { kind: Kind::Database, id });
            database.is_some_and(|resource| !resource.is_trashed())
        };

        if !plan.databases.iter().all(|(original, _)| exists(*original)) {
            let why = format!("had a database in release {} that is deleted", plan.release);
            return Err(refused(name, &why).remedy("Look for it in the trash: scpctl trash list"));
        }

        if let Some(database) = plan.database_without_backups(state) {
            return Err(wrong_state(name, texts::restore_point_was_purged(database, &plan.release))
                .remedy(texts::restore_backup_instead().colon(&"scpctl backup list")));
        }

        let shares_data = |template: &Template| {
            template.shares().any(|share| Some(share) == plan.share)
                || template
                    .databases
                    .values()
                    .any(|binding| plan.databases.iter().any(|(own, _)| *own == binding.database))
        };

        if let Some(other) = state.apps().find(|app| app.resource.id != id && shares_data(&app.spec.template))
        {
            return Err(refused(name, &format!("shares its data with app {}", other.resource.name)));
        }

        // A switch would need an approval when the application has stopped already.
        let is_guarded = state.two_person_rule(app.resource.project).is_some();
        let keeps_names =
            state.level >= Level::FIFTH && !is_guarded && state.may_switch(&plan.switch()).is_ok();
        Ok(Self { keeps_names, ..plan })
    }

    /// A database whose backups of the restore point are gone. They were with the one that a switch has put into the trash.
    fn database_without_backups<'a>(&self, state: &'a State) -> Option<&'a Name> {
        let find = |id: ResourceId| state.resources.get(&ResourceKey { kind: Kind::Database, id });
        let mut databases = self.databases.iter().filter_map(|(id, _)| find(*id));
        let lacking = databases
            .find(|database| database.holder_at(self.at).is_some_and(|holder| find(holder).is_none()))?;
        Some(&lacking.name)
    }

    /// Says to which release and time the application returns, and what it loses.
    pub fn announcement(&self, app: &Name) -> Text {
        texts::returns_to_restore_point(app, &self.release, &Time(self.at))
    }

    pub(super) fn switch(&self) -> SwitchData {
        let replacement = |&(id, with): &(ResourceId, ResourceId)| Replacement {
            present: ResourceKey { kind: Kind::Database, id },
            with,
        };
        SwitchData {
            subject: Subject::Resource(ResourceKey { kind: Kind::App, id: self.app }),
            replacements: self.databases.iter().map(replacement).collect(),
            firmware: None,
        }
    }

    /// The switch to the restored databases; `None` if none is needed, or if an earlier attempt has made it.
    pub(super) fn pending_switch(&self, state: &State) -> Option<SwitchData> {
        let switch = self.switch();
        let first = switch.replacements.first()?.present;
        (self.keeps_names && !state.is_trashed(Subject::Resource(first))).then_some(switch)
    }
}
