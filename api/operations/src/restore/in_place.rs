//! Takes an object that exists back in time.
//!
//! ```text
//! restore stand-ins beside the object ─▶ stop its applications and VMs ─▶ switch and publish ─▶ start them
//! ```
//! A second [`switch`] undoes the restore: it returns to the data that the first one has moved to the trash.

use std::{collections::BTreeMap, time::Duration};

use scp_api_core::{
    call::Call,
    run::Run,
    view::{database::obstacle, project_reference},
};
use scp_client::{
    problem::Code,
    v1::{Problem, Time},
};
use scp_model::{
    Command, Kind, Name, ResourceKey, ServiceActivity, Subject,
    backup::{
        saved::{SavedRecord, SavedSpec},
        target::{SavedKind, SavedObject},
    },
    command::{CancelTask, Replacement, SwitchData},
    database::Database,
    message,
    resource::{Resource, Spec},
    site::Site,
    unit::sandbox::Power,
    vm::hardware::FirmwareStores,
    volume::{Share, Volume},
};
use scp_state::{State, backup_targets::RestorePoint};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::{
    adapt::Adapter,
    data::{await_change, renew, unreadable},
    load::Loaded,
    note, waiting,
};
use crate::texts;

/// Time allowed for applications and guests to stop. It outlasts the failover of a server.
const STOPS_WITHIN: Duration = Duration::from_secs(600);
/// Time allowed for a restored database's replica to be placed and to start.
const REPLICA_WITHIN: Duration = Duration::from_secs(600);

#[derive(Serialize, Deserialize)]
pub struct InPlace {
    /// The switch to commit. Its replacements are trash entries, or still have their ids from the backup.
    pub switch: SwitchData,
    pub is_from_trash: bool,
}

impl InPlace {
    /// Pairs each store of a restore point with the living object's store that has its id, or else its name. An application's
    /// store that has no such counterpart is added.
    pub fn new(state: &State, living: &SavedObject, point: &RestorePoint<'_>) -> Result<Self, Problem> {
        let mut saved = vec![point.object];
        if living.kind == SavedKind::Vm {
            saved = point.entry.backup.parts.iter().collect();
        } else if living.kind == SavedKind::App {
            saved.extend(point.used.iter().chain([&point.entry]).map(|entry| &entry.backup.item));
        }

        let mut present = state.stores_of(living.subject);
        if living.kind == SavedKind::App {
            present.push(living.subject);
        }

        let mut replacements = Vec::new();
        for object in saved {
            let Subject::Resource(with) = object.subject else { continue };
            let is_namesake = |other: &Subject| {
                let resource =
                    if let Subject::Resource(key) = other { state.resources.get(key) } else { None };
                let is_same_name = resource
                    .is_some_and(|resource| resource.name == object.name || resource.was_named(&object.name));
                other.kind() == object.subject.kind() && (is_same_name || *other == living.subject)
            };
            let by_id = present.iter().position(|other| *other == object.subject);
            let counterpart = by_id.or_else(|| present.iter().position(is_namesake));

            match counterpart.map(|position| present.remove(position)) {
                Some(Subject::Resource(present)) => replacements.push(Replacement { present, with: with.id }),
                _ if living.kind == SavedKind::App => {}
                _ => return Err(lacks_disk(living, &object.name)),
            }
        }

        if replacements.is_empty() {
            return Err(lacks_disk(living, &living.name));
        }
        Ok(Self {
            switch: SwitchData { subject: living.subject, replacements, firmware: None },
            is_from_trash: false,
        })
    }

    /// The switch to the stand-ins. `ids` maps the ids in the backup to the stand-ins' ids.
    pub(super) fn to_stand_ins(
        &self,
        call: &Call,
        ids: &BTreeMap<Subject, Subject>,
    ) -> Result<SwitchData, Problem> {
        let mut switch = self.switch.clone();
        for replacement in &mut switch.replacements {
            if let Subject::Resource(key) = call.made(ids.get(&Subject::Resource(replacement.key())))? {
                replacement.with = key.id;
            }
        }
        Ok(switch)
    }

    /// Adapts a saved object, so that it can exist beside the present one until the switch.
    pub(super) fn make_stand_in(
        &self,
        adapter: &Adapter<'_>,
        record: &mut SavedRecord,
    ) -> Result<(), Problem> {
        adapter.check_separation(record)?;
        let state = &adapter.run.call.state;
        let Subject::Resource(key) = record.subject else { return Ok(()) };
        let pair = self.switch.replacements.iter().find(|replacement| replacement.key() == key);
        let present = pair.and_then(|pair| state.resources.get(&pair.present)).map(|present| &present.spec);

        // A stand-in must not take a former name either, under which clients still find the present object.
        if pair.is_some()
            || state.find_resource(key.kind, Some(adapter.project()), record.name.as_str()).is_some()
        {
            let name = Name::new(format!("{}-{:08x}", record.name, adapter.operation.0.as_u128() as u32));
            let name = name.or_else(|_| Name::new(adapter.present(record.subject).id()));
            record.name = name.map_err(|error| Problem::invalid_field("name", error.to_string()))?;
        }
        record.is_protected = false;
        record.labels.clear();
        if ServiceActivity::applies_to(record.subject) {
            // The switch gives it the activity of what it replaces.
            record.activity = ServiceActivity::Quiet;
        }

        match (&mut record.spec, present) {
            (SavedSpec::Resource(Spec::App(app)), _) => {
                app.site =
                    Site { omits_default_route: true, access: app.site.access.clone(), ..Site::default() };
                app.power = Power::Stopped;
                app.publication = None;
                app.cron.clear();
            }
            (SavedSpec::Resource(Spec::Volume(volume)), Some(Spec::Volume(present))) => {
                let share = volume.share.map(|share| Share { address: None, ..share });
                *volume = Volume { size_mib: present.size_mib, replicas: present.replicas, share, ..*volume };
            }
            (SavedSpec::Resource(Spec::Database(database)), Some(Spec::Database(present))) => {
                let Database { members, resources, durability, .. } = *present;
                *database = Database { members, resources, durability, outside: None, ..database.clone() };
                database.addresses.clear();
                database.kept_moments.clear();
            }
            _ => {}
        }

        Ok(())
    }
}

/// The UEFI variables and TPM state in the backup of the VM `saved`, for the VM `living`. `None` if the backup has none, or if
/// they do not suit the present hardware.
pub(super) async fn saved_firmware(
    state: &State,
    loaded: &Loaded,
    saved: Subject,
    living: Subject,
) -> Result<Option<Box<FirmwareStores>>, Problem> {
    let Subject::Vm(id) = living else { return Ok(None) };
    let Some(vm) = state.compute.vms.get(&id) else { return Ok(None) };
    let Some((source, _)) = loaded.sources.get(&saved) else { return Ok(None) };
    let Some(SavedSpec::Vm { spec, .. }) = loaded.records.get(&saved).map(|record| &record.spec) else {
        return Ok(None);
    };

    let present = &vm.spec.hardware;
    if present.has_secure_boot != spec.hardware.has_secure_boot || present.has_tpm != spec.hardware.has_tpm {
        return Ok(None);
    }

    let stores = source.backup.firmware(vm.key_name()).await.map_err(unreadable)?;
    let is_empty = stores.variables.contents.0.is_empty() && stores.tpm.contents.0.is_empty();
    Ok((!is_empty).then(|| Box::new(stores)))
}

fn lacks_disk(living: &SavedObject, disk: &Name) -> Problem {
    Problem::new(Code::WrongState, texts::vm_lacks_disk_of_backup(&living.name, disk))
        .remedy(texts::restore_under_another_name_with().period())
}

/// Stops the applications and VMs that use the data, switches it, and thereby publishes the operation. After a failure the
/// state starts them again; after a success, [`resume`] starts them.
pub async fn switch(run: &mut Run, switch: &SwitchData) -> Result<(), Problem> {
    renew(run).await?;
    await_replicas(run, switch).await?;
    let state = run.call.state.clone();
    state.may_switch(switch).map_err(|rejection| run.call.refused(None, None, rejection))?;

    stop(run, &state.workloads_of(switch)).await?;
    run.publishing_step().commit(Command::SwitchData(Box::new(switch.clone()))).await
}

/// Waits until each restored database has the replica that its commits need, because its clients would wait as long.
pub(crate) async fn await_replicas(run: &mut Run, switch: &SwitchData) -> Result<(), Problem> {
    let started_at = Instant::now();
    for subject in run.call.made(run.record())?.created.clone() {
        let Subject::Resource(ResourceKey { kind: Kind::Database, id }) = subject else { continue };
        let pair = switch.replacements.iter().find(|replacement| replacement.with == id);

        while let Some((database, status)) = run.call.state.database_with_status(id) {
            let has_replica = database.may_be_alone() || status.confirmed().next().is_some();
            if has_replica && !run.call.state.database_awaits_data(id) {
                break;
            }

            let state = &run.call.state;
            let no_room = if status.members.len() < 2 { obstacle(state, id, database, status) } else { None };
            // A city that has lost its other servers can still restore a database.
            if no_room.is_some() && pair.is_none_or(|pair| !state.takes_writes(pair.present.id)) {
                break;
            }

            let why = texts::restored_database_lacks_replica(&state.title(subject));
            // Allow one second for each MiB of the copy.
            let copying_s = if no_room.is_some() { 0 } else { database.resources.disk_mib };
            if started_at.elapsed() > REPLICA_WITHIN + Duration::from_secs(copying_s) {
                let problem = Problem::new(Code::NoRoom, why)
                    .remedy(texts::free_some_or_add_server().colon(&"scpctl node list"));
                return Err(match no_room {
                    Some(reason) => problem.reason(reason),
                    None => problem,
                });
            }

            waiting(run, Some(why.into()));
            await_change(run).await?;
        }
    }
    Ok(())
}

/// Starts what [`switch`] has stopped, and reports the command that undoes the restore. Returns the services that have to work.
pub async fn resume(run: &mut Run, switch: &SwitchData) -> Result<Vec<Subject>, Problem> {
    renew(run).await?;
    let stopped = run.call.made(run.record())?.stopped.clone();
    set_power(run, &stopped, Power::Running).await?;

    // An earlier attempt may have started some, so ask which workloads use the new data.
    let state = &run.call.state;
    let mut switched = switch.clone();
    let mut services = Vec::new();
    for store in switched.replacements.iter_mut().filter(|replacement| replacement.present.kind != Kind::App)
    {
        store.present = store.key();
        services.push(Subject::Resource(store.present));
    }
    let workloads = state.workloads_of(&switched).into_iter();
    services.extend(workloads.filter(|workload| state.power_change(*workload, Power::Stopped).is_some()));

    // A store's id is preferred. An application stays, and its replacement has become the trash entry.
    let store = switch.replacements.iter().map(|pair| pair.present).find(|key| key.kind != Kind::App);
    let first = switch.replacements.first().map(|pair| pair.key());
    let entry = store.or(first).and_then(|key| state.trashed(Subject::Resource(key)));
    if let Some(entry) = entry
        && let Some(trashed) = &entry.trashed
        && let Some(object) = state.saved_object(switched_object(state, switch))
    {
        let until = Time(trashed.expires_at);
        let restore = ["scpctl restore", object.kind.word(), object.name.as_str()].join(" ");
        let project = project_reference(state, run.call.made(entry.project)?).name;
        let command = format!("{restore} --project {project} --from-trash {}", former_state_id(entry));
        note(run, texts::former_state_is_in_trash(&until).colon(&command));
    }

    Ok(services)
}

/// The id of the state that a trash entry is a part of. One application is the entry of every switch back and forth, so its
/// id names a state only together with the switch's index.
pub fn former_state_id(entry: &Resource) -> String {
    match entry.trashed.as_ref().and_then(|trashed| trashed.set_aside) {
        Some(mark) if entry.key().kind == Kind::App => format!("{}.{}", entry.id, mark.index),
        Some(_) | None => entry.id.to_string(),
    }
}

/// The object that has the subject's name after a switch.
pub(super) fn switched_object(state: &State, switch: &SwitchData) -> Subject {
    let own = switch
        .replacements
        .iter()
        .find(|replacement| Subject::Resource(replacement.present) == switch.subject);
    match own {
        Some(replacement) if state.is_trashed(switch.subject) => Subject::Resource(replacement.key()),
        Some(_) | None => switch.subject,
    }
}

async fn set_power(run: &mut Run, workloads: &[Subject], power: Power) -> Result<(), Problem> {
    for workload in workloads {
        if let Some(command) = run.call.state.power_change(*workload, power) {
            run.commit(command).await?;
        }
    }
    Ok(())
}

/// Stops the workloads in an orderly way, so that all their writes reach the data that is set aside.
pub(super) async fn stop(run: &mut Run, workloads: &[Subject]) -> Result<(), Problem> {
    renew(run).await?;
    set_power(run, workloads, Power::Stopped).await?;

    let deadline = Instant::now() + STOPS_WITHIN;
    loop {
        // Stopping an application does not end its tasks and shells.
        let state = run.call.state.clone();
        let cancellations: Vec<CancelTask> =
            workloads.iter().flat_map(|workload| open_tasks(&state, *workload)).collect();
        for cancellation in cancellations {
            run.commit(Command::CancelTask(cancellation)).await?;
        }

        let Some(busy) = workloads.iter().copied().find(|workload| run.call.state.is_at_work(*workload))
        else {
            waiting(run, None);
            return Ok(());
        };

        let why = message::switch_needs_stop(state.title(busy)).english();
        if Instant::now() > deadline {
            return Err(
                Problem::new(Code::WrongState, why).remedy(texts::see_state().colon(&"scpctl status"))
            );
        }
        waiting(run, Some(why));
        await_change(run).await?;
    }
}

fn open_tasks(state: &State, workload: Subject) -> Vec<CancelTask> {
    let Subject::Resource(key) = workload else { return Vec::new() };
    let tasks = state.app(key.id).into_iter().flat_map(|app| &app.status.tasks);
    tasks
        .filter(|(_, task)| !task.has_ended())
        .map(|(number, _)| CancelTask { app: key.id, task: *number })
        .collect()
}
