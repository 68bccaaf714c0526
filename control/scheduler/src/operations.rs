//! Replaces the runners of operations that are lost, or that can no longer commit.

use scp_model::{
    Command, Subject,
    node::Node,
    operation::{Operation, OperationChange, OperationError},
};

use crate::Round;

/// Maximum silence of an operation's runner: five missed reports, for example because its server's disk is
/// full.
const SILENT_MS_MAX: u64 = 5 * 60_000;

pub(crate) fn operations(round: &Round<'_>, room: usize) -> Vec<Command> {
    let running = round.state.operations.running.values();
    running.filter_map(|operation| Some(operation.command(reassign(round, operation)?))).take(room).collect()
}

fn reassign(round: &Round<'_>, operation: &Operation) -> Option<OperationChange> {
    let state = round.state;
    let Operation { epoch, runner, changed_at, .. } = operation;
    let is_lost = state.nodes.get(runner).is_none_or(|node| round.is_lost(node));
    if !is_lost && round.view.now.since_ms(round.view.leader_since.max(*changed_at)) < SILENT_MS_MAX {
        return None;
    }

    let others = state.nodes_up().filter(|node| node.id != *runner && state.may_run(&operation.work, node));
    let rank = |node: &&Node| {
        let is_leaving = node.draining || operation.work.subject() == Subject::Node(node.id);
        (round.is_suspected(node.id), is_leaving, state.operations.running_on(node.id).count())
    };
    Some(match others.min_by_key(rank) {
        Some(node) => OperationChange::Assign { epoch: *epoch, runner: node.id },
        None => OperationChange::Fail { epoch: *epoch, runner: *runner, error: OperationError::NoRunner },
    })
}
