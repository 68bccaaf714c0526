//! What keeps a node from becoming empty: its units for which there is no place elsewhere, and why. The same board decides as
//! when they are moved.

use scp_model::{
    NodeId, ResourceId, Unit,
    database::Database,
    explain::{Obstacle, Staying},
    vm::Vm,
};
use scp_state::{
    State,
    feasibility::{Room, obstacle_of_member},
};

use crate::{
    board::{Board, Slot},
    evacuate,
};

/// So many nodes are named with what they lack.
const NODES_NAMED: usize = 3;

/// Units that would keep a drain of the node from ending.
pub fn staying(state: &State, node: NodeId) -> Vec<Staying> {
    let mut board = Board::new(state);
    let mut vms: Vec<&Vm> = state.vms_on(node).filter(|vm| !vm.is_deleting()).collect();
    evacuate::large_first(&mut vms);
    let others = state.units_on(node).filter(|unit| !matches!(unit, Unit::Vm(_)));
    let staying = vms.iter().map(|vm| Unit::Vm(vm.id)).chain(others).filter_map(|unit| {
        let why = match unit {
            Unit::Vm(vm) => obstacle(state, &mut board, (state.compute.vms.get(&vm)?, node)),
            Unit::Member(database) => obstacle_of_primary(state, &mut board, (database, node)),
            // A drain does not wait for them.
            Unit::Replica(_) | Unit::Head(_) => None,
        };
        Some(Staying { unit, why: why? })
    });
    staying.collect()
}

/// Why a database has to go on taking its writes on the node. Where a new member can take over, its place is taken.
fn obstacle_of_primary(
    state: &State,
    board: &mut Board<'_>,
    (id, from): (ResourceId, NodeId),
) -> Option<String> {
    let (database, status) = state.spec_of::<Database>(id).zip(state.storage.databases.get(&id))?;
    let mut members = status.members.keys().filter_map(|node| state.nodes.get(node));
    if status.primary != Some(from) || members.any(|node| node.id != from && node.is_up() && !node.draining) {
        return None;
    }
    let obstacle = |slot: &Slot<'_>| {
        let room = Room { offered: slot.offered, free: slot.free };
        obstacle_of_member(state, (id, database, status), (slot.node, room))
    };
    let Some(to) = board.slots.iter().find(|slot| slot.node.id != from && obstacle(slot).is_none()) else {
        return Some(no_place(board, from, obstacle));
    };
    board.take(to.node.id, database.resources);
    None
}

/// Why a VM cannot leave. Where it can, its place is taken: the next one finds less room.
fn obstacle<'a>(state: &'a State, board: &mut Board<'a>, (vm, from): (&'a Vm, NodeId)) -> Option<String> {
    if let Some(volume) = state.lost_volume(vm.id) {
        return Some(format!("whoever has the latest contents of its volume {} is down", volume.name));
    }
    if let Some(mate) = evacuate::silent_mate(state, vm) {
        return Some(format!("{} of the same anti-affinity group does not run", mate.spec.name));
    }
    if let Some(to) = board.best(vm, |node| node == from) {
        board.bind(vm, to);
        return None;
    }
    Some(no_place(board, from, |slot| board.obstacle(vm, slot)))
}

/// What the other nodes lack, in words.
fn no_place<'a>(board: &Board<'a>, from: NodeId, obstacle: impl Fn(&Slot<'a>) -> Option<Obstacle>) -> String {
    let others = board.slots.iter().filter(|slot| slot.node.id != from);
    let lacks = others.filter_map(|slot| Some(format!("{} {}", slot.node.profile.name, obstacle(slot)?)));
    let lacks: Vec<String> = lacks.take(NODES_NAMED).collect();
    match lacks.is_empty() {
        true => "there is no other node".to_owned(),
        false => format!("no other node takes it: {}", lacks.join("; ")),
    }
}
