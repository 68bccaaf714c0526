//! Explains why a VM, volume or database is on its node, or unplaced: a summary, each node's first failing check with its
//! numbers, and the cheapest remedy.
//!
//! The checks are those of placement ([`Board::obstacle`]), against the current free capacity. A placed VM's
//! own allocation is released first, so its node is feasible unless something changed.

use scp_model::{
    ResourceId, ResourceKey, Subject, Text, Timestamp, VmId,
    app::status::{Job, ReleasePhase},
    compliance::holding::Holding,
    database::MemberPhase,
    node::Node,
    texts as terms,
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
    texts,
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
        summary: summary(state, vm, feasible, now).into(),
        remedy: helpless.then(cure).or_else(|| hold_remedy(state, vm, now)).map(sentence),
        nodes,
    })
}

/// Explains where a volume's replicas or a database's members are, and why there are no more. Returns `None`
/// for other kinds.
pub fn explain_copies(state: &State, key: ResourceKey) -> Option<CopiesExplanation> {
    let copies = Replicated::find(state, key)?;
    let board = Board::new(state);
    let nodes = verdicts(&board, |slot| {
        if copies.has_copy_on(slot.node.id) {
            // Skip the capacity checks: an existing replica already has its space on this node, and stays if the
            // node is only cordoned.
            feasibility::ban(state, Holding::Unit(copies.unit()), slot.node).or_else(|| {
                feasibility::refusal(slot.node)
                    .filter(|obstacle| matches!(obstacle, Obstacle::Down | Obstacle::Draining))
            })
        } else {
            copies.obstacle(&board, slot)
        }
    });

    let (summary, remedy) = judge_copies(&board, copies, &nodes);
    Some(explained(summary, nodes, remedy))
}

/// `remedy` lacks its final period.
fn explained(summary: Text, nodes: Vec<NodeVerdict>, remedy: Option<Text>) -> CopiesExplanation {
    CopiesExplanation { summary: summary.into(), nodes, remedy: remedy.map(sentence) }
}

fn sentence(text: Text) -> String {
    text.period().into()
}

/// Explains where an application's instances are, and why a needed one has no node.
pub fn explain_app(state: &State, id: ResourceId) -> Option<CopiesExplanation> {
    let app = state.app(id)?;
    let board = Board::new(state);
    let name = &app.resource.name;
    let status = app.status;
    let (Some(number), Some(release)) = (status.next.or(status.live), status.newest()) else {
        let summary = texts::has_no_release_works(name).period();
        let remedy = Some(texts::see_scpctl_app_releases_scpctl(name));
        return Some(explained(summary, Vec::new(), remedy));
    };

    if let Some(awaited) = state.awaited_data(release) {
        let summary = texts::release_cannot_start(&number, name, &awaited.text()).period();
        let remedy = Some(texts::starts_when_data_restored_see());
        return Some(explained(summary, Vec::new(), remedy));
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

    let phase = release.phase.word();
    let count = places.len();
    let mut summary = if places.is_empty() {
        terms::release_with_instances(&number, name, &phase, &count, &wanted)
    } else {
        terms::release_with_instances_on(&number, name, &phase, &count, &wanted, &places.join(", "))
    };

    let is_stuck = count < wanted && nodes.iter().all(|verdict| verdict.obstacle.is_some());
    if is_stuck {
        summary = summary.then(&texts::no_node_feasible_for_another());
    }
    let summary = match &status.failures {
        Some(failures) => summary.then(&texts::last_instance_did_not_start().colon(&failures.why)),
        None => summary.period(),
    };

    Some(explained(summary, nodes, is_stuck.then(|| remedy(state, &board, new))))
}

/// Returns a summary of where a volume's replicas or a database's members are, and the suggested remedy.
fn judge_copies<'a>(
    board: &Board<'a>,
    copies: Replicated<'a>,
    nodes: &[NodeVerdict],
) -> (Text, Option<Text>) {
    let state = board.state();
    let name = &copies.resource.name;
    let wanted = copies.wanted();

    let is_lost = match copies.data {
        Data::Volume(_, status) => status.is_lost(),
        Data::Database(_, status) => status.is_lost(),
    };
    if is_lost {
        return (texts::was_lost_with_servers_had(name).period(), None);
    }

    if let Some(vm) = copies.first_beside(state).filter(|vm| vm.placement.is_none()) {
        let vm = &vm.spec.name;
        return (
            texts::made_when_vm_has_node(name, vm).period(),
            Some(texts::see_command(&format!("scpctl explain {vm}"))),
        );
    }

    let (holders, others): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| copies.has_copy_on(node.node));
    let is_stale = |node| matches!(copies.data, Data::Volume(_, status) if !status.is_current(node));
    let places = holders.iter().map(|holder| match &holder.obstacle {
        None if is_stale(holder.node) => texts::which_name_why(&holder.name, &texts::not_in_sync_replica()),
        None => holder.name.as_str().into(),
        Some(obstacle) => texts::which_name_why(&holder.name, obstacle),
    });

    let places = if holders.is_empty() { texts::no_node() } else { Text::list(&places.collect::<Vec<_>>()) };
    if let Some((working, causes)) = failing_members(copies, &holders) {
        return (
            texts::on_members_working(name, &places, &working, &wanted).then(&causes).period(),
            Some(texts::member_restarts_by_itself_when(name)),
        );
    }

    let current = holders.iter().filter(|holder| !is_stale(holder.node)).count();
    let placed = match copies.data {
        Data::Volume(..) => terms::on_copies(name, &places, &current, &wanted),
        Data::Database(..) => terms::on_members(name, &places, &current, &wanted),
    };
    let feasible = |nodes: &[&NodeVerdict]| nodes.iter().filter(|node| node.obstacle.is_none()).count();
    if feasible(&holders) >= wanted {
        return (placed.period(), None);
    }

    let down = holders.iter().find(|holder| holder.obstacle == Some(Obstacle::Down));
    let restart = down.map(|holder| start_server(&holder.name));
    match feasible(&others) {
        0 => (
            placed.then(&texts::no_further_node_feasible()).period(),
            restart
                .or_else(|| purge_trash(state, copies.unit().subject()))
                .or_else(|| Some(remedy(state, board, copies))),
        ),
        count => (placed.then(&texts::further_nodes_feasible().colon(&count)).period(), restart),
    }
}

/// If members of a database fail on nodes that are up: how many members work, and a sentence for each failure.
fn failing_members(copies: Replicated<'_>, holders: &[&NodeVerdict]) -> Option<(usize, Text)> {
    let Data::Database(_, status) = copies.data else { return None };
    let mut working = 0;
    let mut causes = Vec::new();
    for holder in holders.iter().filter(|holder| holder.obstacle != Some(Obstacle::Down)) {
        let member = status.members.get(&holder.node)?;
        match member.phase {
            MemberPhase::Serving | MemberPhase::Following => working += 1,
            MemberPhase::Starting => {}
            MemberPhase::Failing => {
                let cause = member.message.as_deref().unwrap_or_default();
                causes.push(texts::member_on_failing(&holder.name, &cause));
            }
        }
    }

    if causes.is_empty() { None } else { Some((working, Text::sentences(&causes))) }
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
    if vm.spec.power != Power::Running {
        return None;
    }
    let node = state.nodes.get(&vm.node()?)?;
    Some((node, state.evacuation_hold(node, now)?))
}

fn hold_remedy(state: &State, vm: &Vm, now: Timestamp) -> Option<Text> {
    let (node, hold) = hold_of(state, vm, now)?;
    let start = start_server(&node.profile.name);
    Some(match hold.reason {
        HoldReason::Outage => start,
        HoldReason::Delay => {
            start.then(&texts::or_evacuate_now(&"scpctl settings set --evacuation-delay 0s"))
        }
        HoldReason::Maintenance => start.then(&texts::or_end_maintenance(&"scpctl maintenance end")),
    })
}

fn summary(state: &State, vm: &Vm, feasible: usize, now: Timestamp) -> Text {
    let name = &vm.spec.name;
    let for_long = lasting(now.since_ms(vm.status.since));
    if vm.is_deleting() {
        return texts::being_deleted_for(name, &for_long).period();
    }

    if let Some(placement) = vm.placement {
        let node = state.nodes.get(&placement.node);
        let on = match node {
            Some(node) => node.profile.name.to_string(),
            None => placement.node.to_string(),
        };
        let since = lasting(now.since_ms(placement.since));

        if feasible > 0
            && let Some((_, hold)) = hold_of(state, vm, now)
        {
            return texts::placed_on_which_down(name, &on, &hold).period();
        }

        return match node.is_some_and(|node| node.is_up()) {
            true => {
                let placed = texts::placed_on_for(name, &on, &since, &phase_word(vm.status.phase));
                match &vm.status.message {
                    Some(why) => placed.colon(why).period(),
                    None => placed.period(),
                }
            }
            false if feasible == 0 => texts::placed_on_which_down_no(name, &on).period(),
            false => texts::placed_on_which_down_other(name, &on, &feasible).period(),
        };
    }

    if let Some(node) = state.holdout(vm.id) {
        let node = &node.profile.name;
        return texts::has_waited_for_confirm_removal(name, &for_long, node).period();
    }

    let subject = Subject::Vm(vm.id);
    let holder = state.held_by_operation(subject).map(|operation| operation.id);
    if let Some(operation) = state.fill_of_vm(vm.id).map(|fill| fill.operation).or(holder) {
        return texts::waits_for_restore_disks(name).colon(&format!("scpctl operation show {operation}"));
    }

    if let Some(node) = state.old_copy_on(vm.id) {
        let node = &node.profile.name;
        return texts::has_waited_for_remove_outdated(name, &for_long, node).period();
    }

    if let Some(volume) = state.lost_volume(vm.id) {
        if let Some(why) = state.data_loss(volume.id) {
            return texts::has_waited_for_volume(name, &for_long, &volume.name, &why).period();
        }

        let holders = state.storage.volumes.get(&volume.id).into_iter().flat_map(|status| status.in_sync());
        let holders =
            holders.filter_map(|node| state.nodes.get(&node)).map(|node| node.profile.name.to_string());
        let holders = holders.collect::<Vec<_>>().join(", ");
        if holders.is_empty() {
            let lost = &volume.name;
            return texts::cannot_start_volume_was_lost(name, lost).period();
        }

        let why = terms::remark(&texts::all_in_sync_replicas_down(), &holders);
        return texts::has_waited_for_volume(name, &for_long, &volume.name, &why).period();
    }

    let nodes = state.nodes.len();
    match feasible {
        0 => texts::has_waited_for_node_none(name, &for_long, &nodes).period(),
        _ => texts::about_be_placed_nodes_feasible(name, &feasible, &nodes).period(),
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
fn lasting(ms: u64) -> Text {
    match ms / 1000 {
        s @ 0..120 => format!("{s} s").into(),
        s @ 120..7_200 => format!("{} min", s / 60).into(),
        s @ 7_200..172_800 => format!("{} h", s / 3_600).into(),
        s => terms::count_days(&(s / 86_400)),
    }
}
