//! Suggests the cheapest remedy that makes a unit placeable, computed from the board's free capacity.
//!
//! In order of cost: uncordon a node; delete VMs where the shortfall is smallest; bring a node back;
//! add a disk; add a node. Stopping a VM frees nothing: its capacity stays reserved, so that it can always
//! start again. A remedy is suggested only if it would suffice. Only VMs of the same project are named,
//! because the requester may not know of others.

use std::cmp::Reverse;

use scp_model::{
    Name, ProjectId, Resources, Subject, Text, node::Node, texts as terms, unit::explain::Obstacle, vm::Vm,
};
use scp_state::State;

use crate::{
    board::{Board, Slot},
    placeable::Placeable,
    texts,
};

/// The most VMs that one remedy suggests deleting. Beyond that, adding a node is the cheaper advice.
const DELETIONS_MAX: usize = 3;

/// The remedy, without its final period.
pub(crate) fn remedy<'a>(state: &State, board: &Board<'a>, unit: impl Placeable<'a>) -> Text {
    reopen(board, unit)
        .or_else(|| free_up(state, board, unit))
        .or_else(|| bring_back(board, unit))
        .or_else(|| add_disk(board, unit))
        .or_else(|| install_engine(board, unit))
        .unwrap_or_else(|| add_node(board, unit))
}

/// Suggests purging the trash, if that would suffice. It names no entry, because most may belong to other projects.
pub(crate) fn purge_trash(state: &State, subject: Subject) -> Option<Text> {
    state.is_blocked_by_trash(subject).then(texts::deleted_objects_hold_space)
}

/// The obstacle that would remain for the unit on this node after the given fix is applied to the node.
fn obstacle_if<'a>(
    board: &Board<'a>,
    unit: impl Placeable<'a>,
    slot: &Slot<'_>,
    fix: impl Fn(&mut Node),
) -> Option<Obstacle> {
    let mut node = slot.node.clone();
    fix(&mut node);
    unit.obstacle(board, &Slot { node: &node, ..*slot })
}

fn open(node: &mut Node) {
    node.schedulable = true;
    node.draining = false;
}

/// The best of the `eligible` nodes that would take the unit if it were neither cordoned nor draining.
pub(crate) fn node_to_reopen<'a>(
    board: &Board<'a>,
    unit: impl Placeable<'a>,
    eligible: impl Fn(&Node) -> bool,
) -> Option<&'a Node> {
    let closed = unit.candidates(board).filter(|slot| slot.node.is_up() && eligible(slot.node));
    let helps = closed.filter(|slot| obstacle_if(board, unit, slot, open).is_none());
    helps.min_by_key(|slot| (slot.node.draining, unit.rank(board, slot))).map(|slot| slot.node)
}

fn reopen<'a>(board: &Board<'a>, unit: impl Placeable<'a>) -> Option<Text> {
    let node = node_to_reopen(board, unit, |_| true)?;
    let name = &node.profile.name;
    let command = format!("scpctl node uncordon {name}");
    Some(if node.draining {
        texts::end_drain(name, &command)
    } else {
        terms::uncordon_name_command(name, &command)
    })
}

/// Finds the node on which the fewest and smallest VMs would have to be removed to make the unit fit.
fn free_up<'a>(state: &State, board: &Board<'a>, unit: impl Placeable<'a>) -> Option<Text> {
    let offers = unit.candidates(board).filter_map(|slot| {
        let obstacle = unit.obstacle(board, slot)?;
        let victims = match obstacle {
            Obstacle::Vcpus { .. } | Obstacle::Memory { .. } | Obstacle::Disk { .. } => {
                choose_victims(state, slot, unit.project()?, unit.needs(board))?
            }
            Obstacle::Down
            | Obstacle::Cordoned
            | Obstacle::Draining
            | Obstacle::NoCompute { .. }
            // The disk space that VMs would free is not considered.
            | Obstacle::OneDisk { .. }
            | Obstacle::SystemDisk { .. }
            | Obstacle::NoEngine { .. }
            | Obstacle::OtherVersion { .. }
            | Obstacle::NoRoot { .. }
            | Obstacle::Zone { .. }
            | Obstacle::AntiAffinity { .. }
            | Obstacle::Affinity { .. }
            | Obstacle::ShareUsed { .. }
            | Obstacle::Residency { .. } => return None,
        };

        let memory_mib: u64 = victims.iter().map(|victim| victim.spec.resources.memory_mib).sum();
        let cost = (victims.len(), memory_mib, slot.node.id);
        Some((cost, slot, victims))
    });

    let (_, slot, victims) = offers.min_by_key(|(cost, ..)| *cost)?;
    let missing = missing_text(unit.needs(board).minus(slot.free));
    let commands: Vec<String> =
        victims.iter().map(|victim| format!("`scpctl vm delete {}`", victim.spec.name)).collect();
    let node = &slot.node.profile.name;
    Some(texts::free_on_least_suffices(&missing, node, &commands.join(", ")))
}

/// The project's VMs on the node whose deletion makes room: the smallest single one that suffices, or else the
/// largest ones together.
fn choose_victims<'a>(
    state: &'a State,
    slot: &Slot<'_>,
    project: ProjectId,
    needs: Resources,
) -> Option<Vec<&'a Vm>> {
    let mut here: Vec<&Vm> =
        state.vms_on(slot.node.id).filter(|vm| vm.spec.project == project && !vm.is_deleting()).collect();
    here.sort_by_key(|vm| (Reverse(vm.spec.resources.memory_mib), vm.id));

    let freed = |vm: &Vm| state.takes(vm).plus(state.vm_overhead(vm));
    let enough = |vms: &[&Vm]| vms.iter().fold(slot.free, |free, vm| free.plus(freed(vm))).holds(needs);
    if let Some(one) = here.iter().rev().find(|vm| enough(&[vm])) {
        return Some(vec![one]);
    }

    (2..=DELETIONS_MAX.min(here.len())).map(|count| here[..count].to_vec()).find(|vms| enough(vms))
}

fn missing_text(missing: Resources) -> Text {
    let space = match (missing.memory_mib, missing.disk_mib) {
        (0, 0) => None,
        (memory_mib, 0) => Some(terms::mib_memory_placement(&memory_mib)),
        (0, disk_mib) => Some(terms::mib_disk_placement(&disk_mib)),
        (memory_mib, disk_mib) => Some(terms::mib_memory_mib_disk(&memory_mib, &disk_mib)),
    };

    match (missing.vcpus, space) {
        (0, space) => space.unwrap_or_default(),
        (vcpus, None) => format!("{vcpus} vCPUs").into(),
        (vcpus, Some(space)) => terms::vcpus_count_rest(&vcpus, &space),
    }
}

/// The best of the `eligible` nodes that would take the unit if it were up and open.
pub(crate) fn node_to_revive<'a>(
    board: &Board<'a>,
    unit: impl Placeable<'a>,
    eligible: impl Fn(&Node) -> bool,
) -> Option<&'a Node> {
    let revive = |node: &mut Node| {
        open(node);
        node.liveness = scp_model::node::Liveness::Up;
    };
    let candidates = unit.candidates(board).filter(|slot| eligible(slot.node));
    let helps = candidates.filter(|slot| obstacle_if(board, unit, slot, revive).is_none());
    helps.min_by_key(|slot| (slot.node.is_up(), unit.rank(board, slot))).map(|slot| slot.node)
}

fn bring_back<'a>(board: &Board<'a>, unit: impl Placeable<'a>) -> Option<Text> {
    Some(start_server(&node_to_revive(board, unit, |_| true)?.profile.name))
}

pub(crate) fn start_server(name: &Name) -> Text {
    texts::bring_back_start_server_then(name)
}

/// Suggests adding a disk, for a volume or a VM on a volume that lacks nothing else.
fn add_disk<'a>(board: &Board<'a>, unit: impl Placeable<'a>) -> Option<Text> {
    if !unit.uses_added_disks(board) {
        return None;
    }

    let lacks_disk = |slot: &&Slot<'_>| {
        matches!(unit.obstacle(board, slot), Some(Obstacle::Disk { .. } | Obstacle::OneDisk { .. }))
    };
    let best = unit.candidates(board).filter(lacks_disk).min_by_key(|slot| unit.rank(board, slot))?;
    let name = &best.node.profile.name;

    let needs = unit.needs(board).disk_mib;
    Some(texts::add_disk_with_room_for(&needs, name))
}

/// Suggests installing the engine on a node that has capacity for the database member.
fn install_engine<'a>(board: &Board<'a>, unit: impl Placeable<'a>) -> Option<Text> {
    unit.candidates(board).filter(|slot| slot.free.holds(unit.needs(board))).find_map(|slot| {
        let engine = match unit.obstacle(board, slot)? {
            Obstacle::NoEngine { engine } => engine,
            Obstacle::OtherVersion { engine, needs, .. } => format!("{engine} {needs}"),
            Obstacle::NoRoot { root } => {
                return Some(texts::see_build_scpctl_app_runtime(&root));
            }
            _ => return None,
        };

        let name = &slot.node.profile.name;
        Some(texts::install_on_then_see_scpctl(&engine, name))
    })
}

fn add_node<'a, P: Placeable<'a>>(board: &Board<'a>, unit: P) -> Text {
    let needs = unit.needs(board);
    let size = match needs {
        Resources { vcpus: 0, memory_mib: 0, disk_mib } => texts::mib_disk_give(&disk_mib),
        Resources { vcpus: 0, memory_mib, disk_mib: 0 } => texts::mib_memory_give(&memory_mib),
        Resources { vcpus, memory_mib, disk_mib } => {
            texts::vcpus_mib_memory_mib_disk(&vcpus, &memory_mib, &disk_mib)
        }
    };

    let mut wanted = texts::with_scpctl_token_create_here(&size);
    let is_banned = |slot| matches!(unit.obstacle(board, slot), Some(Obstacle::Residency { .. }));
    if board.slots.iter().any(is_banned) {
        wanted = terms::list(&terms::where_data_may_be(), &wanted);
    }
    if let Some(zone) = unit.zone() {
        wanted = terms::in_zone(&zone, &wanted);
    }

    let hosts = board.slots.iter().filter(|slot| slot.node.profile.compute.runs_vms());
    let too_large = !hosts.clone().any(|slot| slot.offered.holds(needs));
    match hosts.max_by_key(|slot| (slot.offered.memory_mib, slot.offered.vcpus)) {
        Some(slot) if too_large => {
            let name = &slot.node.profile.name;
            let Resources { vcpus, memory_mib, disk_mib } = slot.offered;
            texts::no_node_large_has_vcpus(name, &vcpus, &memory_mib, &disk_mib)
                .then(&terms::choose_smaller_or_add_node(&P::SIZE_WORD, &wanted))
        }
        Some(_) | None => texts::add_node(&wanted),
    }
}
