//! Databases: where their members are -> `AssignMember`, and who takes writes -> `ReplacePrimary`.
//!
//! - Members are added and replaced by the rules of [`replicated`](crate::replicated).
//! - The primary's server is lost, or its member has been failing for [`FAILING_MS`]: another one takes over, if everybody is
//!   there who may be the only one to have something. Where only `scpd` is gone, the primary goes on, as long as others follow it.
//! - The primary's node drains, or may not have its data any more: it stops in order, and another one goes on from where it was.

use scp_model::{
    Command, Kind, NodeId, ResourceId, ResourceKey, Unit,
    command::ReplacePrimary,
    database::{Database, DatabaseStatus, Durability, Member, MemberPhase},
    node::Node,
};

use crate::{
    Round,
    board::Board,
    replicated::{Replica, Replicated},
};

/// A process that was killed is back in a second, and a disk that stood still for a moment goes on.
const FAILING_MS: u64 = 10_000;
/// So long a primary may take to stop in order; then it is taken for lost.
const STOP_MS: u64 = 10_000;

pub(crate) fn databases<'a>(round: &Round<'a>, board: &mut Board<'a>, room: usize) -> Vec<Command> {
    let state = round.state;
    let mut commands = Vec::new();
    for (id, status) in &state.storage.databases {
        if commands.len() >= room {
            break;
        }
        let Some(database) = state.spec_of::<Database>(*id) else { continue };
        let is_planned =
            replacement(round, *id, database, status).filter(|_| !scp_mutant::on("primary-never-replaced"));
        let replace = |is_planned| {
            Command::ReplacePrimary(ReplacePrimary { database: *id, is_planned, basis: status.revision })
        };
        commands.extend(is_planned.map(replace).or_else(|| next_member(*id, status, round, board)));
    }
    commands
}

/// Whether another primary is needed, and if so, whether the present one can stop in order.
fn replacement(
    round: &Round<'_>,
    id: ResourceId,
    database: &Database,
    status: &DatabaseStatus,
) -> Option<bool> {
    let node = |node: NodeId| round.state.nodes.get(&node);
    let is_there = |id: NodeId| node(id).is_some_and(|node| node.is_up()) && !round.is_suspected(id);
    let Some(primary) = status.primary else {
        let former = status.former.filter(|_| status.is_planned)?;
        let is_late = round.view.now.since_ms(status.since) >= STOP_MS;
        return (is_late || !is_there(former)).then_some(false);
    };
    let waits = database.durability != Durability::Local;
    if !status.confirmed().any(is_there) || waits && !status.confirmed().all(is_there) {
        return None;
    }
    let (known, member) = (node(primary)?, status.members.get(&primary)?);
    let is_lost = round.is_lost(known);
    let fails_for = round.view.now.since_ms(member.since);
    let is_failing = member.phase == MemberPhase::Failing && fails_for >= FAILING_MS;
    // Only `scpd` may be gone there, or everything: whoever follows the member knows.
    let is_alone = |member: &Member| {
        member.phase != MemberPhase::Following && round.view.now.since_ms(member.since) >= FAILING_MS
    };
    let is_deserted = !known.is_up() && status.members.values().filter(|it| it.is_confirmed).all(is_alone);
    let leaves = |it: &Node| round.must_leave(Unit::Member(id), it);
    // Members that all have to go would hand over to each other without end.
    let has_heir = status.confirmed().filter_map(node).any(|it| it.is_up() && !leaves(it));
    match (is_lost || is_failing || is_deserted, known.is_up() && leaves(known) && has_heir) {
        (true, _) => Some(false),
        (false, true) => Some(true),
        (false, false) => None,
    }
}

/// Members come and go while there is a primary to copy from. The primary itself hands over before it goes.
fn next_member<'a>(
    id: ResourceId,
    status: &DatabaseStatus,
    round: &Round<'a>,
    board: &mut Board<'a>,
) -> Option<Command> {
    if status.is_lost() || status.primary.is_none() && !status.members.is_empty() {
        return None;
    }
    let members = status.members.iter().map(|(&node, member)| Replica {
        node,
        has_everything: Some(node) == status.primary || member.is_confirmed,
        is_unwanted: member.is_leaving,
        is_removable: Some(node) != status.primary && !member.is_leaving,
        usefulness: 0,
    });
    let database = Replicated::find(round.state, ResourceKey { kind: Kind::Database, id })?;
    database.next_step(&members.collect::<Vec<_>>(), round, board)
}
