//! Runs [operations](scp_model::operation).
//!
//! ```text
//! route: checks, resolves names ─▶ Start ─▶ waits for the end, or answers 202
//!                                    ▼
//!              runner.rs: Claim ─▶ the steps of the work, through `Run` ─▶ the last command, or Fail
//! ```
//! Each kind has a file in [`kinds`]. [`admission`] has the checks that a route makes before the start, and that a step repeats.
//! The other files are the runner, and the steps that several kinds share. The routes are a higher layer: a step that needs one
//! sends it a request in this process.
//!
//! # Guarantees
//! - Steps run with the actor's current roles, quotas and approvals, and are audited under the actor's name.
//! - An attempt stops within a second after this node has applied a cancellation or a reassignment.
//!
//! # Failure paths
//! - The city is unavailable: the runner repeats its proposal, and shows the obstacle.
//! - The runner's node fails: the scheduler assigns another, whose attempt starts at the first step.
//! - A step fails for good: the runner stores the problem, and the state undoes what the operation has created.

#![allow(clippy::result_large_err, reason = "a problem is the rare path, and becomes an answer at once")]

pub mod admission;
pub mod codes;
pub mod files;
mod host;
pub mod job;
pub mod kinds;
mod outside;
mod pull;
mod queue;
pub mod restore;
pub mod restore_database;
mod restore_image;
pub mod rollout;
mod runner;
pub mod texts;
pub mod view;
pub mod workflow;

use std::{convert::Infallible, time::Duration};

use axum::{
    extract::FromRequestParts,
    http::{HeaderValue, StatusCode, header, request::Parts},
    response::Response,
};
use futures::future::BoxFuture;
use scp_api_core::{call::Call, run::Run};
use scp_backend::Consistency;
use scp_client::{
    problem::Code,
    v1::{self, Problem},
};
use scp_model::{
    Command, NodeId, OperationId, Subject,
    operation::{ChangeOperation, OperationChange, OperationPhase, Work},
};
use tokio::time::{Instant, timeout};

pub use self::host::Runner;
pub use self::{kinds::Steps, runner::run_assigned};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A request that waits for an operation gives up once the operation has been unable to commit for this long.
/// The operation itself continues.
const BLOCKED_MAX: Duration = Duration::from_secs(60);

/// Whether the client wants to wait for the operation's result, according to its `Prefer` header (RFC 7240).
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Prefer {
    Wait,
    RespondAsync,
}

impl<S: Sync> FromRequestParts<S> for Prefer {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        let values = parts.headers.get_all(v1::PREFER).iter().filter_map(|value| value.to_str().ok());
        let is_async = values
            .flat_map(|value| value.split(','))
            .any(|preference| preference.trim().eq_ignore_ascii_case(v1::RESPOND_ASYNC));
        Ok(if is_async { Self::RespondAsync } else { Self::Wait })
    }
}

/// Executes an operation's work. An operation that copies data is marked as succeeded by its last command; a
/// workflow is marked after its steps return.
fn execute<'a>(run: &'a mut Run, work: &'a Work) -> BoxFuture<'a, Result<(), Problem>> {
    match work {
        Work::CopyImage(copy) => Box::pin(kinds::volume::copy_image::execute(run, copy)),
        Work::SnapshotVm(saved_vm) => Box::pin(kinds::vm::snapshot::execute(run, saved_vm)),
        Work::Workflow(saved_workflow) => Box::pin(workflow::execute(run, saved_workflow)),
    }
}

/// Starts an operation, unless an earlier attempt of the same request did, and then waits or responds as [`join`] does.
pub async fn perform(
    call: &mut Call,
    id: OperationId,
    work: Work,
    prefer: Prefer,
) -> Result<Option<Response>, Problem> {
    let known = call.state.operations.get(id);
    // On a retried request, restart a failed copy operation. Do not restart a failed workflow, which may have
    // had side effects and whose files have been deleted.
    let is_workflow = matches!(work, Work::Workflow(_));
    if known.is_some_and(|operation| {
        is_workflow || operation.work == work && !matches!(operation.phase, OperationPhase::Failed(_))
    }) {
        return join(call, id, prefer).await;
    }

    if let Some(kind) = work.kind() {
        call.needs_level(kind.rules().since)?;
    }
    has_no_rival(call, id, &work)?;

    let subject = work.subject();
    let runner = first_runner(call, &work);
    let start = ChangeOperation { id, subject, change: OperationChange::Start { work, runner } };

    // Use a new request id. With the old one, the state would return its stored answer instead of restarting
    // the failed operation.
    if call.repeated().is_some() {
        *call = call.step();
    }
    call.commit(Command::ChangeOperation(Box::new(start))).await?;
    runner::adopt(&call.server, &call.state);
    join(call, id, prefer).await
}

/// Chooses an operation's initial runner. That is the local node, unless the operation acts on this node, or
/// the data residency policy forbids its data here.
fn first_runner(call: &Call, work: &Work) -> NodeId {
    let state = &call.state;
    let here = call.cluster().node();
    let suitable =
        state.nodes_up().filter(|node| matches!(work, Work::Workflow(_)) && state.may_run(work, node));
    let rank = |id: &NodeId| (work.subject() == Subject::Node(*id), *id != here);
    suitable.map(|node| node.id).min_by_key(rank).unwrap_or(here)
}

pub fn has_no_rival(call: &Call, id: OperationId, work: &Work) -> Result<(), Problem> {
    let Some(rival) = call.state.operations.rival_of(work).filter(|rival| rival.id != id) else {
        return Ok(());
    };
    let doing = if matches!(work, Work::Workflow(_)) { "working on" } else { "creating" };
    Err(Problem::new(Code::NameTaken, format!("an operation is already {doing} {}", rival.work.name()))
        .remedy(format!("Wait for it: scpctl operation wait {}", rival.id)))
}

/// Waits until the operation has succeeded and `call.state` includes its result, and then returns `None`. If
/// the client prefers not to wait, returns the response to send instead.
pub async fn join(call: &mut Call, id: OperationId, prefer: Prefer) -> Result<Option<Response>, Problem> {
    join_until(call, id, prefer, None).await
}

/// As [`join`], but also returns `None` as soon as the operation has created `awaited`.
async fn join_until(
    call: &mut Call,
    id: OperationId,
    prefer: Prefer,
    awaited: Option<Subject>,
) -> Result<Option<Response>, Problem> {
    let mut unblocked_at = Instant::now();
    loop {
        let operation = call.made(call.state.operations.get(id))?;
        if operation.phase != OperationPhase::Running {
            return view::error(call, operation).map_or(Ok(None), Err);
        }
        if awaited.is_some_and(|subject| operation.created.contains(&subject)) {
            return Ok(None);
        }

        if prefer == Prefer::RespondAsync || call.is_dry_run() {
            let mut response = call.answer(StatusCode::ACCEPTED, &view::operation(call, operation))?;
            let location =
                HeaderValue::try_from(format!("/v1/operations/{id}")).expect("an id is plain text");
            response.headers_mut().insert(header::LOCATION, location);
            return Ok(Some(response));
        }

        let _ = timeout(POLL_INTERVAL, call.cluster().applied().wait_for(|at| *at > call.state.index))
            .await
            .is_ok();
        tokio::time::sleep(runner::DEBOUNCE).await;

        let read = call.cluster().read(Consistency::Linearizable).await.map(|read| call.state = read.state);
        match read.err().map(Problem::from).or_else(|| call.server.shared.runners.live(id)?.obstacle) {
            None => unblocked_at = Instant::now(),
            Some(problem) if unblocked_at.elapsed() > BLOCKED_MAX => {
                return Err(problem
                    .remedy(format!("The operation continues when it can: scpctl operation wait {id}")));
            }
            Some(_) => {}
        }
    }
}
