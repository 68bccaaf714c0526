//! Plans `PurgeFromTrash` for an entry that has expired. The oldest entry of a disk is purged earlier only
//!
//! - if the replacement of a lost replica of live data would fit there without the trash, or
//! - if the disk is nearly full ([`purges_for_full_disks`]).
//!
//! Everything else waits for the trash to expire: new objects, drains and moves. One entry of a node is purged at a time, and
//! the next when its space is free, so no more is purged than is needed.

use std::collections::BTreeMap;

use scp_model::{
    Command, DiskId, NodeId, Resources, Timestamp, Unit,
    command::{PurgeFromTrash, RetireImage, SetDormant},
    node::Node,
    resource::{Resource, trash::PurgeReason},
};
use scp_state::{State, trash::TrashedCopy};

use crate::{COMMANDS_MAX, Round, board::Board, databases, evacuate, place, volumes};

/// How long the scheduler waits for a node to free the space of a purged replica, in milliseconds.
const REMOVAL_MS_MAX: u64 = 60_000;

/// Plans the purges from the trash. `planned` holds this round's other commands, including the rebuilds that
/// wait for their turn.
pub(crate) fn trash<'a>(round: &Round<'_>, mut planned: impl Iterator<Item = &'a Command>) -> Vec<Command> {
    let state = round.state;
    let now = round.view.now;

    if state.trash().next().is_none() {
        return Vec::new();
    }

    let has_expired =
        |entry: &&Resource| entry.trashed.as_ref().is_some_and(|trashed| trashed.expires_at <= now);
    let expired = state.trash().take_while(has_expired).take(COMMANDS_MAX);
    let expired: Vec<Command> = expired.map(|entry| purge(entry, PurgeReason::Expired)).collect();
    if !expired.is_empty() {
        return expired;
    }

    // Do not free capacity while this round is placing anything, because it is not yet known which units will
    // be left waiting.
    let is_busy = planned
        .any(|command| destination(state, command).is_some() || matches!(command, Command::SetDormant(_)));
    if is_busy || !may_be_waiting(round) {
        return Vec::new();
    }

    free_memory(round).or_else(|| purge_for_rebuild(round)).into_iter().collect()
}

/// Plans the deletion of the images whose time is over. Disks that were created from one keep its data.
pub(crate) fn expired_images<'a>(round: &Round<'a>) -> impl Iterator<Item = Command> + use<'a> {
    let now = round.view.now;
    let images = round.state.compute.images.values();
    let expired = images.filter(move |image| image.expires_at().is_some_and(|at| at <= now));
    expired.map(|image| Command::RetireImage(RetireImage { id: image.id }))
}

/// Purges the oldest entry of each disk that is nearly full. A disk of `None` is the node's system disk. Call
/// it again only after the free space has been measured again.
pub fn purges_for_full_disks(
    state: &State,
    full: &[(NodeId, Option<DiskId>)],
    now: Timestamp,
) -> Vec<Command> {
    let oldest =
        full.iter().filter_map(|(node, disk)| oldest_on(state, *node, now, |copy| copy.disk == *disk));
    let oldest: BTreeMap<_, _> = oldest.map(|entry| (entry.key(), entry)).collect();
    oldest.into_values().map(|entry| purge(entry, PurgeReason::SpaceNeeded)).collect()
}

fn purge(entry: &Resource, reason: PurgeReason) -> Command {
    Command::PurgeFromTrash(PurgeFromTrash {
        subject: entry.trash_subject(),
        reason,
        basis: Some(entry.generation),
    })
}

/// The node's oldest trash entry that `helps` accepts; `None` while the node is still freeing space.
fn oldest_on<'a>(
    state: &'a State,
    node: NodeId,
    now: Timestamp,
    helps: impl Fn(&TrashedCopy<'a>) -> bool,
) -> Option<&'a Resource> {
    let is_freeing_space = state
        .evictions_on(node)
        .any(|eviction| eviction.takes.disk_mib > 0 && now.since_ms(eviction.since) < REMOVAL_MS_MAX);
    if is_freeing_space {
        return None;
    }

    let entries = state.trash_on(node).filter(helps).map(|copy| copy.entry);
    entries.min_by_key(|entry| (entry.trashed.as_ref().map(|trashed| trashed.deleted_at), entry.key()))
}

/// Whether any unit may be waiting for capacity. This cheap test lets most scheduler rounds skip planning a
/// second time with the trash's capacity freed.
fn may_be_waiting(round: &Round<'_>) -> bool {
    let state = round.state;
    let is_in_use = |unit: Unit| !state.is_trashed(unit.subject());
    state.pending_vms().next().is_some()
        || state.derived.volumes_to_adjust.iter().any(|id| is_in_use(Unit::Replica(*id)))
        || databases::lacks_members(state)
        || !round.misplaced.is_empty()
        || state.nodes.values().any(|node: &Node| node.draining || !node.is_up())
        || state.storage.disks.values().any(|disk| !disk.takes_copies())
}

/// Stops a database in the trash if a waiting unit needs its memory.
fn free_memory(round: &Round<'_>) -> Option<Command> {
    let state = round.state;
    let (id, status) = state
        .storage
        .databases
        .iter()
        .find(|(id, status)| !status.is_dormant && state.is_trashed(Unit::Member(**id).subject()))?;

    let supposed = state.without_trash(|takes| Resources { disk_mib: 0, ..takes });
    if placements(round, &supposed).is_empty() {
        return None;
    }
    Some(Command::SetDormant(SetDormant { database: *id, is_dormant: true, basis: status.revision }))
}

/// Purges an entry whose space the replacement of a lost replica needs.
fn purge_for_rebuild(round: &Round<'_>) -> Option<Command> {
    let state = round.state;
    let supposed = state.without_trash(|takes| takes);
    let (node, command) = placements(round, &supposed)
        .into_iter()
        .find(|(_, command)| replaces_lost_replica(round, command))?;
    let needs_system_disk = matches!(command, Command::AssignMember(_));
    let helps = |copy: &TrashedCopy<'_>| match copy.disk {
        None => true,
        Some(disk) => {
            !needs_system_disk
                && state.storage.disks.get(&(node, disk)).is_some_and(|disk| disk.takes_copies())
        }
    };
    Some(purge(oldest_on(state, node, round.view.now, helps)?, PurgeReason::SpaceNeeded))
}

/// Whether a placement adds a replica to live data that has lost one with its server or its disk.
fn replaces_lost_replica(round: &Round<'_>, command: &Command) -> bool {
    let state = round.state;
    let unit = match command {
        Command::AssignReplica(assign) => Unit::Replica(assign.volume),
        Command::AssignMember(assign) => Unit::Member(assign.database),
        _ => return false,
    };

    let is_lost = |node: NodeId, disk: Option<DiskId>| {
        let disk = disk.and_then(|disk| state.storage.disks.get(&(node, disk)));
        disk.is_some_and(|disk| disk.faulty_since.is_some())
            || state.nodes.get(&node).is_some_and(|node| !node.is_up() && round.must_leave(unit, node))
    };
    !state.is_trashed(unit.subject())
        && state.disks_of(unit).into_iter().any(|(node, disk)| is_lost(node, disk))
}

/// The placements that this round would make if the state were `supposed`.
fn placements(round: &Round<'_>, supposed: &State) -> Vec<(NodeId, Command)> {
    let round = Round {
        local_apps: Default::default(),
        state: supposed,
        view: round.view,
        suspected: round.suspected.clone(),
        rising: round.rising.clone(),
        misplaced: round.misplaced.clone(),
    };

    let mut board = Board::new(supposed);
    let mut commands = place::place(&round, &mut board, 1);
    commands.extend(evacuate::evacuate(&round, &mut board, COMMANDS_MAX));
    commands.extend(databases::databases(&round, &mut board, COMMANDS_MAX));
    commands.extend(volumes::volumes(&round, &mut board, COMMANDS_MAX));
    commands.into_iter().filter_map(|command| Some((destination(supposed, &command)?, command))).collect()
}

/// The node whose capacity a command takes.
fn destination(state: &State, command: &Command) -> Option<NodeId> {
    match command {
        Command::BindVm(bind) => Some(bind.node),
        Command::AssignReplica(assign) if assign.wanted => Some(assign.node),
        Command::AssignMember(assign) if assign.wanted => Some(assign.node),
        Command::EvacuateVm(evacuate) => {
            let vm = state.compute.vms.get(&evacuate.vm)?;
            Board::new(state).best(vm, |node| Some(node) == vm.node())
        }
        _ => None,
    }
}
