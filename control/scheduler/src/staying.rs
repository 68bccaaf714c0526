//! Lists the units that block a drain because they fit on no other node, with the reasons. The same board decides as
//! for the actual moves.

use scp_model::{
    Kind, NodeId, ResourceId, ResourceKey, Unit,
    app::InstanceKey,
    explain::{Obstacle, Staying},
    node::Node,
    vm::Vm,
};
use scp_state::{State, feasibility};

use crate::{
    apps::NewInstance,
    board::{Board, Slot},
    evacuate,
    placeable::Placeable,
    replicated::Replicated,
};

/// Maximum number of nodes that an explanation lists with their obstacles.
const NODES_NAMED: usize = 3;

/// The units that cannot leave the node, and would therefore keep a drain from finishing.
pub fn staying(state: &State, node: NodeId) -> Vec<Staying> {
    let mut board = Board::new(state);
    let mut vms: Vec<&Vm> = state.vms_on(node).filter(|vm| !vm.is_deleting()).collect();
    evacuate::large_first(&mut vms);
    let others = state.units_on(node).filter(|unit| !matches!(unit, Unit::Vm(_)));
    let staying = vms.iter().map(|vm| Unit::Vm(vm.id)).chain(others).filter_map(|unit| {
        let why = match unit {
            Unit::Vm(vm) => obstacle(state, &mut board, state.compute.vms.get(&vm)?, node),
            Unit::Member(database) => obstacle_of_primary(state, &mut board, database, node),
            Unit::Instance(key) => obstacle_of_instance(state, &mut board, key, node),
            // Volume replicas never block a drain. A head does only as the server of a share or an export.
            Unit::Replica(_) | Unit::Head(_) => None,
        };
        Some(Staying { unit, why: why? })
    });
    let mut staying: Vec<Staying> = staying.collect();
    let served =
        state.storage.volumes.iter().filter(|(id, it)| it.server == Some(node) && state.needs_server(**id));
    for (volume, _) in served {
        let why = obstacle_of_server(state, *volume, node, &staying);
        staying.extend(why.map(|why| Staying { unit: Unit::Head(*volume), why }));
    }
    staying
}

/// Why the node has to go on serving a share or an exported volume. A persistent application's share stays
/// with its instance.
fn obstacle_of_server(
    state: &State,
    volume: ResourceId,
    from: NodeId,
    staying: &[Staying],
) -> Option<String> {
    let share_of = |key: InstanceKey| state.app(key.app)?.local_share_of(state.instance(key)?);
    let is_resident = |it: &&Staying| matches!(it.unit, Unit::Instance(key) if share_of(key) == Some(volume));
    if let Some(resident) = staying.iter().find(is_resident) {
        return Some(resident.why.clone());
    }
    let lack = |node: &Node| {
        let obstacle = feasibility::obstacle_of_share_server(state, volume, node);
        let obstacle = obstacle.or_else(|| node.draining.then_some(Obstacle::Draining))?;
        Some(format!("{} {obstacle}", node.profile.name))
    };
    let lacks: Option<Vec<String>> = state.nodes.values().filter(|node| node.id != from).map(lack).collect();
    lacks.map(explained)
}

/// Why a database's primary has to stay on the node. If a new member can take over, capacity for it is
/// reserved in `board`.
fn obstacle_of_primary<'a>(
    state: &'a State,
    board: &mut Board<'a>,
    id: ResourceId,
    from: NodeId,
) -> Option<String> {
    let database = Replicated::find(state, ResourceKey { kind: Kind::Database, id })?;
    let mut members = database.nodes().filter_map(|node| state.nodes.get(&node));
    let has_successor = members.any(|node| node.id != from && node.is_up() && !node.draining);
    let status = state.storage.databases.get(&id)?;
    if has_successor || status.primary != Some(from) || database.resource.is_trashed() {
        return None;
    }
    database.place(board, |_| false).is_none().then(|| no_place(board, from, database))
}

/// Why the last healthy instance of an application has to stay. If a replacement fits, capacity for it is
/// reserved in `board`.
fn obstacle_of_instance<'a>(
    state: &'a State,
    board: &mut Board<'a>,
    key: InstanceKey,
    from: NodeId,
) -> Option<String> {
    let (app, instance) = state.app(key.app).zip(state.instance(key))?;
    let new = NewInstance::of(app, instance.release, instance.job).filter(|_| instance.is_web())?;
    let fits = |slot: &&Slot<'_>| slot.node.id != from && new.obstacle(board, slot).is_none();
    if let Some(to) = board.slots.iter().find(fits).map(|slot| slot.node.id) {
        board.take(to, new.needs(board));
        return None;
    }
    let has_others = app.status.web_of(instance.release).any(|(_, it)| it.node != from && it.is_healthy());
    (!has_others && instance.draining_since.is_none()).then(|| no_place(board, from, new))
}

/// Why a VM cannot leave its node. If it can, capacity on its destination is reserved in `board`, leaving less for the next VM.
fn obstacle<'a>(state: &'a State, board: &mut Board<'a>, vm: &'a Vm, from: NodeId) -> Option<String> {
    if let Some(volume) = state.lost_volume(vm.id) {
        return Some(format!("all in-sync replicas of its volume {} are down", volume.name));
    }
    if let Some(mate) = evacuate::silent_mate(state, vm) {
        return Some(format!("{} of the same anti-affinity group does not run", mate.spec.name));
    }
    if let Some(to) = board.best(vm, |node| node == from) {
        board.bind(vm, to);
        return None;
    }
    Some(no_place(board, from, vm))
}

/// Explains why no node other than `from` can take the unit, by listing the nodes' obstacles.
fn no_place<'a>(board: &Board<'a>, from: NodeId, unit: impl Placeable<'a>) -> String {
    let others = board.slots.iter().filter(|slot| slot.node.id != from);
    let lacks =
        others.filter_map(|slot| Some(format!("{} {}", slot.node.profile.name, unit.obstacle(board, slot)?)));
    explained(lacks.take(NODES_NAMED).collect())
}

fn explained(mut lacks: Vec<String>) -> String {
    lacks.truncate(NODES_NAMED);
    match lacks.is_empty() {
        true => "there is no other node".to_owned(),
        false => format!("no other node takes it: {}", lacks.join("; ")),
    }
}
