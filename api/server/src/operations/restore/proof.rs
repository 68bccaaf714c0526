//! Starts the test restores (proofs) that are due, and records their results.

use std::time::Duration;

use scp_cluster::Consistency;
use scp_model::{
    Actor, Command, Digest, Subject, Timestamp,
    backup_target::{DAY_MS, ReportTarget, RepositoryReport, SavedKind, TargetReport},
    operation::{OperationKind, OperationUpdate, Work},
};
use scp_state::State;
use tokio::time::sleep;

use super::{Purpose, Request, data};
use crate::{
    Code, Server,
    call::Call,
    operations::{Prefer, Run, run::propose, runner::WORKFLOW_ATTEMPTS_MAX, workflow},
    v1::Problem,
};

/// Interval between searches for due test restores. It is long because each search reads the entire catalog.
const INTERVAL: Duration = Duration::from_secs(300);

/// Starts due test restores (proofs), one at a time, while this node is the leader. They run with the
/// identity of this server's root user.
pub(crate) async fn start_due(server: Server) {
    loop {
        sleep(INTERVAL).await;
        if let Err(problem) = start_next(&server).await {
            tracing::warn!(code = problem.code, detail = problem.detail, "a test restore cannot start");
        }
    }
}

async fn start_next(server: &Server) -> Result<(), Problem> {
    let cluster = &server.shared.cluster;
    if cluster.leader() != Some(cluster.node()) {
        return Ok(());
    }
    let state = cluster.read(Consistency::Stale).await?.state;
    let Some(request) = next(&state, cluster.now()) else { return Ok(()) };
    let mut call = Call::of_operation(server, state, Actor::Local(cluster.node()))?;
    let work = request.work(&call);
    workflow::perform(&mut call, work, &request, Prefer::RespondAsync).await.map(drop)
}

/// Selects the next test restore. None starts during a real restore, which needs the capacity. A test that
/// ended without a result, for example by cancellation, is retried after a day.
fn next(state: &State, now: Timestamp) -> Option<Request> {
    if state.backups.targets.is_empty() || state.operations.running.values().any(|it| it.work.recreates()) {
        return None;
    }
    let point = state.proofs_due(now).into_iter().find(|point| {
        let ended = state.operations.ended.values();
        !ended
            .filter(|it| it.work.is(OperationKind::BackupProof) && now.since_ms(it.changed_at) < DAY_MS)
            .any(|it| {
                matches!(&it.work, Work::Workflow(it)
                if it.subject == point.object.subject && it.target.as_ref() == Some(&point.repository.target))
            })
    })?;
    Some(Request::new(state, &point, None, Purpose::Proof))
}

/// Records a test restore's outcome, unless it is a temporary failure that will be retried. Returns the outcome.
pub(super) async fn record(
    run: &Run,
    request: &Request,
    outcome: Result<(), Problem>,
    duration_ms: u64,
) -> Result<(), Problem> {
    let is_last = run.record().is_some_and(|it| it.attempts >= WORKFLOW_ATTEMPTS_MAX);
    if !is_last && outcome.as_ref().is_err_and(data::is_temporary) {
        return outcome;
    }
    // Commit an empty progress update, which fails if the operation was cancelled. The result report below
    // has no such check, and would record a cancellation as a failed backup.
    run.update(OperationUpdate::Progress(Default::default())).await?;
    let outcome = outcome.map_err(|it| match it.code == Code::NoRoom.text() {
        true => Problem { detail: format!("the city has no room for the test: {}", it.detail), ..it },
        false => it,
    });
    let failure = outcome.as_ref().err().map(|it| match &it.reason {
        Some(reason) => format!("{}: {reason}", it.detail),
        None => it.detail.clone(),
    });
    let (state, cluster) = (&run.call.state, run.call.cluster());
    let mut objects = vec![request.object.subject];
    // Record a success for the application's shares and databases too, but a failure only for the
    // application, so that it raises one warning.
    if failure.is_none() && request.object.kind == SavedKind::App {
        objects.extend(items(state, request));
    }
    let report = RepositoryReport::Proved { objects, duration_ms, failure };
    let report = ReportTarget {
        node: cluster.node(),
        target: request.target.clone(),
        identity: run.call.made(state.backups.targets.get(&request.target))?.access.identity.clone(),
        report: TargetReport::Repository(Some(request.project), report),
    };
    propose(cluster, &run.live, Command::ReportTarget(Box::new(report))).await?;
    outcome
}

/// The shares and databases of an application's restore point.
fn items(state: &State, request: &Request) -> Vec<Subject> {
    let repository = state.backups.repositories.get(&request.repository());
    let item =
        |text: &String| Some(repository?.catalog.get(&text.parse::<Digest>().ok()?)?.backup.item.subject);
    request.point.snapshots.iter().filter_map(item).filter(|it| matches!(it, Subject::Resource(_))).collect()
}
