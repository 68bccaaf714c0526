//! Suggests the cheapest remedy that makes a unit placeable, computed from the board's free capacity.
//!
//! In order of cost: uncordon a node; delete VMs where the shortfall is smallest; bring a node back;
//! add a disk; add a node. Stopping a VM frees nothing: its capacity stays reserved, so that it can always
//! start again. A remedy is suggested only if it would suffice. Only VMs of the same project are named,
//! because the requester may not know of others.

use std::cmp::Reverse;

use scp_model::{Name, ProjectId, Resources, Subject, node::Node, unit::explain::Obstacle, vm::Vm};
use scp_state::State;

use crate::{
    board::{Board, Slot},
    placeable::Placeable,
};

/// The most VMs that one remedy suggests deleting. Beyond that, adding a node is the cheaper advice.
const DELETIONS_MAX: usize = 3;

pub(crate) fn remedy<'a>(state: &State, board: &Board<'a>, unit: impl Placeable<'a>) -> String {
    reopen(board, unit)
        .or_else(|| free_up(state, board, unit))
        .or_else(|| bring_back(board, unit))
        .or_else(|| add_disk(board, unit))
        .or_else(|| install_engine(board, unit))
        .unwrap_or_else(|| add_node(board, unit))
}

/// Suggests purging the trash, if that would suffice. It names no entry, because most may belong to other projects.
pub(crate) fn purge_trash(state: &State, subject: Subject) -> Option<String> {
    let remedy = "Deleted objects in the trash hold the space. See `scpctl trash list -A`, then `scpctl trash purge NAME`.";
    state.is_blocked_by_trash(subject).then(|| remedy.to_owned())
}

/// The obstacle that would remain for the unit on this node after the given fix is applied to the node.
fn obstacle_if<'a>(
    board: &Board<'a>,
    unit: impl Placeable<'a>,
    slot: &Slot<'_>,
    mend: impl Fn(&mut Node),
) -> Option<Obstacle> {
    let mut node = slot.node.clone();
    mend(&mut node);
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

fn reopen<'a>(board: &Board<'a>, unit: impl Placeable<'a>) -> Option<String> {
    let node = node_to_reopen(board, unit, |_| true)?;
    let name = &node.profile.name;
    let doing = if node.draining { "End the drain of" } else { "Uncordon" };
    Some(format!("{doing} {name}: `scpctl node uncordon {name}`."))
}

/// Finds the node on which the fewest and smallest VMs would have to be removed to make the unit fit.
fn free_up<'a>(state: &State, board: &Board<'a>, unit: impl Placeable<'a>) -> Option<String> {
    let offers = unit.candidates(board).filter_map(|slot| {
        let obstacle = unit.obstacle(board, slot)?;
        let victims = match obstacle {
            Obstacle::Vcpus { .. } | Obstacle::Memory { .. } | Obstacle::Disk { .. } => {
                victims(state, slot, unit.project()?, unit.needs(board))?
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
        Some(((victims.len(), memory_mib, slot.node.id), slot, victims))
    });

    let (_, slot, victims) = offers.min_by_key(|(cost, ..)| *cost)?;
    let missing = missing_text(unit.needs(board).minus(slot.free));
    let commands: Vec<String> =
        victims.iter().map(|victim| format!("`scpctl vm delete {}`", victim.spec.name)).collect();
    let node = &slot.node.profile.name;
    Some(format!("Free {missing} on {node}; the least that suffices: {}.", commands.join(", ")))
}

/// The project's VMs on the node whose deletion makes room: the smallest single one that suffices, or else the
/// largest ones together.
fn victims<'a>(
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

fn missing_text(missing: Resources) -> String {
    let parts =
        [(missing.vcpus, "vCPUs"), (missing.memory_mib, "MiB of memory"), (missing.disk_mib, "MiB of disk")];
    let parts = parts.iter().filter(|(amount, _)| *amount > 0);
    parts.map(|(amount, unit)| format!("{amount} {unit}")).collect::<Vec<_>>().join(" and ")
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

fn bring_back<'a>(board: &Board<'a>, unit: impl Placeable<'a>) -> Option<String> {
    Some(start_server(&node_to_revive(board, unit, |_| true)?.profile.name))
}

pub(crate) fn start_server(name: &Name) -> String {
    format!("Bring {name} back: start the server, then see `scpctl node show {name}`.")
}

/// Suggests adding a disk, for a volume or a VM on a volume that lacks nothing else.
fn add_disk<'a>(board: &Board<'a>, unit: impl Placeable<'a>) -> Option<String> {
    let lacks_disk = |slot: &&Slot<'_>| {
        matches!(unit.obstacle(board, slot), Some(Obstacle::Disk { .. } | Obstacle::OneDisk { .. }))
    };
    let slots = unit.candidates(board).filter(|_| unit.uses_added_disks(board));
    let best = slots.filter(lacks_disk).min_by_key(|slot| unit.rank(board, slot))?;
    let name = &best.node.profile.name;

    let needs = unit.needs(board).disk_mib;
    Some(format!(
        "Add a disk with room for {needs} MiB to {name}. Those that it has and does not use: `scpctl storage add {name}`."
    ))
}

/// Suggests installing the engine on a node that has capacity for the database member.
fn install_engine<'a>(board: &Board<'a>, unit: impl Placeable<'a>) -> Option<String> {
    unit.candidates(board).filter(|slot| slot.free.holds(unit.needs(board))).find_map(|slot| {
        let engine = match unit.obstacle(board, slot)? {
            Obstacle::NoEngine { engine } => engine,
            Obstacle::OtherVersion { engine, needs, .. } => format!("{engine} {needs}"),
            Obstacle::NoRoot { root } => {
                return Some(format!("See the build of {root}: `scpctl app runtime list`."));
            }
            _ => return None,
        };

        let name = &slot.node.profile.name;
        Some(format!("Install {engine} on {name}, then see `scpctl node show {name}`."))
    })
}

fn add_node<'a, P: Placeable<'a>>(board: &Board<'a>, unit: P) -> String {
    let needs = unit.needs(board);
    let size = match needs {
        Resources { vcpus: 0, memory_mib: 0, disk_mib } => format!("{disk_mib} MiB of disk to give"),
        Resources { vcpus: 0, memory_mib, disk_mib: 0 } => format!("{memory_mib} MiB of memory to give"),
        Resources { vcpus, memory_mib, disk_mib } => {
            format!("{vcpus} vCPUs, {memory_mib} MiB of memory and {disk_mib} MiB of disk to give")
        }
    };

    let zone = unit.zone().map_or_else(String::new, |zone| format!(" in zone {zone}"));
    let is_banned = |slot| matches!(unit.obstacle(board, slot), Some(Obstacle::Residency { .. }));
    let zone =
        if board.slots.iter().any(is_banned) { format!("{zone} where its data may be,") } else { zone };
    let join = "`scpctl token create` here, `scpctl join ADDRESS TOKEN` there";

    let largest = board.slots.iter().filter(|slot| slot.node.profile.compute.runs_vms());
    let too_large = !largest.clone().any(|slot| slot.offered.holds(needs));
    match largest.max_by_key(|slot| (slot.offered.memory_mib, slot.offered.vcpus)) {
        Some(slot) if too_large => {
            let name = &slot.node.profile.name;
            let offered = slot.offered;
            format!(
                "No node is that large: {name} has {} vCPUs, {} MiB of memory and {} MiB of disk in all. \
                 Choose a smaller {}, or add a node{zone} with {size}: {join}.",
                offered.vcpus,
                offered.memory_mib,
                offered.disk_mib,
                P::SIZE_WORD
            )
        }
        Some(_) | None => format!("Add a node{zone} with {size}: {join}."),
    }
}
