//! Explains why a VM, volume or database is on its node, or unplaced: a summary, each node's first failing check with its
//! numbers, and the cheapest remedy.
//!
//! The checks are those of placement ([`Board::obstacle`]), against the current free capacity. A placed VM's
//! own allocation is released first, so its node is feasible unless something changed.

use scp_model::{
    ResourceId, ResourceKey, Subject, Timestamp, VmId,
    app::status::{Job, ReleasePhase},
    compliance::holding::Holding,
    database::MemberPhase,
    node::Node,
    unit::{
        explain::{CopiesExplanation, Explanation, NodeVerdict, Obstacle},
        sandbox::Power,
    },
    vm::{Vm, VmPhase},
};
use scp_state::{
    State,
    evacuation::{EvacuationHold, HoldReason},
    feasibility,
};

use crate::{
    apps::NewInstance,
    board::{Board, Slot},
    placeable::Placeable,
    remedy::{purge_trash, remedy, start_server},
    replicated::{Data, Replicated},
};

/// Explains why a VM is on its node, or unplaced. Returns `None` if the VM does not exist.
pub fn explain(state: &State, vm: VmId, now: Timestamp) -> Option<Explanation> {
    let vm = state.compute.vms.get(&vm)?;
    let mut board = Board::new(state);
    board.lift(vm);

    let nodes = verdicts(&board, |slot| board.obstacle(vm, slot));
    let feasible = nodes.iter().filter(|verdict| verdict.obstacle.is_none()).count();
    let helpless = feasible == 0 && is_waiting(state, vm);
    let cure = || purge_trash(state, Subject::Vm(vm.id)).unwrap_or_else(|| remedy(state, &board, vm));
    Some(Explanation {
        vm: vm.id,
        summary: summary(state, vm, feasible, now),
        remedy: helpless.then(cure).or_else(|| hold_remedy(state, vm, now)),
        nodes,
    })
}

/// Explains where a volume's replicas or a database's members are, and why there are no more. Returns `None`
/// for other kinds.
pub fn explain_copies(state: &State, key: ResourceKey) -> Option<CopiesExplanation> {
    let copies = Replicated::find(state, key)?;
    let board = Board::new(state);
    let nodes = verdicts(&board, |slot| match copies.has_copy_on(slot.node.id) {
        // Skip the capacity checks: an existing replica already has its space on this node, and stays if the
        // node is only cordoned.
        true => feasibility::ban(state, Holding::Unit(copies.unit()), slot.node).or_else(|| {
            feasibility::refusal(slot.node)
                .filter(|obstacle| matches!(obstacle, Obstacle::Down | Obstacle::Draining))
        }),
        false => copies.obstacle(&board, slot),
    });

    let (summary, remedy) = judge_copies(&board, copies, &nodes);
    Some(CopiesExplanation { summary, nodes, remedy })
}

/// Explains where an application's instances are, and why a needed one has no node.
pub fn explain_app(state: &State, id: ResourceId) -> Option<CopiesExplanation> {
    let app = state.app(id)?;
    let board = Board::new(state);
    let name = &app.resource.name;
    let status = app.status;
    let Some((number, release)) = status.next.or(status.live).zip(status.newest()) else {
        let summary = format!("{name} has no release that works.");
        let remedy = Some(format!("See `scpctl app releases {name}` and `scpctl app logs {name}`."));
        return Some(CopiesExplanation { summary, nodes: Vec::new(), remedy });
    };

    if let Some(awaited) = state.awaited_data(release) {
        let summary = format!("Release {number} of {name} cannot start: {}.", awaited.english());
        let remedy = Some("It starts when its data is restored. See `scpctl operation list`.".to_owned());
        return Some(CopiesExplanation { summary, nodes: Vec::new(), remedy });
    }

    let (job, wanted) = match release.phase {
        ReleasePhase::Building => (Job::Build, 1),
        ReleasePhase::Preparing => (Job::Release, 1),
        _ if app.spec.power == Power::Stopped => (Job::Web(0), 0),
        _ => (Job::Web(0), usize::from(status.wanted)),
    };
    let new = NewInstance::of(app, number, job)?;
    let nodes = verdicts(&board, |slot| new.obstacle(&board, slot));

    let placed = status
        .instances
        .values()
        .filter(|instance| instance.release == number && instance.draining_since.is_none());
    let placed =
        placed.filter(|instance| instance.job == job || instance.is_web() && matches!(job, Job::Web(_)));
    let places: Vec<&str> =
        placed.filter_map(|instance| Some(state.nodes.get(&instance.node)?.profile.name.as_str())).collect();
    let on = if places.is_empty() { String::new() } else { format!(", on {}", places.join(", ")) };

    let phase = release.phase.word();
    let count = places.len();
    let mut summary =
        format!("Release {number} of {name} is {phase}, with {count} of {wanted} instances{on}.");
    let is_stuck = count < wanted && nodes.iter().all(|verdict| verdict.obstacle.is_some());
    if is_stuck {
        summary.push_str(" No node is feasible for another one.");
    }
    if let Some(failures) = &status.failures {
        summary = format!("{summary} The last instance did not start: {}", failures.why);
    }

    Some(CopiesExplanation { summary, nodes, remedy: is_stuck.then(|| remedy(state, &board, new)) })
}

/// Returns a summary of where a volume's replicas or a database's members are, and the suggested remedy.
fn judge_copies<'a>(
    board: &Board<'a>,
    copies: Replicated<'a>,
    nodes: &[NodeVerdict],
) -> (String, Option<String>) {
    let state = board.state();
    let name = &copies.resource.name;
    let wanted = copies.wanted();

    let (is_lost, word) = match copies.data {
        Data::Volume(_, status) => (status.is_lost(), "copies"),
        Data::Database(_, status) => (status.is_lost(), "members"),
    };
    if is_lost {
        return (format!("{name} was lost with the servers that had it."), None);
    }

    if let Some(vm) = copies.first_beside(state).filter(|vm| vm.placement.is_none()) {
        let vm = &vm.spec.name;
        return (
            format!("{name} is made when VM {vm} has a node."),
            Some(format!("See `scpctl explain {vm}`.")),
        );
    }

    let (holders, others): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| copies.has_copy_on(node.node));
    let is_stale = |node| matches!(copies.data, Data::Volume(_, status) if !status.is_current(node));
    let places = holders.iter().map(|holder| match &holder.obstacle {
        None if is_stale(holder.node) => format!("{} (which is not in sync)", holder.name),
        None => holder.name.to_string(),
        Some(obstacle) => format!("{} (which {obstacle})", holder.name),
    });

    let places = if holders.is_empty() { "no node".into() } else { places.collect::<Vec<_>>().join(", ") };
    if let Some((working, causes)) = failing_members(copies, &holders) {
        return (
            format!("{name} is on {places}: {working} of {wanted} members working.{causes}"),
            Some(format!("A member restarts by itself when the cause is gone. See `scpctl db show {name}`.")),
        );
    }

    let current = holders.iter().filter(|holder| !is_stale(holder.node)).count();
    let placed = format!("{name} is on {places}: {current} of {wanted} {word}.");
    let feasible = |nodes: &[&NodeVerdict]| nodes.iter().filter(|node| node.obstacle.is_none()).count();
    if feasible(&holders) >= wanted {
        return (placed, None);
    }

    let down = holders.iter().find(|holder| holder.obstacle == Some(Obstacle::Down));
    let restart = down.map(|holder| start_server(&holder.name));
    match feasible(&others) {
        0 => (
            format!("{placed} No further node is feasible."),
            restart
                .or_else(|| purge_trash(state, copies.unit().subject()))
                .or_else(|| Some(remedy(state, board, copies))),
        ),
        count => (format!("{placed} Further nodes that are feasible: {count}."), restart),
    }
}

/// If members of a database fail on nodes that are up: how many members work, and a sentence for each failure.
fn failing_members(copies: Replicated<'_>, holders: &[&NodeVerdict]) -> Option<(usize, String)> {
    let Data::Database(_, status) = copies.data else { return None };
    let mut working = 0;
    let mut causes = String::new();
    for holder in holders.iter().filter(|holder| holder.obstacle != Some(Obstacle::Down)) {
        let member = status.members.get(&holder.node)?;
        match member.phase {
            MemberPhase::Serving | MemberPhase::Following => working += 1,
            MemberPhase::Starting => {}
            MemberPhase::Failing => {
                let cause = member.message.as_deref().unwrap_or_default();
                causes += &format!(" The member on {} is failing: {cause}.", holder.name);
            }
        }
    }

    (!causes.is_empty()).then_some((working, causes))
}

fn verdicts<'a>(board: &Board<'a>, obstacle: impl Fn(&Slot<'a>) -> Option<Obstacle>) -> Vec<NodeVerdict> {
    let verdict = |slot: &Slot<'a>| NodeVerdict {
        node: slot.node.id,
        name: slot.node.profile.name.clone(),
        obstacle: obstacle(slot),
    };
    board.slots.iter().map(verdict).collect()
}

/// Whether the VM is waiting for a node: it has none, or it should run and its node is down.
fn is_waiting(state: &State, vm: &Vm) -> bool {
    let node = vm.node().and_then(|id| state.nodes.get(&id));
    !vm.is_deleting() && node.is_none_or(|node| !node.is_up())
}

fn hold_of<'a>(state: &'a State, vm: &Vm, now: Timestamp) -> Option<(&'a Node, EvacuationHold)> {
    let node = state.nodes.get(&vm.node()?).filter(|_| vm.spec.power == Power::Running)?;
    Some((node, state.evacuation_hold(node, now)?))
}

fn hold_remedy(state: &State, vm: &Vm, now: Timestamp) -> Option<String> {
    let (node, hold) = hold_of(state, vm, now)?;
    let start = start_server(&node.profile.name);
    Some(match hold.reason {
        HoldReason::Outage => start,
        HoldReason::Delay => format!("{start} Or evacuate now: `scpctl settings set --evacuation-delay 0s`."),
        HoldReason::Maintenance => format!("{start} Or end the maintenance: `scpctl maintenance end`."),
    })
}

fn summary(state: &State, vm: &Vm, feasible: usize, now: Timestamp) -> String {
    let name = &vm.spec.name;
    let for_long = lasting(now.since_ms(vm.status.since));
    if vm.is_deleting() {
        return format!("{name} is being deleted (for {for_long}).");
    }

    if let Some(placement) = vm.placement {
        let node = state.nodes.get(&placement.node);
        let on = node.map_or_else(|| placement.node.to_string(), |node| node.profile.name.to_string());
        let since = lasting(now.since_ms(placement.since));

        let phase = phase_word(vm.status.phase);
        let why = vm.status.message.as_deref().map_or_else(String::new, |why| format!(": {why}"));
        if feasible > 0
            && let Some((_, hold)) = hold_of(state, vm, now)
        {
            return format!("{name} is placed on {on}, which is down; its {hold}.");
        }

        return match node.is_some_and(|node| node.is_up()) {
            true => format!("{name} is placed on {on} (for {since}) and is {phase}{why}."),
            false if feasible == 0 => {
                format!("{name} is placed on {on}, which is down, and no other node is feasible.")
            }
            false => format!("{name} is placed on {on}, which is down; {feasible} other nodes are feasible."),
        };
    }

    if let Some(node) = state.holdout(vm.id) {
        let node = &node.profile.name;
        return format!("{name} has waited {for_long} for {node} to confirm its removal.");
    }

    let subject = Subject::Vm(vm.id);
    let holder = state.held_by_operation(subject).map(|operation| operation.id);
    if let Some(operation) = state.fill_of_vm(vm.id).map(|fill| fill.operation).or(holder) {
        return format!("{name} waits for the restore of its disks: scpctl operation show {operation}");
    }

    if let Some(node) = state.old_copy_on(vm.id) {
        let node = &node.profile.name;
        return format!(
            "{name} has waited {for_long} for {node} to remove an outdated replica of its volume."
        );
    }

    if let Some(volume) = state.lost_volume(vm.id) {
        if let Some(why) = state.data_loss(volume.id) {
            return format!("{name} has waited {for_long} for its volume {}: {why}.", volume.name);
        }

        let holders = state.storage.volumes.get(&volume.id).into_iter().flat_map(|status| status.in_sync());
        let holders =
            holders.filter_map(|node| state.nodes.get(&node)).map(|node| node.profile.name.to_string());
        let holders = holders.collect::<Vec<_>>().join(", ");
        if holders.is_empty() {
            let lost = &volume.name;
            return format!("{name} cannot start: its volume {lost} was lost with the servers that had it.");
        }

        return format!(
            "{name} has waited {for_long} for its volume {}: all in-sync replicas are down ({holders}).",
            volume.name
        );
    }

    let nodes = state.nodes.len();
    match feasible {
        0 => format!("{name} has waited {for_long} for a node: none of {nodes} is feasible."),
        _ => format!("{name} is about to be placed: {feasible} of {nodes} nodes are feasible."),
    }
}

fn phase_word(phase: VmPhase) -> &'static str {
    match phase {
        VmPhase::Pending => "pending",
        VmPhase::Bound => "bound",
        VmPhase::Starting => "starting",
        VmPhase::Running => "running",
        VmPhase::Stopping => "stopping",
        VmPhase::Stopped => "stopped",
        VmPhase::Crashed => "crashed",
        VmPhase::Deleting => "being deleted",
    }
}

/// Formats a duration in its largest unit.
fn lasting(ms: u64) -> String {
    match ms / 1000 {
        s @ 0..120 => format!("{s} s"),
        s @ 120..7_200 => format!("{} min", s / 60),
        s @ 7_200..172_800 => format!("{} h", s / 3_600),
        s => format!("{} days", s / 86_400),
    }
}
