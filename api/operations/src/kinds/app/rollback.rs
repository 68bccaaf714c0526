//! A rollback with data: an application returns to a [restore point](super::point).
//!
//! ```text
//! restore the databases as stand-ins ─▶ publish ─▶ stop ─▶ snapshot ─▶ revert the share ─▶ switch ─▶ new release ─▶ start
//! ```
//! The former databases and the new snapshot have the newer data, so a second rollback undoes the first. The return of a
//! [failed update](super::failed_update) uses the same steps, without a stop, a new release and a start.

use std::collections::BTreeMap;

use async_trait::async_trait;
use scp_api_core::{authorize::Action, resource::scope, run::Run, view::database::obstacle};
use scp_backend::Consensus;
use scp_client::{
    problem::Code,
    v1::{self, Problem},
};
use scp_model::{
    Actor, Command, Digest, ImageId, Kind, Name, Proposal, Report, RequestId, ResourceId, ResourceKey,
    Timestamp, Unit,
    app::{App, Template},
    command::{CancelTask, ChangeResource, CreateResource, DeleteResource},
    database::{Database, Encryption, Restore},
    fact::ReportBatch,
    operation::{OperationKind, OperationUpdate, Workflow},
    resource::Spec,
    unit::sandbox::Power,
    volume::{
        Volume,
        snapshot::{SnapshotOwner, SnapshotReport},
    },
};
use scp_state::{State, apps::AppRecord};
use scp_workflow::Host;
use serde_json::Value;
use tokio::time::Instant;
use uuid::Uuid;

use super::point::{Plan, next_number, refused};
use crate::{
    Runner, Steps,
    admission::{revert::have_not_failed, rollback},
    restore::{
        data::{await_change, renew},
        in_place::await_replicas,
    },
    texts,
};

/// Base timeout, which outlasts the failover of a server. A revert also gets a second for each MiB of the
/// share.
pub(super) const WAIT_S: u64 = 600;
/// How long the return of a failed update waits for servers to take a restored database.
const PLACEMENT_S: u64 = 15;

impl Plan {
    pub(super) fn app<'a>(&self, run: &'a Run) -> Result<AppRecord<'a>, Problem> {
        run.call.state.app(self.app).ok_or_else(|| Problem::not_found("app", &self.app.to_string()))
    }

    /// The command that restores the database `of` to the snapshot's moment.
    fn copy_database(&self, run: &Run, of: ResourceId, id: ResourceId) -> Result<Command, Problem> {
        let resource = run.call.find_resource(Kind::Database, &of.to_string(), None)?;
        let present = run.call.made(run.call.state.spec_of::<Database>(of))?;
        let old = &resource.name;

        // The backups of a moment before a switch are with the database that the switch has set aside.
        let of = resource.holder_at(self.at).unwrap_or(of);
        let source = run.call.state.spec_of::<Database>(of);
        let Some(source) = source.filter(|source| source.period().contains(self.at)) else {
            let why = format!("has database {old}, which was upgraded or restored after the snapshot");
            return Err(refused(&self.app(run)?.resource.name, &why));
        };

        let name = Name::new(format!("{old}-r{}", self.next))
            .map_err(|error| Problem::invalid_field("database", error.to_string()))?;
        let copy = Database {
            users: present.users.clone(),
            read_only_users: present.read_only_users.clone(),
            ..restored_database(of, source, self.at)
        };

        if !self.keeps_names {
            run.say(format!("Database {old} is restored as {name}."));
        }
        Ok(Command::CreateResource(Box::new(CreateResource {
            id,
            name,
            project: resource.project,
            spec: Spec::Database(copy),
        })))
    }

    pub(super) async fn create_databases(&self, run: &mut Run, work: &Workflow) -> Result<(), Problem> {
        for &(of, id) in &self.databases {
            if run.call.state.spec_of::<Database>(id).is_none() {
                let create = self.copy_database(run, of, id)?;
                run.commit(create).await?;
            }

            // The application is down meanwhile, so do not wait for capacity.
            if self.is_automatic {
                let overdue = Problem::new(Code::NoRoom, texts::no_room_for_returned_database(&work.name))
                    .remedy(texts::free_some_or_add_server().colon(&"scpctl node list"));
                wait(run, PLACEMENT_S, &move |state| has_room(state, id), overdue).await?;
            }
        }

        Ok(())
    }

    /// Waits until the restored databases serve clients. They are restored side by side.
    pub(super) async fn await_databases(&self, run: &Run, work: &Workflow) -> Result<(), Problem> {
        for &(_, id) in &self.databases {
            let host = Runner::new(run, work)?;
            let database = run.call.state.spec_of::<Database>(id);
            host.extend_wait(WAIT_S + database.map_or(0, |database| database.resources.disk_mib));
            scp_workflow::wait::database(&host, host.client().await?, &id.to_string()).await?;
        }

        Ok(())
    }

    /// Waits until the restored databases can take the places of the present ones.
    pub(super) async fn complete_databases(&self, run: &mut Run, work: &Workflow) -> Result<(), Problem> {
        self.await_databases(run, work).await?;
        renew(run).await?;
        match self.pending_switch(&run.call.state) {
            Some(switch) => await_replicas(run, &switch).await,
            None => Ok(()),
        }
    }

    fn template(&self, run: &Run) -> Result<Template, Problem> {
        let state = &run.call.state;
        let app = self.app(run)?;
        let release =
            if next_number(app) == self.next { app.status.releases.get(&self.release) } else { None };
        let release =
            release.ok_or_else(|| refused(&app.resource.name, "has got another release meanwhile"))?;
        let mut template = rollback::restored(state, &app.spec.template, release);
        template.restarts += 1;
        if self.keeps_names {
            return Ok(template);
        }

        let copies: BTreeMap<ResourceId, ResourceId> = self.databases.iter().copied().collect();
        for (engine, former) in &release.template.databases {
            // Prefer the application's current database binding, because the restored database has the
            // original's current passwords, not the old ones.
            let current =
                template.databases.get(engine).filter(|database| database.database == former.database);
            let mut binding = current.unwrap_or(former).clone();
            let original = run.call.find_resource(Kind::Database, &former.database.to_string(), None)?;
            binding.former_hosts.extend(state.database_hosts(original));

            // Also block the original database's IP addresses, so that the rolled-back application cannot reach its newer data.
            let addresses = &run.call.made(state.spec_of::<Database>(former.database))?.addresses;
            binding.former_hosts.extend(addresses.iter().map(ToString::to_string));
            binding.database = *run.call.made(copies.get(&former.database))?;
            template.databases.insert(*engine, binding);
        }

        Ok(template)
    }

    /// Builds the command that starts or stops the application, and replaces its template if one is given.
    fn change(&self, run: &Run, power: Power, template: Option<Template>) -> Result<Command, Problem> {
        let app = self.app(run)?;
        let template = template.unwrap_or_else(|| app.spec.template.clone());
        let spec = Spec::App(App { power, template, ..app.spec.clone() });
        Ok(Command::ChangeResource(Box::new(ChangeResource {
            id: self.app,
            basis: app.resource.generation,
            spec,
        })))
    }

    /// Takes a snapshot of the current files before they are rolled back, unless an earlier attempt has.
    /// Returns its id if this attempt took it.
    pub(super) async fn save_files(&self, run: &mut Run, name: &Name) -> Result<Option<ImageId>, Problem> {
        let Self { app, share, .. } = *self;
        let has_stopped = move |state: &State| {
            state.app(app).is_none_or(|app| app.status.instances.is_empty())
                && !state
                    .nodes_up()
                    .flat_map(|node| state.evictions_on(node.id))
                    .any(|eviction| matches!(eviction.unit, Unit::Instance(key) if key.app == app))
        };

        // Look for running tasks and shells too: stopping the application does not end them, and they would
        // keep the share in use.
        let task_of = move |state: &State| {
            state.app(app)?.status.tasks.iter().find(|(_, task)| !task.has_ended()).map(|(number, _)| *number)
        };
        loop {
            let overdue = refused(name, "is stopped, but still has an instance or a task");
            wait(run, WAIT_S, &|state| has_stopped(state) || task_of(state).is_some(), overdue).await?;
            let Some(task) = task_of(&run.call.state) else { break };
            run.commit(Command::CancelTask(CancelTask { app, task })).await?;
            run.say(format!("Task {task} was cancelled, because it used the files."));
        }

        let Some(share) = share else { return Ok(None) };
        let status = run.call.made(run.call.state.storage.volumes.get(&share))?;
        if status.snapshots.iter().any(|snapshot| snapshot.owner == self.owner() && snapshot.is_taken) {
            return Ok(None);
        }

        match run.call.cluster().take_snapshot(None, &[share], self.owner()).await.map_err(Problem::from) {
            Ok(taken) => Ok(taken.map(|snapshot| snapshot.id)),
            // Abandon the rollback only after a permanent error. After any other, the operation is retried.
            Err(problem) if problem.status < 500 => self.abandon(run, None).await.and(Err(problem)),
            Err(problem) => Err(problem),
        }
    }

    pub(super) fn owner(&self) -> SnapshotOwner {
        SnapshotOwner::Release { app: self.app, live: self.live, next: self.next }
    }

    /// Abandons a rollback that has not changed the files yet, and restarts the live release. Removes this
    /// rollback's snapshot, which the next rollback or push would mistake for its own. Also deletes the
    /// restored databases, to free their names for the next rollback.
    pub(super) async fn abandon(&self, run: &mut Run, taken: Option<ImageId>) -> Result<(), Problem> {
        renew(run).await?;
        if let Some(share) = self.share {
            let status = run.call.made(run.call.state.storage.volumes.get(&share))?;
            let own = status.snapshots.iter().filter(|snapshot| snapshot.owner == self.owner());
            let own = own
                .filter(|snapshot| !snapshot.is_taken || Some(snapshot.id) == taken)
                .map(|snapshot| (share, snapshot.id));
            let own = own.collect();
            discard_snapshots(run.call.cluster(), own).await?;
        }

        if !self.is_automatic {
            let start = self.change(run, Power::Running, None)?;
            run.commit(start).await?;
        }

        for &(_, id) in &self.databases {
            if run.call.state.spec_of::<Database>(id).is_some() {
                let key = ResourceKey { kind: Kind::Database, id };
                run.commit(Command::DeleteResource(DeleteResource { key })).await?;
            }
        }

        Ok(())
    }

    /// Reverts the share to the restore point, or abandons the rollback.
    pub(super) async fn revert_files(
        &self,
        run: &mut Run,
        name: &Name,
        taken: Option<ImageId>,
    ) -> Result<(), Problem> {
        let Some(share) = self.share else { return Ok(()) };
        let begun = begin_revert(run, share, self.snapshot).await;

        // The revert is refused if a task has started since the snapshot. Abandon the rollback then, but only
        // if this attempt took the snapshot, which proves that the files have not been reverted yet.
        if taken.is_some() && begun.as_ref().is_err_and(|error| error.status < 500) {
            self.abandon(run, taken).await?;
        }
        begun?;

        await_revert(run, name, share).await?;
        match have_not_failed(&run.call.state, &[share]) {
            Ok(()) => Ok(()),
            Err(problem) => self.abandon(run, taken).await.and(Err(problem)),
        }
    }

    /// Sets the present files and databases aside, and puts those of the restore point in their place.
    async fn replace_data(&self, run: &mut Run, name: &Name) -> Result<(), Problem> {
        let taken = self.save_files(run, name).await?;

        // Try the switch first, so that the files do not return without the databases.
        renew(run).await?;
        let switch = self.pending_switch(&run.call.state).map(|switch| Command::SwitchData(Box::new(switch)));
        let tried = switch.clone().map_or(Ok(()), |switch| run.try_out(switch));
        if let Err(problem) = tried {
            return self.abandon(run, taken).await.and(Err(problem));
        }

        self.revert_files(run, name, taken).await?;
        match switch {
            Some(switch) => run.commit(switch).await,
            None => Ok(()),
        }
    }
}

pub(super) async fn begin_revert(run: &mut Run, share: ResourceId, snapshot: ImageId) -> Result<(), Problem> {
    let basis = run.call.find_resource(Kind::Volume, &share.to_string(), None)?.generation;
    let volume = *run.call.made(run.call.state.spec_of::<Volume>(share))?;
    let spec = Spec::Volume(Volume { image: Some(snapshot), ..volume });
    run.commit(Command::ChangeResource(Box::new(ChangeResource { id: share, basis, spec }))).await
}

pub(super) async fn await_revert(run: &mut Run, name: &Name, share: ResourceId) -> Result<(), Problem> {
    let size_mib = run.call.made(run.call.state.spec_of::<Volume>(share))?.size_mib;
    let overdue = refused(name, "is stopped, and the revert of its share does not end");
    wait(run, WAIT_S + size_mib, &move |state| !state.is_reverting(share), overdue).await
}

/// A new database that starts from the backups of `of`, whose spec is `source`, as they were at `at`.
pub(super) fn restored_database(of: ResourceId, source: &Database, at: Timestamp) -> Database {
    let Database { secret, encryption, .. } = *source;

    Database {
        addresses: Default::default(),
        restarts: 0,
        outside: None,
        secret: Digest(rand::random()),
        full_after: Timestamp(0),
        from: Some(Restore {
            of,
            secret,
            to: Some(at),
            aside: None,
            encryption,
            period: source.period(),
            at_least: Timestamp(0),
        }),
        former_versions: Vec::new(),
        restored_at: Timestamp(0),
        main_schema: None,
        kept_moments: Default::default(),
        encryption: if encryption == Encryption::Off { encryption } else { Encryption::FromCreation },
        ..source.clone()
    }
}

/// Whether a restored database has a member, and room for the replica that its commits need.
fn has_room(state: &State, id: ResourceId) -> bool {
    state.database_with_status(id).is_some_and(|(database, status)| match status.members.len() {
        0 => false,
        1 => database.may_be_alone() || obstacle(state, id, database, status).is_none(),
        _ => true,
    })
}

pub(super) async fn wait(
    run: &mut Run,
    limit_s: u64,
    is_done: &(dyn Fn(&State) -> bool + Sync),
    overdue: Problem,
) -> Result<(), Problem> {
    let started = Instant::now();
    while !is_done(&run.call.state) {
        if started.elapsed().as_secs() > limit_s {
            return Err(overdue);
        }
        await_change(run).await?;
    }

    Ok(())
}

pub struct AppRollbackSteps;

#[async_trait]
impl Steps for AppRollbackSteps {
    const KIND: OperationKind = OperationKind::AppRollback;
    type Parameters = Plan;

    async fn run(run: &mut Run, work: &Workflow) -> Result<Value, Problem> {
        run.call.may(Action::ResourceManage, scope(work.project))?;
        let plan = Self::parameters(run, work)?;
        run.say(plan.announcement(&work.name).period().into());
        if plan.is_automatic {
            return plan.undo_update(run, work).await.map(|()| Value::Null);
        }

        let has_release =
            run.record().is_some_and(|record| record.is_published) && next_number(plan.app(run)?) > plan.next;
        if !has_release {
            plan.create_databases(run, work).await?;
            plan.complete_databases(run, work).await?;
            // Do a dry run first, so that any refusal comes while the application is still running.
            run.call.step().try_out(plan.change(run, Power::Stopped, Some(plan.template(run)?))?)?;
            run.update(OperationUpdate::Publish).await?;

            let stop = plan.change(run, Power::Stopped, None)?;
            run.commit(stop).await?;

            plan.replace_data(run, &work.name).await?;
            let release = plan.change(run, Power::Stopped, Some(plan.template(run)?))?;
            run.commit(release).await?;
        }

        run.update(OperationUpdate::FilesReverted(plan.app)).await?;
        let start = plan.change(run, Power::Running, None)?;
        run.commit(start).await?;

        for (of, _) in &plan.databases {
            if !plan.keeps_names
                && let Ok(old) = run.call.find_resource(Kind::Database, &of.to_string(), None)
            {
                let old = &old.name;
                run.say(format!(
                    "Database {old} keeps the newer data until you delete it: scpctl db delete {of}"
                ));
            }
        }

        run.say(format!("The data is as release {} left it at {}.", plan.release, v1::Time(plan.at)));
        Ok(Value::Null)
    }
}

/// Discards volume snapshots for which no image was created.
async fn discard_snapshots(
    cluster: &dyn Consensus,
    snapshots: Vec<(ResourceId, ImageId)>,
) -> Result<(), Problem> {
    let discard = |(volume, id)| Report::Snapshot { volume, id, report: SnapshotReport::Discard };
    let reports: Vec<Report> = snapshots.into_iter().map(discard).collect();
    if !reports.is_empty() {
        let node = cluster.node();
        let request = RequestId(Uuid::new_v4());
        let command = Command::Report(ReportBatch { node, reports });
        cluster
            .propose(Proposal { request, actor: Actor::Node(node), time: cluster.now(), command })
            .await?
            .result?;
    }

    Ok(())
}
