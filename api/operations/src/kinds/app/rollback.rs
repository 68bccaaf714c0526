//! A rollback with data: a persistent application returns to the snapshot from before a push.
//!
//! ```text
//! restore the databases as new ones ─▶ publish ─▶ stop ─▶ snapshot ─▶ revert the share ─▶ new release ─▶ start
//! ```
//! The former databases stay, and the new snapshot has the newer files, so a second rollback undoes the first.

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;
use scp_api_core::{authorize::Action, resource::scope, run::Run};
use scp_backend::Consensus;
use scp_client::{
    problem::Code,
    v1::{self, Problem},
};
use scp_model::{
    Actor, Command, Digest, ImageId, Kind, Name, Proposal, Report, RequestId, ResourceId, ResourceKey, Text,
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
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use crate::{
    Runner, Steps,
    admission::{revert::have_not_failed, rollback},
    restore::data::renew,
    texts,
};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Base timeout, which outlasts the failover of a server. A revert also gets a second for each MiB of the
/// share.
const WAIT_S: u64 = 600;

#[derive(Serialize, Deserialize)]
pub struct Plan {
    app: ResourceId,
    share: ResourceId,
    snapshot: ImageId,
    at: Timestamp,
    /// The release to return to.
    release: u64,
    live: u64,
    /// The release that the rollback creates.
    next: u64,
    /// The databases of `release`, each with the id of its restored copy.
    databases: Vec<(ResourceId, ResourceId)>,
}

fn refused(name: &Name, why: &str) -> Problem {
    wrong_state(name, format!("app {name} {why}").into())
}

fn wrong_state(name: &Name, detail: Text) -> Problem {
    Problem::new(Code::WrongState, detail)
        .remedy(texts::see_state().colon(&format!("scpctl app show {name}")))
}

fn next_number(app: AppRecord<'_>) -> u64 {
    app.status.releases.keys().next_back().map_or(1, |last| last + 1)
}

impl Plan {
    /// Plans a rollback to the newest snapshot of the release `wanted`, or to that of the latest push.
    fn from_snapshot(state: &State, app: AppRecord<'_>, wanted: Option<u64>) -> Option<Self> {
        let id = app.resource.id;
        let share = app.spec.template.persistence.as_ref()?.share;
        let status = state.storage.volumes.get(&share)?;
        let (snapshot, release, pushed) = status.snapshots.iter().rev().find_map(|snapshot| {
            let SnapshotOwner::Release { app, live, next } = snapshot.owner else { return None };
            (app == id && wanted.is_none_or(|wanted| wanted == live)).then_some((snapshot, live, next))
        })?;

        // If no release was requested, the snapshot must be from the latest push. A push takes no snapshot when the
        // volume is at its snapshot limit, and the rollback must not fall back to an earlier push's data.
        let package = |number: u64| app.status.releases.get(&number).map(|release| release.template.package);
        if wanted.is_none() && ![release, pushed].map(package).contains(&package(app.status.live?)) {
            return None;
        }

        let bindings = app.status.releases.get(&release)?.template.databases.values();
        let databases = bindings.map(|binding| (binding.database, ResourceId(Uuid::now_v7()))).collect();
        let live = app.status.live?;
        let next = next_number(app);
        let at = snapshot.at;
        let plan = Self { app: id, share, snapshot: snapshot.id, at, release, live, next, databases };
        (!state.snapshot_sources(status, snapshot).is_empty()).then_some(plan)
    }

    pub fn new(state: &State, app: AppRecord<'_>, wanted: Option<u64>) -> Result<Self, Problem> {
        let id = app.resource.id;
        let name = &app.resource.name;
        let plan = Self::from_snapshot(state, app, wanted).ok_or_else(|| {
            wrong_state(name, texts::app_has_no_snapshot_release(name))
                .reason(texts::persistent_application_keeps_snapshots_from())
                .remedy(texts::restore_backup_instead().colon(&"scpctl backup list"))
        })?;

        if app.status.next.is_some() {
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

        let shares_data = |template: &Template| {
            template.shares().any(|share| share == plan.share)
                || template
                    .databases
                    .values()
                    .any(|binding| plan.databases.iter().any(|(own, _)| *own == binding.database))
        };

        if let Some(other) = state.apps().find(|app| app.resource.id != id && shares_data(&app.spec.template))
        {
            return Err(refused(name, &format!("shares its data with app {}", other.resource.name)));
        }

        Ok(plan)
    }

    fn app<'a>(&self, run: &'a Run) -> Result<AppRecord<'a>, Problem> {
        run.call.state.app(self.app).ok_or_else(|| Problem::not_found("app", &self.app.to_string()))
    }

    /// The command that restores the database `of` to the snapshot's moment.
    fn copy_database(&self, run: &Run, of: ResourceId, id: ResourceId) -> Result<Command, Problem> {
        let resource = run.call.find_resource(Kind::Database, &of.to_string(), None)?;
        let source = run.call.made(run.call.state.spec_of::<Database>(of))?;
        let old = &resource.name;
        if !source.period().contains(self.at) {
            let why = format!("has database {old}, which was upgraded or restored after the snapshot");
            return Err(refused(&self.app(run)?.resource.name, &why));
        }

        let name = Name::new(format!("{old}-r{}", self.next))
            .map_err(|error| Problem::invalid_field("database", error.to_string()))?;
        let Database { secret, encryption, .. } = *source;

        let copy = Database {
            addresses: Default::default(),
            restarts: 0,
            outside: None,
            secret: Digest(rand::random()),
            full_after: Timestamp(0),
            from: Some(Restore {
                of,
                secret,
                to: Some(self.at),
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
        };

        run.say(format!("Database {old} is restored as {name}."));
        Ok(Command::CreateResource(Box::new(CreateResource {
            id,
            name,
            project: resource.project,
            spec: Spec::Database(copy),
        })))
    }

    async fn restore_databases(&self, run: &mut Run, work: &Workflow) -> Result<(), Problem> {
        for &(of, id) in &self.databases {
            if run.call.state.spec_of::<Database>(id).is_none() {
                let create = self.copy_database(run, of, id)?;
                run.commit(create).await?;
            }

            let host = Runner::new(run, work)?;
            let database = run.call.state.spec_of::<Database>(id);
            host.extend_wait(WAIT_S + database.map_or(0, |database| database.resources.disk_mib));
            scp_workflow::wait::database(&host, host.client().await?, &id.to_string()).await?;
        }
        renew(run).await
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

        let copies: BTreeMap<ResourceId, ResourceId> = self.databases.iter().copied().collect();
        for (engine, former) in &release.template.databases {
            // Prefer the application's current database binding, because the restored database has the
            // original's current passwords, not the old ones.
            let current =
                template.databases.get(engine).filter(|database| database.database == former.database);
            let mut binding = current.unwrap_or(former).clone();
            let original = run.call.find_resource(Kind::Database, &former.database.to_string(), None)?;
            binding.former_hosts.extend([state.database_name(original), format!("{}.db", original.name)]);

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
    async fn save_files(&self, run: &mut Run, name: &Name) -> Result<Option<ImageId>, Problem> {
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

    fn owner(&self) -> SnapshotOwner {
        SnapshotOwner::Release { app: self.app, live: self.live, next: self.next }
    }

    /// Abandons a rollback that has not changed the files yet, and restarts the live release. Removes this
    /// rollback's snapshot, which the next rollback or push would mistake for its own. Also deletes the
    /// restored databases, to free their names for the next rollback.
    async fn abandon(&self, run: &mut Run, taken: Option<ImageId>) -> Result<(), Problem> {
        renew(run).await?;
        let status = run.call.made(run.call.state.storage.volumes.get(&self.share))?;
        let own = status.snapshots.iter().filter(|snapshot| snapshot.owner == self.owner());
        let own = own
            .filter(|snapshot| !snapshot.is_taken || Some(snapshot.id) == taken)
            .map(|snapshot| (self.share, snapshot.id));
        let own = own.collect();
        discard_snapshots(run.call.cluster(), own).await?;

        let start = self.change(run, Power::Running, None)?;
        run.commit(start).await?;

        for &(_, id) in &self.databases {
            let key = ResourceKey { kind: Kind::Database, id };
            run.commit(Command::DeleteResource(DeleteResource { key })).await?;
        }

        Ok(())
    }

    async fn revert_files(&self, run: &mut Run, name: &Name, taken: Option<ImageId>) -> Result<(), Problem> {
        let share = self.share;
        let basis = run.call.find_resource(Kind::Volume, &share.to_string(), None)?.generation;
        let volume = *run.call.made(run.call.state.spec_of::<Volume>(share))?;
        let spec = Spec::Volume(Volume { image: Some(self.snapshot), ..volume });
        let begun =
            run.commit(Command::ChangeResource(Box::new(ChangeResource { id: share, basis, spec }))).await;

        // The revert is refused if a task has started since the snapshot. Abandon the rollback then, but only
        // if this attempt took the snapshot, which proves that the files have not been reverted yet.
        if taken.is_some() && begun.as_ref().is_err_and(|error| error.status < 500) {
            self.abandon(run, taken).await?;
        }
        begun?;

        let is_reverted = move |state: &State| !state.is_reverting(share);
        let overdue = refused(name, "is stopped, and the revert of its share does not end");
        wait(run, WAIT_S + volume.size_mib, &is_reverted, overdue).await
    }
}

async fn wait(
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
        sleep(POLL_INTERVAL).await;
        renew(run).await?;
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
        let has_release =
            run.record().is_some_and(|record| record.is_published) && next_number(plan.app(run)?) > plan.next;
        if !has_release {
            plan.restore_databases(run, work).await?;
            // Do a dry run first, so that any refusal comes while the application is still running.
            run.call.step().try_out(plan.change(run, Power::Stopped, Some(plan.template(run)?))?)?;
            run.update(OperationUpdate::Publish).await?;

            let stop = plan.change(run, Power::Stopped, None)?;
            run.commit(stop).await?;

            let taken = plan.save_files(run, &work.name).await?;
            plan.revert_files(run, &work.name, taken).await?;
            if let Err(problem) = have_not_failed(&run.call.state, &[plan.share]) {
                return plan.abandon(run, taken).await.and(Err(problem));
            }

            let release = plan.change(run, Power::Stopped, Some(plan.template(run)?))?;
            run.commit(release).await?;
        }

        run.update(OperationUpdate::FilesReverted(plan.app)).await?;
        let start = plan.change(run, Power::Running, None)?;
        run.commit(start).await?;

        for (of, _) in &plan.databases {
            if let Ok(old) = run.call.find_resource(Kind::Database, &of.to_string(), None) {
                let old = &old.name;
                run.say(format!(
                    "Database {old} keeps the newer data until you delete it: scpctl db delete {old}"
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
