//! Evacuates VMs from nodes that are down or draining -> `EvacuateVm`, and `BindVm` immediately if there is
//! nothing to wait for.
//!
//! # From a node that is down
//! All VMs move immediately, unless the brake is engaged ([`health`](crate::health)), the evacuation is
//! [on hold](scp_state::evacuation), or only `scpd` is missing
//! ([`departure`](crate::departure)). Only VMs that should be running move:
//! a stopped VM would gain nothing, and would lose its disk if that is ephemeral, so it moves when it is started.
//! A VM also needs free capacity elsewhere: one that fits nowhere keeps its placement, and returns
//! with its node, an ephemeral disk included.
//!
//! # From a node that is draining
//! A running VM moves live if it can ([`migrate`]). Of the others, [`DRAIN_MOVES_MAX`] move at a time,
//! as from a node that may no longer store their data; the next follow when the node has
//! confirmed the removals. Stopped VMs move too, because the node must become empty. A VM that fits nowhere stays, and
//! `explain` gives the reason. In an anti-affinity group one VM moves at a time, and only while all others
//! that should be running are: the group exists so that one of its VMs is always available.

use std::{cell::LazyCell, collections::BTreeSet};

use scp_model::{
    Command, NodeId, Unit,
    command::{BindVm, EvacuateVm},
    unit::sandbox::Power,
    vm::{Vm, VmPhase},
};
use scp_state::State;

use crate::{
    Round,
    board::{Board, Group, group_of},
    health,
    migrate::{self, Way},
    view::View,
};

/// Maximum number of VMs that leave one draining node concurrently, which limits the load of their starts on
/// other nodes. With two, one makes progress while the other waits for its image.
pub const DRAIN_MOVES_MAX: usize = 2;

/// Plans at most `room` commands that move VMs off their nodes. Capacity on each VM's destination is reserved
/// in `board`, so that no more VMs are moved than fit elsewhere.
pub(crate) fn evacuate<'a>(round: &Round<'a>, board: &mut Board<'a>, room: usize) -> Vec<Command> {
    let Round { state, view, .. } = round;
    // Computed lazily, because neither is needed in the usual case that no node is down or draining.
    let braked = LazyCell::new(|| braked_nodes(state, view));
    let waiting = LazyCell::new(|| state.pending_vms().filter_map(group_of).collect());
    let mut commands = Vec::new();
    for node in state.nodes.values() {
        if commands.len() + 2 > room {
            break;
        }

        let mut leaving: Vec<&Vm> = match node.is_up() {
            false if braked.contains(&node.id) || !round.is_lost(node) => continue,
            false if state.evacuation_hold(node, view.now).is_some() => continue,
            false => state.vms_on(node.id).filter(|vm| vm.spec.power == Power::Running).collect(),
            // Skip a draining node that is suspected to be down, because it could not confirm that its VMs are removed.
            // If it turns out to be lost, the brake on mass evacuations applies to it as to any other node.
            true if round.is_suspected(node.id) => continue,
            true => movable(state, &waiting, vms_among(state, round.leaving(node))),
        };

        if node.is_up() && !leaving.is_empty() {
            reserve_for_evicted(round, node.id, board);
        }
        large_first(&mut leaving);

        let mut moves = if node.is_up() {
            let moving =
                state.evictions_on(node.id).filter(|eviction| eviction.vm().is_some() && !eviction.is_inert);
            DRAIN_MOVES_MAX.saturating_sub(moving.count())
        } else {
            room
        };

        let mut is_sending = state.migrations().any(|(_, migration)| migration.from == node.id);
        for vm in leaving {
            if moves == 0 || commands.len() + 2 > room {
                break;
            }

            match if node.is_up() { migrate::way(round, board, vm, is_sending) } else { Way::Restart } {
                Way::Restart => {}
                Way::Wait => continue,
                Way::Live(to) => {
                    board.bind(vm, to);
                    commands.push(migrate::begin(vm, to));
                    is_sending = true;
                    continue;
                }
            }

            let sent = send_away(round, vm, board);
            moves -= usize::from(!sent.is_empty());
            commands.extend(sent);
        }
    }

    commands
}

/// Reserves capacity for the VMs that a draining node is still shutting down. They cannot be bound yet, and further
/// VMs must not be sent to the same capacity.
fn reserve_for_evicted<'a>(round: &Round<'a>, node: NodeId, board: &mut Board<'a>) {
    let state = round.state;
    let evicted = state.evictions_on(node).filter_map(|eviction| state.compute.vms.get(&eviction.vm()?));
    for vm in evicted.filter(|vm| vm.status.phase == VmPhase::Pending && !round.may_bind(vm)) {
        if let Some(to) = board.best(vm, |other| round.is_suspected(other)) {
            board.bind(vm, to);
        }
    }
}

/// Returns the commands that evacuate a VM. If its node is down, they also bind the VM to its new node, before something else
/// takes that capacity. If its node is draining, the binding has to wait until that node confirms the VM's removal.
fn send_away<'a>(round: &Round<'a>, vm: &'a Vm, board: &mut Board<'a>) -> Vec<Command> {
    let Some(placement) = vm.placement else { return Vec::new() };
    // If no other node has the VM's disk, the VM can only run again when its node returns, so leave it there.
    if round.state.lost_volume(vm.id).is_some() {
        return Vec::new();
    }

    let unfit = |node: NodeId| node == placement.node || round.is_suspected(node);
    let Some(node) = board.best(vm, unfit) else { return Vec::new() };
    board.bind(vm, node);

    let mut commands = vec![Command::EvacuateVm(EvacuateVm { vm: vm.id, epoch: placement.epoch })];
    if round.state.nodes.get(&placement.node).is_some_and(|node| !node.is_up()) {
        commands.push(Command::BindVm(BindVm { vm: vm.id, node, basis: vm.generation }));
    }
    commands
}

fn braked_nodes(state: &State, view: &View) -> BTreeSet<NodeId> {
    let braked = health::vanishings(state, view).into_iter().filter(|vanishing| vanishing.braked);
    braked.flat_map(|vanishing| vanishing.nodes).collect()
}

/// Selects the leaving VMs that their anti-affinity group can spare for a moment: at most one per group, and
/// none from a group with a member that is `waiting` for a node.
fn movable<'a>(
    state: &'a State,
    waiting: &BTreeSet<Group<'a>>,
    leaving: impl Iterator<Item = &'a Vm>,
) -> Vec<&'a Vm> {
    let mut groups = BTreeSet::new();
    let can_go = |vm: &&Vm| match group_of(vm) {
        None => true,
        Some(group) => !waiting.contains(&group) && silent_mate(state, vm).is_none(),
    };
    let able = leaving.filter(can_go);
    able.filter(|vm| group_of(vm).is_none_or(|group| groups.insert(group))).collect()
}

fn vms_among(state: &State, units: impl Iterator<Item = Unit>) -> impl Iterator<Item = &Vm> {
    units.filter_map(|unit| match unit {
        Unit::Vm(vm) => state.compute.vms.get(&vm),
        Unit::Replica(_) | Unit::Head(_) | Unit::Member(_) | Unit::Instance(_) => None,
    })
}

/// Sorts VMs so that the largest leave first: small VMs still fit after large ones are placed, but not the
/// other way round.
pub(crate) fn large_first(vms: &mut [&Vm]) {
    vms.sort_by_key(|vm| (std::cmp::Reverse(vm.spec.resources.memory_mib), vm.id));
}

/// Finds a member of the VM's anti-affinity group that should run but does not. The VM is not moved until
/// that member runs.
pub(crate) fn silent_mate<'a>(state: &'a State, vm: &Vm) -> Option<&'a Vm> {
    let (project, group) = group_of(vm)?;
    state.group(project, group).map(|(_, mate)| mate).find(|mate| mate.id != vm.id && !answers(mate))
}

fn answers(vm: &Vm) -> bool {
    vm.spec.power == Power::Stopped || vm.status.phase == VmPhase::Running
}
