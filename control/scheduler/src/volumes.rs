//! Places volume replicas -> `AssignReplica`, by the rules of [`replicated`](crate::replicated). In addition:
//!
//! - The first replica is created with the VM, on the VM's node.
//! - A replica also leaves a disk that is being removed, or has been missing or failing for [`REBUILD_MS`]. If no other node
//!   fits, it moves to another disk of the same node. The old replica is then removed first, as a node holds only one.

use std::collections::BTreeSet;

use scp_model::{
    Command, DiskId, Kind, NodeId, ResourceId, ResourceKey, Timestamp, Unit,
    node::Node,
    volume::{Volume, VolumeStatus, snapshot::SnapshotOwner},
};
use scp_state::{State, feasibility};

use crate::{
    REBUILD_MS, Round,
    board::Board,
    replicated::{Data, Replica, Replicated},
};

/// Disks from which replicas must be moved.
type LeavingDisks = BTreeSet<(NodeId, DiskId)>;

pub(crate) fn volumes<'a>(round: &Round<'a>, board: &mut Board<'a>, room: usize) -> Vec<Command> {
    let state = round.state;
    let disks = leaving_disks(round);
    let mut due: BTreeSet<ResourceId> = state.derived.volumes_to_adjust.iter().copied().collect();
    for (node, disk) in &disks {
        due.extend(state.copies_on(*node, *disk).map(|(volume, _)| volume));
    }

    for node in state.nodes.values() {
        due.extend(round.leaving(node).filter_map(|unit| match unit {
            Unit::Replica(volume) => Some(volume),
            Unit::Vm(_) | Unit::Head(_) | Unit::Member(_) | Unit::Instance(_) => None,
        }));
    }

    due.into_iter().filter_map(|id| next_step(id, round, &disks, board)).take(room).collect()
}

fn next_step<'a>(
    id: ResourceId,
    round: &Round<'a>,
    disks: &LeavingDisks,
    board: &mut Board<'a>,
) -> Option<Command> {
    let state = round.state;
    let copies = Replicated::find(state, ResourceKey { kind: Kind::Volume, id })?;
    let Data::Volume(volume, status) = copies.data else { return None };
    if copies.first_beside(state).is_some_and(|vm| vm.placement.is_none()) {
        return None;
    }
    if copies.resource.is_trashed() && status.replicas.is_empty() || state.fill_defers_replicas(id) {
        return None;
    }

    let replicas = replicas(round, status, disks);
    if let Some(step) = copies.next_step(&replicas, round, board) {
        return Some(step);
    }

    // A replica makes room for its successor only if another one can be read now. If that one is on a leaving disk too,
    // it moves afterwards.
    let is_there = |node: NodeId| state.is_there(node, &status.replicas[&node]);
    let is_source = |replica: &Replica| {
        let remains = replica.is_unwanted || copies.stays(replica, round);
        replica.has_everything && remains && is_there(replica.node) && !round.is_suspected(replica.node)
    };

    let gives_way = |replica: &&Replica| {
        (replica.is_removable || !is_there(replica.node))
            && replicas.iter().any(|other| other.node != replica.node && is_source(other))
            && leaving_disk(status, disks, replica.node)
                .is_some_and(|disk| moves_within(state, id, volume, replica.node, disk))
    };
    replicas.iter().find(gives_way).map(|replica| copies.removal(replica.node))
}

pub(crate) fn leaving_disks(round: &Round<'_>) -> LeavingDisks {
    let lasts = |since| round.view.now.since_ms(since) >= REBUILD_MS;
    let disks = round.state.storage.disks.iter();
    disks
        .filter(|(_, disk)| disk.is_leaving || disk.faulty_since.is_some_and(lasts))
        .map(|(key, _)| *key)
        .collect()
}

fn leaving_disk(status: &VolumeStatus, disks: &LeavingDisks, node: NodeId) -> Option<DiskId> {
    status.replicas.get(&node)?.disk.filter(|disk| disks.contains(&(node, *disk)))
}

pub(crate) fn replicas(round: &Round<'_>, status: &VolumeStatus, disks: &LeavingDisks) -> Vec<Replica> {
    let replicas = status.replicas.iter().map(|(&node, replica)| {
        let is_reachable = round.state.is_there(node, replica) && !round.is_suspected(node);
        let is_beside_head = status.head.is_some_and(|head| head.node == node);
        // Do not remove a replica that may hold the only intact copy of a block or of a snapshot.
        let may_have_only_block =
            status.is_current(node) && status.with_damaged_blocks().any(|damaged| damaged != node);
        Replica {
            node,
            has_everything: status.is_current(node) && has_snapshots(round, status, node, replica.since),
            is_unwanted: leaving_disk(status, disks, node).is_some(),
            is_removable: !may_have_only_block && !status.has_only_snapshot(node),
            usefulness: 2 * u8::from(is_reachable) + u8::from(is_beside_head),
        }
    });
    replicas.collect()
}

/// Whether the node's replica has the volume's snapshots, so that a replica move can finish. A missing snapshot of an
/// application release delays the move only for a while, because users cannot delete such a snapshot to unblock it.
fn has_snapshots(round: &Round<'_>, status: &VolumeStatus, node: NodeId, in_sync_since: Timestamp) -> bool {
    const RELEASE_SNAPSHOT_WAIT_MS: u64 = 10 * 60_000;
    let mut missing = status.snapshots.iter().filter(|snapshot| {
        !snapshot.holders.contains(&node) && !round.state.snapshot_sources(status, snapshot).is_empty()
    });
    round.state.has_all_snapshots(status, node)
        || round.view.now.since_ms(in_sync_since) >= RELEASE_SNAPSHOT_WAIT_MS
            && missing.all(|snapshot| matches!(snapshot.owner, SnapshotOwner::Release { .. }))
}

/// Whether a replica is to be recreated on another disk of the same node: its current disk is faulty, or
/// another disk has space for it.
fn moves_within(state: &State, id: ResourceId, volume: &Volume, node: NodeId, disk: DiskId) -> bool {
    let is_lost = state.storage.disks.get(&(node, disk)).is_some_and(|disk| disk.faulty_since.is_some());
    let has_room = |node: &Node| {
        let room = feasibility::Room { offered: state.offered(node), free: state.free(node) };
        feasibility::obstacle_of_replica(state, id, volume, node, room).is_none()
    };
    is_lost || state.nodes.get(&node).is_some_and(has_room)
}
