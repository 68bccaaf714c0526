//! Fault tolerance: computes which failures the city survives, the proof behind "Survives any 1 node".
//!
//! - **Quorum**: a majority of the V voters must remain; voters that are down count as lost already.
//! - **VMs**: for each node that is up, its running VMs are placed again by the
//!   scheduler's own rules, largest first, onto the free capacity of the other nodes.
//!   (The brake may delay evacuating a node that is lost within a minute of another: see
//!   [`health`](crate::health).)
//! - **Images**: each is complete on at least two nodes that are up, so that restarted VMs
//!   have their image.
//! - **Volumes and databases**: each has two current replicas on such nodes, unless its owner requested only one.

use std::collections::BTreeSet;

use scp_model::{NodeId, Resources, VmId, resource::Resource, sandbox::Power, vm::Vm};
use scp_state::State;

use crate::{
    board::{Board, group_of},
    evacuate::large_first,
    replicated::Replicated,
};

/// The failures that the city can survive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Survival {
    /// Number of nodes that can be lost together while the quorum holds and all VMs fit on the remaining
    /// nodes. It is at most 1, because only the loss of a single node is evaluated.
    pub nodes: u64,
    /// Number of further voters that can be lost.
    pub voters: u64,
    /// Human-readable reasons why no further loss is survivable; empty if any one node may be lost.
    pub reasons: Vec<String>,
}

/// Maximum number of reasons of one kind in [`Survival::reasons`], which keeps the list readable.
const REASONS_MAX: usize = 3;

/// Computes which node failures the city is proven to survive.
pub fn survives(state: &State, voters: &BTreeSet<NodeId>) -> Survival {
    let up = voters.iter().filter(|id| is_up(state, **id)).count();
    let quorum = voters.len() / 2 + 1;
    let spare = up.saturating_sub(quorum);
    let mut reasons = Vec::new();
    if spare == 0 {
        reasons.push(agreement_reason(state, voters.len(), up));
    }
    let board = Board::new(state);
    reasons.extend(state.nodes_up().filter_map(|node| homeless(state, &board, node.id)).take(REASONS_MAX));
    reasons.extend(lone_images(state).take(REASONS_MAX));
    reasons.extend(lone_data(state).take(REASONS_MAX));
    Survival { nodes: u64::from(reasons.is_empty()), voters: spare as u64, reasons }
}

fn is_up(state: &State, node: NodeId) -> bool {
    state.nodes.get(&node).is_some_and(|node| node.is_up())
}

fn agreement_reason(state: &State, voters: usize, up: usize) -> String {
    match (state.nodes.len(), voters) {
        (0..=2, _) => "the quorum needs 3 nodes to survive the loss of any one".into(),
        (nodes, 1) => {
            format!("there is 1 voter yet; of {nodes} nodes more become voters once they caught up")
        }
        _ => format!("{up} of {voters} voters are up, and the quorum needs all of them"),
    }
}

/// Finds a node and one of its VMs for which the other nodes would lack capacity if that node were lost. VMs
/// tied to a node by their own zone, group or policy are ignored, because their owners chose that.
pub fn without_spare_room(state: &State) -> Option<(NodeId, VmId)> {
    let board = Board::new(state);
    state.nodes_up().find_map(|node| {
        let vm = unplaced(&board, node.id, |board, vm| {
            let others = board.slots.iter().filter(|slot| slot.node.id != node.id);
            others.filter_map(|slot| board.obstacle(vm, slot)).any(|obstacle| obstacle.is_shortage())
        })?;
        Some((node.id, vm.id))
    })
}

/// Returns the node's first running VM that satisfies `counts` and would fit on no other node.
fn unplaced<'a>(
    board: &Board<'a>,
    node: NodeId,
    counts: impl Fn(&Board<'a>, &'a Vm) -> bool,
) -> Option<&'a Vm> {
    let mut vms: Vec<&Vm> = board.state().vms_on(node).filter(|vm| vm.spec.power == Power::Running).collect();
    if vms.is_empty() || fits_whole(board, &vms, node) {
        return None;
    }
    large_first(&mut vms);
    let mut board = board.clone();
    vms.iter().for_each(|vm| board.lift(vm));
    vms.into_iter().find(|vm| match board.best(vm, |other| other == node) {
        Some(to) => {
            board.bind(vm, to);
            false
        }
        None => counts(&board, vm),
    })
}

/// Finds a VM of the node that would fit on no other node.
fn homeless<'a>(state: &'a State, board: &Board<'a>, node: NodeId) -> Option<String> {
    let lost = unplaced(board, node, |_, _| true)?;
    let name = &state.nodes.get(&node)?.profile.name;
    let Resources { vcpus, memory_mib, disk_mib } = state.needs(lost);
    Some(format!(
        "if {name} is lost, {} ({vcpus} vCPUs, {memory_mib} MiB of memory, {disk_mib} MiB of disk) fits on no other node",
        lost.spec.name
    ))
}

/// Fast path: whether one other node can take all the VMs, and none of them has placement constraints.
fn fits_whole<'a>(board: &Board<'a>, vms: &[&'a Vm], node: NodeId) -> bool {
    let has_rules = |vm: &Vm| board.state().residency.projects.contains_key(&vm.spec.project);
    let picky = |vm: &&Vm| vm.spec.zone.is_some() || group_of(vm).is_some() || has_rules(vm);
    let sum = vms.iter().fold(Resources::default(), |sum, vm| sum.plus(board.needs(vm)));
    let takes = |vm: &'a Vm| {
        board
            .slots
            .iter()
            .any(|slot| slot.node.id != node && slot.free.holds(sum) && board.obstacle(vm, slot).is_none())
    };
    !vms.iter().any(picky) && vms.first().is_some_and(|vm| takes(vm))
}

fn lone_images(state: &State) -> impl Iterator<Item = String> + '_ {
    let up = |id: &NodeId| is_up(state, *id);
    let many = state.nodes.len() > 1;
    let stored = state.compute.images.values().filter(|image| image.pending.is_none());
    let lone = stored.filter(move |image| many && image.holders().filter(up).count() < 2);
    lone.map(|image| format!("image {} is stored on fewer than 2 nodes that are up", image.name))
}

/// Lists the volumes and databases that should be on several nodes, but would become unavailable if one node
/// failed.
fn lone_data(state: &State) -> impl Iterator<Item = String> + '_ {
    let is_replicated = |resource: &Resource| {
        state.nodes.len() > 1 && Replicated::find(state, resource.key()).is_some_and(|it| it.wanted() > 1)
    };
    let lone = state.current_copies().filter(move |(resource, nodes)| {
        is_replicated(resource) && nodes.iter().filter(|node| is_up(state, **node)).count() < 2
    });
    lone.map(|(resource, _)| {
        format!(
            "{} {} has fewer than 2 in-sync replicas on nodes that are up",
            resource.key().kind.word(),
            resource.name
        )
    })
}
