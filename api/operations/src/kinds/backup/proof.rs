//! Test restores (proofs), and the loop that starts those that are due.

use std::time::Duration;

use async_trait::async_trait;
use scp_api_core::{call::Call, run::Run, shared::Server};
use scp_backend::Consistency;
use scp_client::v1::Problem;
use scp_model::{
    Actor, Timestamp,
    backup::target::DAY_MS,
    operation::{OperationKind, Work, Workflow},
};
use scp_state::State;
use serde_json::Value;
use tokio::time::sleep;

use crate::{
    Steps,
    restore::{self, Purpose, Request},
};

/// Interval between searches for due test restores. It is long because each search reads the entire catalog.
const INTERVAL: Duration = Duration::from_secs(300);

pub(crate) struct BackupProofSteps;

#[async_trait]
impl Steps for BackupProofSteps {
    const KIND: OperationKind = OperationKind::BackupProof;
    type Parameters = Request;

    async fn run(run: &mut Run, work: &Workflow) -> Result<Value, Problem> {
        let request = Self::parameters(run, work)?;
        restore::execute(run, work, request).await
    }
}

/// Starts due test restores (proofs), one at a time, while this node is the leader. They run with the
/// identity of this server's root user.
pub(crate) async fn start_due(server: Server) {
    loop {
        sleep(INTERVAL).await;
        if let Err(problem) = start_next(&server).await {
            tracing::warn!(
                code = problem.code,
                detail = problem.detail.as_str(),
                "a test restore cannot start"
            );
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
    BackupProofSteps::start(&mut call, work, &request).await
}

/// Selects the next test restore. None starts during a real restore, which needs the capacity. A test that
/// ended without a result, for example by cancellation, is retried after a day.
fn next(state: &State, now: Timestamp) -> Option<Request> {
    if state.backups.targets.is_empty()
        || state.operations.running.values().any(|operation| operation.work.recreates())
    {
        return None;
    }

    let point = state.proofs_due(now).into_iter().find(|point| {
        let mut recent =
            state.operations.ended.values().filter(|operation| now.since_ms(operation.changed_at) < DAY_MS);
        !recent.any(|operation| {
            let Work::Workflow(work) = &operation.work else { return false };
            work.kind == OperationKind::BackupProof
                && work.subject == point.object.subject
                && work.target.as_ref() == Some(&point.repository.target)
        })
    })?;
    Some(Request::new(state, &point, None, Purpose::Proof))
}
