//! Copies of volumes -> `AssignReplica`: as many as their owners want, on nodes that are there to stay.
//!
//! - A volume with fewer copies than it is to have gets one on the node that has most disk left, in another zone if there is
//!   one: never two on one node. The first is made with the VM, beside it.
//! - A copy on a node that drains, has been down for [`REBUILD_MS`], or may not have its data any more, is replaced: first there is a new one that has
//!   everything, then the old one goes. A node that comes back sooner needs to be told only what was written meanwhile.
//! - The same goes for copies on a disk that is being removed from its node, or has been missing or failing for [`REBUILD_MS`].
//!   If no other node takes one, another disk of the same node does: the old copy goes first then, as there is one on a node.
//! - A volume with more copies than it is to have loses one, once enough others have everything.
//! - A volume that finds no place keeps what it has. `status` counts those.

use std::collections::BTreeSet;

use scp_model::{
    Command, DiskId, NodeId, ResourceId, Resources, Unit,
    command::AssignReplica,
    holding::Holding,
    node::Node,
    volume::{Volume, VolumeStatus},
};
use scp_state::{State, feasibility};

use crate::{
    Round,
    board::{Board, Slot},
};

/// A server that is rebooted, repaired or moved is back by then. To copy a disk elsewhere takes as long.
pub const REBUILD_MS: u64 = 10 * 60 * 1000;

/// What copies are to go from.
struct Leaving {
    nodes: BTreeSet<NodeId>,
    disks: BTreeSet<(NodeId, DiskId)>,
}

impl Leaving {
    fn of(round: &Round<'_>) -> Self {
        let lasts = |since| round.view.now.since_ms(since) >= REBUILD_MS;
        let nodes = round.state.nodes.values().filter(|node| round.is_vacated(node));
        let disks = round.state.storage.disks.iter();
        let disks = disks.filter(|(_, disk)| disk.is_leaving || disk.faulty_since.is_some_and(lasts));
        Self { nodes: nodes.map(|node| node.id).collect(), disks: disks.map(|(key, _)| *key).collect() }
    }

    /// The disk, if it is not the whole node.
    fn disk(&self, status: &VolumeStatus, node: NodeId) -> Option<DiskId> {
        status.replicas.get(&node)?.disk.filter(|disk| self.disks.contains(&(node, *disk)))
    }

    fn has(&self, status: &VolumeStatus, node: NodeId) -> bool {
        self.nodes.contains(&node) || self.disk(status, node).is_some()
    }
}

pub(crate) fn volumes<'a>(round: &Round<'a>, board: &mut Board<'a>, room: usize) -> Vec<Command> {
    let state = round.state;
    let leaving = Leaving::of(round);
    let mut due: BTreeSet<ResourceId> = state.derived.volumes_to_adjust.iter().copied().collect();
    for (node, disk) in &leaving.disks {
        due.extend(state.copies_on(*node, *disk).map(|(volume, _)| volume));
    }
    for node in &leaving.nodes {
        due.extend(state.units_on(*node).filter_map(|unit| match unit {
            Unit::Replica(volume) => Some(volume),
            Unit::Vm(_) | Unit::Head(_) | Unit::Member(_) => None,
        }));
    }
    due.extend(round.misplaced.iter().filter_map(|(_, holding)| match holding {
        Holding::Unit(Unit::Replica(volume)) => Some(*volume),
        _ => None,
    }));
    let mut commands = Vec::new();
    for id in due {
        if commands.len() >= room {
            break;
        }
        let Some((volume, status)) = state.spec_of::<Volume>(id).zip(state.storage.volumes.get(&id)) else {
            continue;
        };
        // The first copy is made where the VM goes.
        let vm = volume.vm.and_then(|vm| state.compute.vms.get(&vm));
        if status.replicas.is_empty() && vm.is_some_and(|vm| vm.placement.is_none()) {
            continue;
        }
        commands.extend(next_step((id, volume, status), (round, &leaving), board));
    }
    commands
}

/// One thing at a time: the next round goes on with what became of it.
fn next_step<'a>(
    (id, volume, status): (ResourceId, &Volume, &VolumeStatus),
    (round, leaving): (&Round<'a>, &Leaving),
    board: &mut Board<'a>,
) -> Option<Command> {
    let assign = |node, wanted| {
        Command::AssignReplica(AssignReplica { volume: id, node, wanted, basis: status.revision })
    };
    let stays = |node: &NodeId| !leaving.has(status, *node) && !round.is_misplaced(Unit::Replica(id), *node);
    let staying = status.replicas.keys().filter(|node| stays(node)).count();
    if staying < usize::from(volume.replicas)
        && let Some(node) = place((id, volume, status), round, board)
    {
        board.take(node, Resources { disk_mib: volume.size_mib, ..Resources::default() });
        return Some(assign(node, true));
    }
    let there = status.in_sync().filter(stays).count();
    let left = status.replicas.keys().find(|node| {
        let is_misplaced = round.is_misplaced(Unit::Replica(id), **node);
        !stays(node) && there >= needed_without(usize::from(volume.replicas), is_misplaced)
    });
    let gives_way = |node: &&NodeId| {
        let disk = leaving.disk(status, **node).filter(|_| there > 0);
        disk.is_some_and(|disk| moves_within(round.state, (id, volume), (**node, disk)))
    };
    let left = left.or_else(|| status.replicas.keys().find(gives_way));
    let has_enough = there >= usize::from(volume.replicas) && staying > usize::from(volume.replicas);
    let left = left.copied().or_else(|| least_useful(round, status).filter(|_| has_enough));
    left.map(|node| assign(node, false))
}

/// The copy to go when there are too many: a stale one first, then one that cannot be reached; the one beside the head last.
fn least_useful(round: &Round<'_>, status: &VolumeStatus) -> Option<NodeId> {
    let least = status.replicas.iter().min_by_key(|(node, replica)| {
        let is_there = round.state.is_there(**node, replica) && !round.is_suspected(**node);
        (replica.is_in_sync, is_there, status.head.is_some_and(|head| head.node == **node))
    });
    least.map(|(node, _)| *node)
}

/// Whether a copy is lost with its disk, or finds room on another one of the same node.
fn moves_within(state: &State, volume: (ResourceId, &Volume), (node, disk): (NodeId, DiskId)) -> bool {
    let is_lost = state.storage.disks.get(&(node, disk)).is_some_and(|disk| disk.faulty_since.is_some());
    let has_room = |node: &Node| {
        let room = feasibility::Room { offered: state.offered(node), free: state.free(node) };
        feasibility::obstacle_of_replica(state, volume, (node, room)).is_none()
    };
    is_lost || state.nodes.get(&node).is_some_and(has_room)
}

/// How many others there have to be before one goes. What may not be where it is does not wait for a third, for which there
/// may be no place.
pub(crate) fn needed_without(wanted: usize, is_misplaced: bool) -> usize {
    if is_misplaced { wanted.min(2) } else { wanted }
}

fn place(
    (id, volume, status): (ResourceId, &Volume, &VolumeStatus),
    round: &Round<'_>,
    board: &Board<'_>,
) -> Option<NodeId> {
    let zones: BTreeSet<usize> =
        status.replicas.keys().filter_map(|node| board.slot(*node)).map(|slot| slot.zone).collect();
    let is_fit = |slot: &&Slot<'_>| {
        let (node, room) = (slot.node, feasibility::Room { offered: slot.offered, free: slot.free });
        !status.replicas.contains_key(&node.id)
            && !round.is_suspected(node.id)
            && !round.state.evictions.contains_key(&(node.id, Unit::Replica(id)))
            && feasibility::obstacle_of_replica(round.state, (id, volume), (node, room)).is_none()
    };
    // Beside its VM, which then reads without the network.
    let home = volume
        .vm
        .and_then(|vm| round.state.compute.vms.get(&vm)?.node())
        .filter(|_| status.replicas.is_empty());
    let best = board.slots.iter().filter(is_fit).min_by_key(|slot| {
        let disk = slot.offered.disk_mib.max(1);
        let taken_ppm = u128::from(disk - slot.free.disk_mib.min(disk)) * 1_000_000 / u128::from(disk);
        (home != Some(slot.node.id), zones.contains(&slot.zone), taken_ppm, slot.node.id)
    });
    best.map(|slot| slot.node.id)
}
