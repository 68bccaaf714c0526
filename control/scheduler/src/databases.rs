//! Schedules databases: member placement -> `AssignMember`, and the choice of the primary -> `ReplacePrimary`.
//!
//! - Members are added and replaced by the rules of [`replicated`](crate::replicated).
//! - Failover: if the primary's server is lost, or the primary has been failing for [`FAILING_MS`], another member takes over,
//!   if all members that may have unique data are present. If only `scpd` is down, the primary stays while it has followers.
//! - Switchover: if its node drains or may no longer store the data, the primary stops gracefully and another member continues.

use scp_model::{
    Command, Kind, NodeId, ResourceId, ResourceKey, Unit,
    command::{ReplacePrimary, SetDormant},
    database::{Database, DatabaseStatus, Durability, Member, MemberPhase},
    holding::Holding,
    node::Node,
};
use scp_state::State;

use crate::{
    Round,
    board::Board,
    replicated::{Replica, Replicated},
};

/// A process that was killed is back in a second, and a disk that stood still for a moment goes on.
const FAILING_MS: u64 = 10_000;
/// So long a primary may take to stop in order; then it is taken for lost.
const STOP_MS: u64 = 10_000;
/// A database in the trash stays awake for so long after its last change: its primary moves and reports its backups.
const AWAKE_MS_MIN: u64 = 90_000;

pub(crate) fn databases<'a>(round: &Round<'a>, board: &mut Board<'a>, room: usize) -> Vec<Command> {
    let state = round.state;
    let mut commands = Vec::new();
    let mut trashed = Vec::new();
    for (id, status) in &state.storage.databases {
        if commands.len() >= room {
            return commands;
        }
        match state.is_trashed(Unit::Member(*id).subject()) {
            true => trashed.push((*id, status)),
            false => commands.extend(next_step(*id, status, round, board)),
        }
    }
    if commands.len() < room {
        commands.extend(next_step_in_trash(&trashed, round, board));
    }
    commands
}

/// Whether a database that is in use has fewer members than it is to have.
pub(crate) fn lacks_members(state: &State) -> bool {
    state.each::<Database>().any(|(resource, database)| {
        let status = state.storage.databases.get(&resource.id);
        status.is_some_and(|status| status.members.len() < usize::from(database.members))
    })
}

fn next_step<'a>(
    id: ResourceId,
    status: &DatabaseStatus,
    round: &Round<'a>,
    board: &mut Board<'a>,
) -> Option<Command> {
    let database = round.state.spec_of::<Database>(id)?;
    let is_planned =
        replacement(round, id, database, status).filter(|_| !scp_mutant::on("primary-never-replaced"));
    let replace = |is_planned| {
        Command::ReplacePrimary(ReplacePrimary { database: id, is_planned, basis: status.revision })
    };
    is_planned.map(replace).or_else(|| next_member(id, status, round, board))
}

/// Databases in the trash are dormant, except while their members or backups have to move. One is awake at a time.
fn next_step_in_trash<'a>(
    trashed: &[(ResourceId, &DatabaseStatus)],
    round: &Round<'a>,
    board: &mut Board<'a>,
) -> Option<Command> {
    let set = |database, status: &DatabaseStatus, is_dormant| {
        Command::SetDormant(SetDormant { database, is_dormant, basis: status.revision })
    };
    if let Some((id, status)) = trashed.iter().find(|(_, status)| !status.is_dormant) {
        let is_steady = status.members.values().all(|it| round.view.now.since_ms(it.since) >= AWAKE_MS_MIN);
        let is_done = || is_steady && !is_unsettled(*id, status, round);
        return next_step(*id, status, round, board).or_else(|| is_done().then(|| set(*id, status, true)));
    }
    let (id, status) = trashed.iter().find(|(id, status)| {
        // Last, because a member that it finds a place for takes that room from the board.
        let mut can_move = || next_member(*id, status, round, board).is_some();
        !status.members.is_empty()
            && round.state.obstacle_to_waking(*id).is_none()
            && (is_unsettled(*id, status, round) || can_move())
    })?;
    Some(set(*id, status, false))
}

/// Whether its engines have work that no command of the scheduler stands for yet.
fn is_unsettled(id: ResourceId, status: &DatabaseStatus, round: &Round<'_>) -> bool {
    let Some(primary) = status.primary else { return true };
    let is_up = |node: &NodeId| round.state.nodes.get(node).is_some_and(Node::is_up);
    let is_behind = |(node, member): (&NodeId, &Member)| {
        member.is_leaving || is_up(node) && *node != primary && !member.is_confirmed
    };
    let is_misplaced = |node: NodeId| round.is_misplaced(Unit::Member(id), node);
    let can_hand_over = is_misplaced(primary) && status.confirmed().any(|it| is_up(&it) && !is_misplaced(it));
    let must_move_backups = |node: &NodeId| {
        !round.state.nodes.contains_key(node)
            || round.misplaced.get(node).is_some_and(|holdings| holdings.contains(&Holding::Backup(id)))
    };
    status.members.iter().any(is_behind)
        || can_hand_over
        || status.backup.holders.iter().any(must_move_backups)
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
    let is_failing = member.phase == MemberPhase::Failing
        && fails_for >= FAILING_MS
        && !scp_mutant::on("failing-primary-kept");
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
