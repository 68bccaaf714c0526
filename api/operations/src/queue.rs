//! The wait of an operation for one of its server's slots, and its move to a server that has one.

use std::time::Duration;

use scp_api_core::{
    run::Run,
    slots::{Slot, Slots},
};
use scp_backend::Consistency;
use scp_client::v1::Problem;
use scp_model::{
    Actor, Level, NodeId, ProjectId, Proposal, RequestId,
    app::Runtime,
    fair::Occupancy,
    node::Node,
    operation::{Operation, OperationChange, OperationUpdate, Work},
};
use scp_state::State;
use tokio::time::timeout;
use uuid::Uuid;

use super::workflow;

/// How often a waiting operation looks for another server.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);
/// Each move takes one of a workflow's attempts. From this attempt on, the rest are kept for failures.
const LAST_MOVING_ATTEMPT: u32 = 2;

/// The least busy other server that has a slot for the operation. Every operation there is assumed to hold one.
fn free_server(state: &State, operation: &Operation, total: u64) -> Option<NodeId> {
    let project = operation.work.project();
    let is_able = |node: &&Node| {
        let has_sandboxes = node.app_support.runtimes.contains_key(&Runtime::Oci);
        node.id != operation.runner
            && !node.draining
            && state.may_run(&operation.work, node)
            && (has_sandboxes || !matches!(operation.work, Work::Workflow(_)))
    };

    let free = state.nodes_up().filter(is_able).filter_map(|node| {
        let running = || state.operations.running_on(node.id);
        let taken = running().count() as u64;
        let held = running().filter(|other| other.work.project() == project).count() as u64;
        Occupancy { total, taken, held }.admits(1).then_some((taken, node.id))
    });
    free.min().map(|(_, node)| node)
}

/// Waits for a slot, and reports `rivals` as the reason. If the operation moves meanwhile, its new epoch ends this attempt.
pub(super) async fn take_slot(
    run: &Run,
    slots: &Slots,
    project: Option<ProjectId>,
    rivals: &str,
) -> Result<Slot, Problem> {
    if let Some(slot) = slots.try_take(project.into()) {
        return Ok(slot);
    }

    run.live.send_modify(|live| live.report.waiting_for = Some(rivals.into()));
    loop {
        if let Ok(slot) = timeout(LOOK_INTERVAL, slots.take(project.into())).await {
            run.live.send_modify(|live| live.report.waiting_for = None);
            return Ok(slot);
        }

        let state = run.call.cluster().read(Consistency::Stale).await?.state;
        if let Some(operation) = run.record()
            && state.level >= Level::FIFTH
            && operation.attempts <= LAST_MOVING_ATTEMPT
            && let Some(server) = free_server(&state, operation, slots.total())
        {
            run.live.send_modify(|live| live.report.waiting_for = None);
            hand_over(run, server).await?;
        }
    }
}

/// Hands the operation to another node, with its notes. Never returns `Ok`, because the new epoch ends this attempt.
pub(super) async fn hand_over(run: &Run, runner: NodeId) -> Result<(), Problem> {
    let cluster = run.call.cluster();
    let record = if run.step().is_fenced_off() { None } else { run.record() };
    let record = run.call.made(record)?;
    let report = run.live.borrow().report.clone();
    run.update(OperationUpdate::Report(workflow::seal(cluster, record.work.project(), &report).await?))
        .await?;

    let command = record.command(OperationChange::Assign { epoch: record.epoch, runner });
    let request = RequestId(Uuid::new_v4());
    let actor = Actor::Leader(cluster.node());
    cluster.propose(Proposal { request, actor, time: cluster.now(), command }).await?.result?;
    std::future::pending().await
}
