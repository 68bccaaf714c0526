//! Routes for backup schedules and existing backups.

use axum::{extract::Path, http::StatusCode};
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::{Invalid, Unusable, new_name, valid},
    resource::scope,
    view::node_reference,
};
use scp_backend::{OpenFolder, OpenedFolder, SavedVolume};
use scp_model::{
    Command, Kind, ProjectId, Rejection, ResourceId, ResourceKey, Subject,
    backup::schedule::{BackupSchedule, Every},
    command::{Access, ChangeResource, CreateResource},
    encryption::keys::KeyName,
    operation::{BackupReference, Workflow},
    resource::{Of, Resource, Spec},
};
use scp_operations::{
    Steps,
    admission::{backup::is_readable, resource::Lookup},
    kinds::volume::restore::VolumeRestoreSteps,
    view as operation_view, workflow,
};
use scp_state::State;

use super::{Served, reference, shown_again, shown_as};
use crate::{
    body::{Body, Params},
    v1::{self, Problem},
    view,
};

const KEEP: u16 = 7;
/// Default time of daily and weekly backups, in minutes after midnight. Few people work at night, and fewer
/// still on Sundays, when weekly backups run.
const NIGHT_MINUTE: u16 = 2 * 60;

fn stored_every(every: v1::BackupEvery) -> Every {
    match every {
        v1::BackupEvery::Hour => Every::Hour,
        v1::BackupEvery::Day => Every::Day,
        v1::BackupEvery::Week => Every::Week,
    }
}

fn shown_every(every: Every) -> v1::BackupEvery {
    match every {
        Every::Hour => v1::BackupEvery::Hour,
        Every::Day => v1::BackupEvery::Day,
        Every::Week => v1::BackupEvery::Week,
    }
}

fn usual_minute(every: Every) -> u16 {
    match every {
        Every::Hour => 0,
        Every::Day => NIGHT_MINUTE,
        Every::Week => 6 * 24 * 60 + NIGHT_MINUTE,
    }
}

impl Served for BackupSchedule {
    type View = v1::BackupSchedule;
    type Create = v1::BackupScheduleCreate;
    type Change = v1::BackupScheduleChange;

    fn view(&self, state: &State, resource: &Resource) -> Self::View {
        let covered = state.volumes_to_save(resource.project, self).map(|(volume, _)| volume.id);
        let covered = covered.filter(|volume| state.is_written(*volume));
        let mut volumes: Vec<ResourceId> = covered.chain(self.volumes.keys().copied()).collect();
        volumes.sort();
        volumes.dedup();

        v1::BackupSchedule {
            volume: self.volume.map(|id| reference(state, Kind::Volume, id)),
            all_disks: self.has_all_disks,
            every: shown_every(self.every),
            at_minute: self.at_minute,
            keep: self.keep,
            folder: self.folder.clone(),
            asked_at: self.asked_at.map(v1::Time::from),
            running_on: self.run.map(|run| node_reference(state, run.node)),
            volumes: volumes.into_iter().map(|id| volume_backups(state, resource, self, id)).collect(),
        }
    }

    fn changed(&self, _: &Lookup<'_>, body: &Self::Change, _: &mut Invalid) -> Option<Spec> {
        let every = body.every.map_or(self.every, stored_every);
        let kept_minute = if every == self.every { self.at_minute } else { usual_minute(every) };
        let at_minute = body.at_minute.unwrap_or(kept_minute);
        let keep = body.keep.unwrap_or(self.keep);
        Some(Spec::BackupSchedule(Self { every, at_minute, keep, ..self.clone() }))
    }

    /// Checks the permission for a change. Backups also protect a project from its own members, so reducing
    /// them needs the same role as creating a schedule.
    fn may_become(&self, call: &Call, after: Option<&Self>) -> Result<(), Problem> {
        let retention_minutes =
            |schedule: &Self| u32::from(schedule.keep) * u32::from(schedule.every.minutes());
        if let Some(after) = after
            && after.every.minutes() <= self.every.minutes()
            && retention_minutes(after) >= retention_minutes(self)
        {
            return Ok(());
        }

        let why =
            "deleting a backup schedule, or making its backups rarer or shorter-lived, is up to the city";
        call.may(Action::CityResourceManage, Scope::City).map_err(|problem| problem.reason(why))
    }
}

fn volume_backups(
    state: &State,
    resource: &Resource,
    schedule: &BackupSchedule,
    id: ResourceId,
) -> v1::VolumeBackups {
    let known = schedule.volumes.get(&id);
    let last = known.and_then(|known| known.last);
    let retired = state.volumes_to_save(resource.project, schedule).all(|(volume, _)| volume.id != id);
    v1::VolumeBackups {
        volume: reference(state, Kind::Volume, id),
        last: last.map(|last| last.at.into()),
        written_by: last.map(|last| node_reference(state, last.node)),
        size_bytes: last.map(|last| last.size_bytes),
        added_bytes: last.map(|last| last.added_bytes),
        checked_at: known.and_then(|known| known.checked_at).map(v1::Time::from),
        failure: known.and_then(|known| known.failure.as_ref()).map(|failure| failure.why.clone()),
        failed_at: known.and_then(|known| known.failure.as_ref()).map(|failure| failure.at.into()),
        overdue: !retired && state.lacks_backup(resource, schedule, id),
        retired,
    }
}

/// Creates a backup schedule. Opens the backup folder first, so that a schedule with an unusable folder is
/// never created. This needs a city-wide permission, because folders on the servers belong to no project.
pub(super) async fn create(mut call: Call, Body(body): Body<v1::BackupScheduleCreate>) -> Answer {
    let mut invalid = Invalid::default();
    let project = call.project_for(Action::ResourceManage, body.project.as_deref());
    let project = invalid.take("project", project.map_err(Unusable::from)).map(|project| project.id);
    call.may(Action::CityResourceManage, Scope::City)?;

    // Check the project's permission too, because whoever chooses the folder and passphrase can read the
    // backups.
    if let Some(project) = project {
        call.may(Action::ResourceManage, Scope::Project(project))?;
    }

    let id = invalid.id(body.id.as_deref(), ResourceId(call.made_id()));
    let name = invalid.name("name", &body.name);

    let lookup = Lookup::new(&call.state, project);
    let volume = body.volume.as_deref().map(|text| invalid.take("volume", lookup.find(Kind::Volume, text)));
    invalid.check(
        !body.all_disks || body.volume.is_some(),
        "all_disks",
        "needs a volume; a project's schedule has them all",
    );

    // Validate before anything is written to the folder.
    invalid.check(body.folder.starts_with('/'), "folder", "is the whole path, from / on");
    if let Some(passphrase) = &body.passphrase {
        invalid.take("passphrase", v1::password_is_acceptable(passphrase));
    }
    invalid.finish()?;

    let id = valid(id);
    let project = valid(project);
    let key = ResourceKey { kind: Kind::BackupSchedule, id };
    if let Some(existing) = call.state.resources.get(&key) {
        if existing.project != Some(project) {
            return Err(Rejection::IdTaken { subject: Subject::Resource(key) }.into());
        }
        return call.ok(&shown_as::<BackupSchedule>(&call.state, existing));
    }

    let schedule = KeyName { project, resource: id };
    let every = stored_every(body.every);
    let spec = BackupSchedule {
        volume: volume.flatten(),
        every,
        at_minute: body.at_minute.unwrap_or(usual_minute(every)),
        keep: body.keep.unwrap_or(KEEP),
        folder: body.folder.clone(),
        repository: Default::default(),
        key: String::new(),
        wrapped_key: None,
        // The first backups are made immediately.
        asked_at: Some(call.state.time.max(call.cluster().now())),
        run: None,
        volumes: Default::default(),
        has_all_disks: body.all_disks,
    };

    let barred = barred_nodes(&call.state, project, &spec);
    let order =
        OpenFolder { folder: body.folder, passphrase: body.passphrase, schedule, barred, known: None };
    let OpenedFolder { repository, key: secret, wrapped_key } =
        call.cluster().open_backup_folder(order).await?;
    let spec = Spec::BackupSchedule(BackupSchedule { repository, key: secret, wrapped_key, ..spec });
    let create = CreateResource { id, name: valid(name), project: Some(project), spec };
    call.commit(Command::CreateResource(Box::new(create))).await?;

    let created = call.made(call.state.resources.get(&key))?;
    call.created(&shown_as::<BackupSchedule>(&call.state, created))
}

/// The servers on which the project's policy forbids these backups.
fn barred_nodes(
    state: &State,
    project: ProjectId,
    schedule: &BackupSchedule,
) -> Vec<(scp_model::NodeId, String)> {
    let barred = state.nodes.values().filter_map(|candidate| {
        let forbidden = state.forbids_schedule(project, schedule, candidate)?;
        let what = "the backups".to_owned();
        let node = candidate.profile.name.clone();
        let country = candidate.profile.country;
        Some((candidate.id, Rejection::DataForbidden { what, node, country, forbidden }.to_string()))
    });
    barred.collect()
}

pub(crate) async fn run_backups(
    mut call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    let resource = call.find_resource(Kind::BackupSchedule, &name, query.project.as_deref())?;
    let key = resource.key();
    let basis = resource.generation;
    call.may(Action::ResourceManage, scope(resource.project))?;

    if let Some(answer) = call.repeated() {
        answer?;
        return shown_again::<BackupSchedule>(&call, key);
    }

    let schedule = BackupSchedule::of(&resource.spec).expect("it was looked for among its kind");
    let asked_at = Some(call.state.time.max(call.cluster().now()));
    let spec = Spec::BackupSchedule(BackupSchedule { asked_at, ..schedule.clone() });
    let change = ChangeResource { id: key.id, basis, spec };
    call.commit(Command::ChangeResource(Box::new(change))).await?;
    shown_again::<BackupSchedule>(&call, key)
}

pub(crate) async fn list_backups(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    let schedule = call.find_resource(Kind::BackupSchedule, &name, query.project.as_deref())?;
    let saved = call.cluster().backups(schedule.id).await?;
    let readable = readable_backups(&call, schedule.project, saved);
    call.ok(&v1::BackupList { items: readable.into_iter().map(|(_, backup)| backup).collect() })
}

/// The backups of a folder that the caller may read through a schedule of `project`, each with its view, the newest first.
pub(crate) fn readable_backups(
    call: &Call,
    project: Option<ProjectId>,
    mut saved: Vec<SavedVolume>,
) -> Vec<(SavedVolume, v1::Backup)> {
    saved.retain(|saved| is_readable(call, project, saved));
    saved.sort_by_key(|saved| std::cmp::Reverse(saved.at));
    saved.iter().map(|backup| (backup.clone(), backup_view(backup, &saved))).collect()
}

pub(crate) async fn restore_scheduled_backup(
    mut call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
    Body(body): Body<v1::BackupScheduleRestore>,
) -> Answer {
    let schedule = call.find_resource(Kind::BackupSchedule, &name, query.project.as_deref())?;
    let key = schedule.key();
    let project = call.made(schedule.project)?;
    call.may(Action::ResourceManage, Scope::Project(project))?;

    let backup =
        body.backup.parse().map_err(|_| Problem::invalid_field("backup", "is not the id of a backup"))?;
    let new = new_name(&body.name)?;
    call.may_read(Access::Content, Subject::Resource(key)).await?;

    let id = workflow::id(&call);
    let lock = Some(format!("restore {project} volume {new}"));
    let work = Workflow { lock, ..VolumeRestoreSteps::work(&call, Subject::Project(project), new) };
    let reference = BackupReference { schedule: key.id, backup };
    let started = VolumeRestoreSteps::start(&mut call, work, &reference).await;

    // Return the error only if no operation was created. An operation that failed immediately reports the
    // error in its own record.
    if call.state.operations.get(id).is_none() {
        started?;
    }

    let operation = call.made(call.state.operations.get(id))?;
    call.answer(StatusCode::ACCEPTED, &operation_view::operation(&call, operation))
}

fn backup_view(saved: &SavedVolume, newest_first: &[SavedVolume]) -> v1::Backup {
    let newer = newest_first.partition_point(|other| other.at > saved.at);
    let of_same_time = newest_first[newer..].iter().take_while(|other| other.at == saved.at);
    v1::Backup {
        set: saved.set.map(|set| v1::BackupSet {
            vm: set.vm.to_string(),
            consistency: view::backup_catalog::consistency(set.consistency),
            complete: of_same_time.filter(|other| other.fits(saved)).count() as u64 == set.disks,
        }),
        id: saved.id.to_string(),
        volume: v1::Reference { id: saved.volume.to_string(), name: saved.name.to_string() },
        at: saved.at.into(),
        size_bytes: saved.size_bytes,
        boots: saved.boots,
    }
}

/// Resolves `SCHEDULE:BACKUP` for a caller who may read the schedule's backups.
pub(crate) fn resolve(call: &Call, text: &str, project: Option<&str>) -> Result<BackupReference, Problem> {
    let (schedule, id) = text.rsplit_once(':').unwrap_or((text, ""));
    let schedule = call.find_resource(Kind::BackupSchedule, schedule, project)?;
    call.may(Action::ResourceManage, scope(schedule.project))?;
    Ok(BackupReference {
        schedule: schedule.id,
        backup: id.parse().map_err(|_| Problem::not_found("backup", text))?,
    })
}
