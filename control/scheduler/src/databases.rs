//! Schedules databases: member placement -> `AssignMember`, and the choice of the primary -> `ReplacePrimary`.
//!
//! - Members are added and replaced by the rules of [`replicated`](crate::replicated).
//! - Failover: if the primary's server is lost, or the primary has been failing for [`FAILING_MS`], another member takes over,
//!   if all members that may have unique data are present. If only `scpd` is down, the primary stays while it has followers.
//! - Switchover: if its node drains or may no longer store the data, the primary stops gracefully and another member continues.
//!   So does a primary that is the last member with an unencrypted disk: it converts its disk as a replica.
//!   An outdated primary hands over when its replicas have restarted with the new package.
//!   It begins only when replicas follow: open transactions need them to commit, and the successor needs the end of the log.
//!   It also waits until the primary has converted its unlogged tables, which no replica has.
//! - A member leaves a disk that is being removed, or has been missing or failing for [`REBUILD_MS`]. If no other node fits, it
//!   is recreated on another disk of its node, provided that commits do not need it meanwhile, or that its disk has failed.

use scp_model::{
    Command, Kind, NodeId, ResourceId, ResourceKey, Unit,
    command::{DatabaseStep, ReplacePrimary, SetDormant, StepDatabase},
    compliance::holding::Holding,
    database::{Database, DatabaseStatus, Member, MemberPhase},
    node::{Node, disk::Disk},
};
use scp_state::{State, feasibility};

use crate::{
    REBUILD_MS, Round,
    board::Board,
    replicated::{Replica, Replicated},
};

/// How long a member may fail before the scheduler acts. A killed process is back within a second, and a
/// briefly stalled disk recovers.
const FAILING_MS: u64 = 10_000;
/// After this long, a switchover that cannot succeed becomes a failover.
const STOP_MS: u64 = 10_000;
/// After this long, a switchover whose members are still stopping becomes a failover. It exceeds the 4 s that
/// open transactions get to finish, and is below the 30 s that sessions wait for the new primary.
const SLOW_STOP_MS: u64 = 20_000;
/// Minimum time that the engines of a database in the trash keep running after its last change, so that its
/// primary can move and report its backups.
const AWAKE_MS_MIN: u64 = 90_000;
/// Databases in the trash are started one at a time when their data has to move. After this long the next one
/// may start, but the first keeps running, because it may just be large.
const TURN_MS: u64 = 10 * 60_000;

pub(crate) fn databases<'a>(round: &Round<'a>, board: &mut Board<'a>, room: usize) -> Vec<Command> {
    let state = round.state;
    let mut commands = Vec::new();
    let mut trashed = Vec::new();
    for (id, status) in &state.storage.databases {
        if commands.len() >= room {
            return commands;
        }
        if state.is_trashed(Unit::Member(*id).subject()) {
            trashed.push((*id, status));
        } else {
            commands.extend(next_step(*id, status, round, board));
        }
    }

    if commands.len() < room {
        commands.extend(next_step_in_trash(&trashed, round, board));
    }

    commands
}

/// Whether a database that is in use has fewer members than requested.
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
    if round.state.upgrade_step(id, round.view.now).is_some() {
        return Some(Command::StepDatabase(Box::new(StepDatabase {
            database: id,
            step: DatabaseStep::Advance,
        })));
    }

    if let Some(kind) = replacement(round, id, database, status) {
        let is_planned = kind == Replacement::Switchover;
        let awaits_conversion = is_planned && status.is_converting();
        if !awaits_conversion && !scp_mutant::on("primary-never-replaced") {
            return Some(Command::ReplacePrimary(ReplacePrimary {
                database: id,
                is_planned,
                basis: status.revision,
            }));
        }
    }

    if status.is_converting() {
        return None;
    }
    next_member(id, status, round, board)
}

/// Plans the next step for databases in the trash. Their engines are stopped (dormant), except while their
/// members or backups have to move. They are started for that one database at a time.
fn next_step_in_trash<'a>(
    trashed: &[(ResourceId, &DatabaseStatus)],
    round: &Round<'a>,
    board: &mut Board<'a>,
) -> Option<Command> {
    let set_dormant = |database, status: &DatabaseStatus, is_dormant| {
        Command::SetDormant(SetDormant { database, is_dormant, basis: status.revision })
    };
    let mut is_turn_taken = false;
    for (id, status) in trashed.iter().filter(|(_, status)| !status.is_dormant) {
        let is_steady =
            status.members.values().all(|member| round.view.now.since_ms(member.since) >= AWAKE_MS_MIN);
        if let Some(step) = next_step(*id, status, round, board) {
            return Some(step);
        }
        if is_steady && !is_unsettled(*id, status, round) {
            return Some(set_dormant(*id, status, true));
        }

        // A running database delays the dormant ones for `TURN_MS`, unless its primary is failing: each
        // failover resets `since`, so it would delay them forever.
        is_turn_taken |= round.view.now.since_ms(status.since) < TURN_MS
            && !status.primary.is_some_and(|primary| has_phase(status, primary, MemberPhase::Failing));
    }

    let (id, status) = trashed.iter().find(|(id, status)| {
        // Checked last, because placing a member reserves its capacity on the board.
        let mut can_move = || next_member(*id, status, round, board).is_some();
        !is_turn_taken
            && status.is_dormant
            && !status.members.is_empty()
            && round.state.obstacle_to_waking(*id).is_none()
            && (is_unsettled(*id, status, round) || can_move())
    })?;
    Some(set_dormant(*id, status, false))
}

/// Whether the database's engines still have work to do: choosing or moving the primary, syncing or removing
/// a member, or moving backups.
fn is_unsettled(id: ResourceId, status: &DatabaseStatus, round: &Round<'_>) -> bool {
    let Some(primary) = status.primary else { return true };
    let is_up = |node: &NodeId| round.state.nodes.get(node).is_some_and(Node::is_up);
    let is_behind = |(node, member): (&NodeId, &Member)| {
        member.is_leaving || (is_up(node) && *node != primary && !member.is_confirmed)
    };
    let is_misplaced =
        |node: NodeId| round.is_misplaced(Unit::Member(id), node) || leaves_disk(round, status, node);
    let can_hand_over =
        is_misplaced(primary) && status.confirmed().any(|member| is_up(&member) && !is_misplaced(member));

    let must_move_backups = |node: &NodeId| {
        !round.state.nodes.contains_key(node)
            || round.misplaced.get(node).is_some_and(|holdings| holdings.contains(&Holding::Backup(id)))
    };
    status.members.iter().any(is_behind)
        || can_hand_over
        || status.backup.holders.iter().any(must_move_backups)
}

/// How a primary is replaced.
#[derive(PartialEq, Eq)]
enum Replacement {
    /// The primary stops gracefully first.
    Switchover,
    /// The primary cannot stop gracefully.
    Failover,
}

/// How the primary has to be replaced; `None` if it stays.
fn replacement(
    round: &Round<'_>,
    id: ResourceId,
    database: &Database,
    status: &DatabaseStatus,
) -> Option<Replacement> {
    let node = |node: NodeId| round.state.nodes.get(&node);
    let is_there = |id: NodeId| node(id).is_some_and(|node| node.is_up()) && !round.is_suspected(id);
    let Some(primary) = status.primary else {
        if !status.is_planned {
            return None;
        }
        let former = status.former?;
        let is_late = round.view.now.since_ms(status.since) >= switchover_limit_ms(status, former);
        return if is_late || !is_there(former) { Some(Replacement::Failover) } else { None };
    };

    if !status.can_fail_over(database, is_there) {
        return None;
    }

    let primary_node = node(primary)?;
    let member = status.members.get(&primary)?;
    let is_lost = round.is_lost(primary_node);
    let in_phase_ms = round.view.now.since_ms(member.since);
    let is_failing = member.phase == MemberPhase::Failing
        && in_phase_ms >= FAILING_MS
        && !scp_mutant::on("failing-primary-kept");

    // A node can be down because only `scpd` is gone, or the entire server. The primary is really gone only
    // if no confirmed replica still follows it.
    let is_alone = |member: &Member| {
        member.phase != MemberPhase::Following && round.view.now.since_ms(member.since) >= FAILING_MS
    };
    let is_deserted =
        !primary_node.is_up() && status.members.values().filter(|member| member.is_confirmed).all(is_alone);
    let leaves =
        |node: &Node| round.must_leave(Unit::Member(id), node) || leaves_disk(round, status, node.id);
    let replicas = || status.confirmed().filter_map(node).filter(|node| node.is_up());

    // Require a replica that stays: if all members must leave, they would otherwise hand over to each other
    // forever.
    let has_successor =
        replicas().any(|replica| !leaves(replica) && has_phase(status, replica.id, MemberPhase::Following));

    // Delay the switchover while a replica is starting, because the new primary's commits may depend on
    // exactly that replica.
    let awaits_replica = replicas().any(|replica| has_phase(status, replica.id, MemberPhase::Starting));
    let hands_over = leaves(primary_node)
        || is_last_to_encrypt(database, status, primary)
        || is_last_to_update(status, member);
    let can_hand_over =
        primary_node.is_up() && has_successor && !awaits_replica && !status.has_unlogged_tables();

    if is_lost || is_failing || is_deserted {
        Some(Replacement::Failover)
    } else if hands_over && can_hand_over {
        Some(Replacement::Switchover)
    } else {
        None
    }
}

fn has_phase(status: &DatabaseStatus, node: NodeId, phase: MemberPhase) -> bool {
    status.members.get(&node).is_some_and(|member| member.phase == phase)
}

/// How long a switchover may take before it becomes a failover. It cannot succeed if the former primary
/// fails, or if the replicas have halted before the end of its log.
fn switchover_limit_ms(status: &DatabaseStatus, former: NodeId) -> u64 {
    let has_halted = |node: NodeId| status.members.get(&node).is_some_and(|member| member.position.is_some());
    let is_stuck = has_phase(status, former, MemberPhase::Failing) || status.confirmed().all(has_halted);
    if is_stuck { STOP_MS } else { SLOW_STOP_MS }
}

fn is_last_to_update(status: &DatabaseStatus, primary: &Member) -> bool {
    let is_updated = |member: &Member| {
        status.update_to.is_none()
            || member.health.root != primary.health.root
            || primary.health.root == status.update_to
    };

    let is_ready = |member: &Member| {
        member.phase == MemberPhase::Following && !member.health.is_outdated && is_updated(member)
    };
    primary.health.is_outdated
        && primary.phase == MemberPhase::Serving
        && status.restarting.is_none()
        && status.members.values().filter(|member| member.is_confirmed).all(is_ready)
}

fn is_last_to_encrypt(database: &Database, status: &DatabaseStatus, primary: NodeId) -> bool {
    let is_as_needed = |(node, member): (&NodeId, &Member)| {
        if *node == primary {
            !member.is_encrypted && member.phase == MemberPhase::Serving
        } else {
            member.is_encrypted && member.is_confirmed && member.phase == MemberPhase::Following
        }
    };
    database.encryption.is_on() && status.restarting.is_none() && status.members.iter().all(is_as_needed)
}

/// Plans the next addition or removal of a member. Both need a primary to copy from. The primary hands over
/// before it is removed.
fn next_member<'a>(
    id: ResourceId,
    status: &DatabaseStatus,
    round: &Round<'a>,
    board: &mut Board<'a>,
) -> Option<Command> {
    if status.is_lost() || (status.primary.is_none() && !status.members.is_empty()) {
        return None;
    }

    let database = Replicated::find(round.state, ResourceKey { kind: Kind::Database, id })?;
    if let Some(step) = database.next_step(&members(round, status), round, board) {
        return Some(step);
    }

    let spec = round.state.spec_of::<Database>(id)?;
    let moving = database.nodes().find(|node| moves_within(round, spec, status, *node))?;
    Some(database.removal(moving))
}

pub(crate) fn members(round: &Round<'_>, status: &DatabaseStatus) -> Vec<Replica> {
    let members = status.members.iter().map(|(&node, member)| Replica {
        node,
        has_everything: Some(node) == status.primary || member.is_confirmed,
        is_unwanted: member.is_leaving || leaves_disk(round, status, node),
        is_removable: Some(node) != status.primary && !member.is_leaving,
        usefulness: 0,
    });
    members.collect()
}

fn disk_of<'a>(state: &'a State, status: &DatabaseStatus, node: NodeId) -> Option<&'a Disk> {
    state.storage.disks.get(&(node, status.members.get(&node)?.disk?))
}

fn leaves_disk(round: &Round<'_>, status: &DatabaseStatus, node: NodeId) -> bool {
    let lasts = |since| round.view.now.since_ms(since) >= REBUILD_MS;
    disk_of(round.state, status, node)
        .is_some_and(|disk| disk.is_leaving || disk.faulty_since.is_some_and(lasts))
}

/// Whether a member is removed now, so that its node can get a new one on another disk.
fn moves_within(round: &Round<'_>, database: &Database, status: &DatabaseStatus, node: NodeId) -> bool {
    let state = round.state;
    if !leaves_disk(round, status, node) || status.primary == Some(node) {
        return false;
    }

    let is_faulty = |node| disk_of(state, status, node).is_some_and(|disk| disk.faulty_since.is_some());
    let works = |other: NodeId| !is_faulty(other) && state.nodes.get(&other).is_some_and(Node::is_up);
    let can_take_member = |node: &Node| {
        feasibility::refusal(node).is_none()
            && state.rooms_on(node).is_some_and(|mut rooms| rooms.take(database.resources.disk_mib).is_ok())
    };
    let has_room = state.nodes.get(&node).is_some_and(can_take_member);

    // A member on a failed disk acknowledges nothing, so commits wait until it is replaced.
    let is_replaceable = is_faulty(node)
        && has_room
        && status.primary.is_some_and(|primary| has_phase(status, primary, MemberPhase::Serving));

    let is_needed = status.members[&node].is_confirmed
        && !is_replaceable
        && !database.may_be_alone()
        && !status.confirmed().any(|other| other != node && works(other));

    if is_needed
        || !status.primary.is_some_and(works)
        || status.members.values().any(|member| member.is_leaving)
    {
        return false;
    }

    let is_complete = status.members.len() >= usize::from(database.members)
        && status
            .members
            .iter()
            .all(|(at, member)| works(*at) && (member.is_confirmed || status.primary == Some(*at)));
    is_faulty(node) || (is_complete && has_room)
}
