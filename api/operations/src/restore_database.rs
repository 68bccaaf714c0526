//! Steps that start a database from [fetched files](scp_model::database::fetched). A later attempt may repeat each of them.
//!
//! ```text
//!   register_files ─▶ the node stores them ─▶ restore_in_place ─▶ await_start
//! ```

use std::time::Duration;

use scp_api_core::{
    authorize::{Action, Scope},
    call::{Call, derived},
    run::Run,
    view::database::{awaited, build_failure, obstacle},
};
use scp_backend::Consistency;
use scp_client::{problem::Code, v1::Problem};
use scp_model::{
    Command, Kind, Name, ProjectId, ResourceId, ResourceKey, Timestamp,
    command::{DatabaseStep, StepDatabase},
    database::{
        Database, MemberPhase,
        fetched::{DatabaseDescription, FetchedFiles, RESTORE_AWAITS_LOG, RESTORE_REFUSED, RESTORE_REMEDY},
    },
    operation::{OperationKind, OperationUpdate},
    resource::Resource,
};
use tokio::time::{Instant, sleep};

use super::POLL_INTERVAL;

/// A restore fails when no database member has worked on it for this long. Time spent building the engine's
/// root file system does not count.
const IDLE_MAX: Duration = Duration::from_secs(10 * 60);
/// How long an export's copy waits for a server with capacity. It is short, because the export can dump the original.
const EXPORT_UNPLACED_MAX: Duration = Duration::from_secs(60);
/// A restore that is idle for this long reports what it waits for, so that its client's `--timeout` applies.
const IDLE_REPORTED_AFTER: Duration = Duration::from_secs(20);
/// Base timeout for the engine's recovery. It is long because engines report no progress. As in a test
/// restore, one second is added for each MiB of the database's disk.
const WITHIN_MIN: Duration = Duration::from_secs(12 * 3600);

/// Records that this node stores files of the backup chain that started at `chain`, and returns their id.
/// `database` is the database to be restored from them.
pub async fn register_files(
    run: &Run,
    project: ProjectId,
    database: ResourceId,
    name: Name,
    chain: Timestamp,
) -> Result<ResourceId, Problem> {
    run.call.may(Action::ResourceManage, Scope::Project(project))?;
    let operation = run.call.made(run.record())?.id;
    let files = ResourceId(derived(operation.0, &[&database.0.as_bytes()[..], &chain.0.to_be_bytes()[..]]));
    run.update(OperationUpdate::Fetch { files, project, name }).await?;
    Ok(files)
}

fn find(call: &Call, id: ResourceId) -> Result<&Resource, Problem> {
    call.find_resource(Kind::Database, &id.to_string(), None)
}

async fn commit_step(run: &mut Run, database: ResourceId, step: DatabaseStep) -> Result<(), Problem> {
    let project = find(&run.call, database)?.project;
    run.call.may(Action::ResourceManage, project.map_or(Scope::City, Scope::Project))?;
    run.commit(Command::StepDatabase(Box::new(StepDatabase { database, step }))).await
}

/// Starts a lost database from the fetched backup files. It keeps its current settings, but takes the backup's engine version.
pub async fn restore_in_place(
    run: &mut Run,
    database: ResourceId,
    original: &DatabaseDescription,
    files: FetchedFiles,
) -> Result<(), Problem> {
    commit_step(run, database, DatabaseStep::Restore { files, version: original.version.clone() }).await
}

/// Marks a database that has not started as lost again, so that another backup can be tried.
pub async fn abandon(run: &mut Run, database: ResourceId) -> Result<(), Problem> {
    commit_step(run, database, DatabaseStep::AbandonRestore).await
}

/// Returns when the primary serves the restored data. Its replicas are copied afterwards.
pub async fn await_start(run: &mut Run, id: ResourceId) -> Result<(), Problem> {
    let started_at = Instant::now();
    let mut active_at = Instant::now();
    let is_for_export = run.record().is_some_and(|record| record.work.is(OperationKind::ExportDownload));
    let unplaced_max = if is_for_export { EXPORT_UNPLACED_MAX } else { IDLE_MAX };

    loop {
        run.call.renew(Consistency::Stale).await?;
        let state = &run.call.state;
        let not_found = || Problem::not_found("database", &id.to_string());
        let resource =
            state.resources.get(&ResourceKey { kind: Kind::Database, id }).ok_or_else(not_found)?;
        let spec = state.spec_of::<Database>(id).ok_or_else(not_found)?;
        let status = state.storage.databases.get(&id).ok_or_else(not_found)?;
        if status.is_lost() || resource.is_trashed() {
            return Err(not_started(run, resource, "it was deleted, or its restore was abandoned"));
        }

        if !status.is_restoring {
            run.live.send_modify(|live| live.report.waiting_for = None);
            return Ok(());
        }

        let primary = status.primary.filter(|node| state.nodes.get(node).is_some_and(|node| node.is_up()));
        let primary = primary.and_then(|node| status.members.get(&node));
        let awaited_runtime = awaited(state, spec, status);
        let build_failure = build_failure(state, resource, awaited_runtime);
        let obstacle = obstacle(state, id, spec, status).map(String::from);
        let is_building = awaited_runtime.is_some() && build_failure.is_none();

        let awaits_log =
            primary.is_some_and(|primary| primary.message.as_deref() == Some(RESTORE_AWAITS_LOG));
        let is_starting = primary.is_some_and(|primary| primary.phase == MemberPhase::Starting);
        if is_building || awaits_log || is_starting {
            active_at = Instant::now();
        }

        let why = primary.and_then(|primary| primary.message.clone()).or(build_failure).or(obstacle);
        let why = why.as_deref().unwrap_or("the server of its primary is down");
        let waiting_for = if active_at.elapsed() > IDLE_REPORTED_AFTER { Some(why.to_owned()) } else { None };
        run.live.send_modify(|live| live.report.waiting_for = waiting_for);

        if status.members.is_empty() && active_at.elapsed() > unplaced_max {
            return Err(Problem::new(
                Code::NoRoom,
                format!("no server has taken database {}", resource.name),
            )
            .reason(why)
            .remedy("Check the servers, and repeat the restore: scpctl node list"));
        }

        if why.starts_with(RESTORE_REFUSED) || active_at.elapsed() > IDLE_MAX {
            return Err(not_started(run, resource, why));
        }
        if started_at.elapsed() > WITHIN_MIN + Duration::from_secs(spec.resources.disk_mib) {
            return Err(not_started(run, resource, "the recovery of its engine does not end"));
        }

        sleep(POLL_INTERVAL).await;
    }
}

fn not_started(run: &Run, database: &Resource, why: &str) -> Problem {
    let (why, remedy) =
        why.split_once(RESTORE_REMEDY).unwrap_or((why, "Remove the cause, and repeat the restore."));
    if run.record().is_some_and(|record| record.work.is(OperationKind::DatabaseRestore)) {
        return Problem::new(Code::Failed, format!("database {} was not restored", database.name))
            .reason(why)
            .remedy(remedy);
    }

    // Replace the remedy that the database member reported. It refers to a source database, which a restore
    // from fetched files does not have.
    Problem::new(Code::Failed, format!("database {} did not start from its backup", database.name))
        .reason(why)
        .remedy("Remove the cause and repeat the restore, or choose another backup: scpctl backup list")
}
