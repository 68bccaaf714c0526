//! Databases: where their members are -> `AssignMember`, and who takes writes -> `ReplacePrimary`.
//!
//! - A member a node, in another zone if there is one.
//! - The primary's server is lost, or its member has been failing for [`FAILING_MS`]: another one takes over, if everybody is
//!   there who may be the only one to have something. Where only `scpd` is gone, the primary goes on, as long as others follow it.
//! - The primary's node drains, or may not have its data any more: it stops in order, and another one goes on from where it was.
//! - A member on a node that drains, has been down for [`REBUILD_MS`](crate::volumes::REBUILD_MS), or may not have its data any more, is replaced: first there is a new one that has
//!   everything, then the old one goes.

use std::collections::BTreeSet;

use scp_model::{
    Command, NodeId, ResourceId, Unit,
    command::{AssignMember, ReplacePrimary},
    database::{Database, DatabaseStatus, Durability, Member, MemberPhase},
    node::Node,
};
use scp_state::feasibility;

use crate::{
    Round,
    board::{Board, Slot},
    evacuate::keeps_its_vms,
    volumes::needed_without,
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
            replacement(round, (*id, database, status)).filter(|_| !scp_mutant::on("primary-never-replaced"));
        let replace = |is_planned| {
            Command::ReplacePrimary(ReplacePrimary { database: *id, is_planned, basis: status.revision })
        };
        commands
            .extend(is_planned.map(replace).or_else(|| next_member((*id, database, status), round, board)));
    }
    commands
}

/// Whether another primary is needed, and if so, whether the present one can stop in order.
fn replacement(
    round: &Round<'_>,
    (id, database, status): (ResourceId, &Database, &DatabaseStatus),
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
    let is_lost = !known.is_up() && !round.is_back(primary) && !keeps_its_vms(known, round.view);
    let fails_for = round.view.now.since_ms(member.since);
    let is_failing = member.phase == MemberPhase::Failing && fails_for >= FAILING_MS;
    // Only `scpd` may be gone there, or everything: whoever follows the member knows.
    let is_alone = |member: &Member| {
        member.phase != MemberPhase::Following && round.view.now.since_ms(member.since) >= FAILING_MS
    };
    let is_deserted = !known.is_up() && status.members.values().filter(|it| it.is_confirmed).all(is_alone);
    let leaves = |it: &Node| it.draining || round.is_misplaced(Unit::Member(id), it.id);
    // Members that all have to go would hand over to each other without end.
    let has_heir = status.confirmed().filter_map(node).any(|it| it.is_up() && !leaves(it));
    match (is_lost || is_failing || is_deserted, known.is_up() && leaves(known) && has_heir) {
        (true, _) => Some(false),
        (false, true) => Some(true),
        (false, false) => None,
    }
}

/// One thing at a time: the next round goes on with what became of it.
fn next_member<'a>(
    (id, database, status): (ResourceId, &Database, &DatabaseStatus),
    round: &Round<'a>,
    board: &mut Board<'a>,
) -> Option<Command> {
    if status.is_lost() || status.primary.is_none() && !status.members.is_empty() {
        return None;
    }
    let assign = |node, wanted| {
        Command::AssignMember(AssignMember { database: id, node, wanted, basis: status.revision })
    };
    let is_staying = |node: &NodeId| {
        let known = round.state.nodes.get(node);
        known.is_some_and(|known| !round.is_vacated(known))
            && !round.is_misplaced(Unit::Member(id), *node)
            && !status.members[node].is_leaving
    };
    let wanted = usize::from(database.members);
    let staying: BTreeSet<NodeId> = status.members.keys().copied().filter(|node| is_staying(node)).collect();
    if staying.len() < wanted
        && let Some(node) = place((id, database, status), round, board)
    {
        board.take(node, database.resources);
        return Some(assign(node, true));
    }
    let has_everything =
        |node: &&NodeId| Some(**node) == status.primary || status.members[*node].is_confirmed;
    let there = staying.iter().filter(has_everything).count();
    // Where it is not wanted at all before where there is one too many; of these one that is confirmed last.
    let others =
        status.members.iter().filter(|(node, member)| Some(**node) != status.primary && !member.is_leaving);
    let others = others.filter(|(node, _)| !staying.contains(node) || staying.len() > wanted);
    let others = others
        .filter(|(node, _)| there >= needed_without(wanted, round.is_misplaced(Unit::Member(id), **node)));
    let left = others.min_by_key(|(node, member)| (staying.contains(node), member.is_confirmed, **node));
    left.map(|(node, _)| assign(*node, false))
}

fn place(
    (id, database, status): (ResourceId, &Database, &DatabaseStatus),
    round: &Round<'_>,
    board: &Board<'_>,
) -> Option<NodeId> {
    let zones: BTreeSet<usize> =
        status.members.keys().filter_map(|node| board.slot(*node)).map(|slot| slot.zone).collect();
    let is_fit = |slot: &&Slot<'_>| {
        let (node, room) = (slot.node, feasibility::Room { offered: slot.offered, free: slot.free });
        !status.members.contains_key(&node.id)
            && !round.is_suspected(node.id)
            && !round.state.evictions.contains_key(&(node.id, Unit::Member(id)))
            && feasibility::obstacle_of_member(round.state, (id, database, status), (node, room)).is_none()
    };
    let best = board.slots.iter().filter(is_fit).min_by_key(|slot| {
        let memory = slot.offered.memory_mib.max(1);
        let taken_ppm =
            u128::from(memory - slot.free.memory_mib.min(memory)) * 1_000_000 / u128::from(memory);
        (zones.contains(&slot.zone), taken_ppm, slot.node.id)
    });
    best.map(|slot| slot.node.id)
}
