//! The scheduler, which runs on the leader: decides where VMs run, where image replicas are, and which nodes count as
//! down. Pure: no clock, no I/O, no randomness; the same state and view always give the same commands in the same order.
//!
//! ```text
//!  State ──┐                     ┌─ health    MarkNodeDown / MarkNodeUp, with evidence
//!          ├─▶ plan ─▶ commands ─┼─ evacuate  EvacuateVm: off nodes that are down (brake) or draining
//!  View  ──┘                     ├─ place     BindVm: pending VMs, filter then rank
//!                                ├─ migrate   MigrateVm: off draining nodes without a restart, where that is possible
//!                                ├─ databases AssignMember, ReplacePrimary: database members and primaries
//!                                ├─ volumes   AssignReplica: volume replicas
//!                                ├─ routing   ServeShare, MoveRouterAddress: where shares and the router's address are
//!                                ├─ apps      StepApp: rollouts, instances, tasks, scaling and cron
//!                                ├─ images    AssignImage: image replicas where they are needed
//!                                ├─ trash     PurgeFromTrash: entries that have expired, or block a rebuild
//!                                └─ residency SetDataRules: pending rules, once all data complies
//!  choose_voters   Raft voters           explain   reasons for a VM's, volume's or database's placement
//!  impact          what pauses or stops if a node is lost, drained or removed
//! ```
//!
//! All kinds of unit share the rules for when a unit leaves a node ([`departure`]), what it requires of a node
//! ([`placeable`]), and how replicas are added and replaced ([`replicated`]).
//!
//! # Flow
//! The leader calls [`plan`] when the state changes, when a node is suspected or responds, and at least
//! every 250 ms. It proposes the commands in order, and calls again with the resulting state.
//! An early call only repeats commands, which `apply` treats as stale or as done.
//!
//! # Guarantees
//! - Level-triggered: nothing is stored between calls, so a new leader continues where the old one stopped.
//! - A round has at most [`COMMANDS_MAX`] commands.
//! - Every binding fits the capacity that is free after all earlier commands of the round.
//! - No VM is evacuated without capacity for it elsewhere, or while the brake is engaged ([`health`]).
//!
//! # Cost
//! A round makes one pass over the nodes and one over the images, and examines a few nodes for each VM that it places
//! or evacuates ([`order`]). Correctly placed VMs cost nothing: the state indexes pending VMs,
//! group members and replicas that are due. The state is not copied.

pub mod apps;
mod board;
mod databases;
mod departure;
mod evacuate;
mod explain;
pub mod health;
mod images;
mod impact;
mod migrate;
mod operations;
mod order;
mod place;
mod placeable;
pub mod rank;
mod rebuilds;
mod remedy;
mod replicated;
mod residency;
mod routing;
pub mod texts;
mod trash;
mod updates;
mod view;
mod volumes;
mod voters;

use std::collections::{BTreeMap, BTreeSet};

use scp_model::{Command, NodeId, ResourceId, compliance::holding::Holding, vm::Vm};
use scp_state::{State, apps::AppRecord};

use crate::board::Board;
pub use crate::{
    departure::REBUILD_MS,
    explain::{explain, explain_app, explain_copies},
    impact::impact,
    trash::purges_for_full_disks,
    view::{Suspicion, View, VoterView},
    voters::choose_voters,
};

/// Maximum number of commands per round. Fewer would be inefficient, because a round scans every node, which
/// with thousands of nodes costs as much as hundreds of placements. This many take about 200 KiB of log and
/// 10 ms to apply, so a round never delays users' commands noticeably.
pub const COMMANDS_MAX: usize = 1_024;

/// Plans only which nodes are marked down or up.
pub fn plan_liveness(state: &State, view: &View) -> Vec<Command> {
    health::health(state, view, COMMANDS_MAX / 4)
}

/// Plans one round: everything that should be done now, in the order in which to propose it.
///
/// Liveness comes first, then units that are already waiting (with at most three quarters of the round), then
/// units that have to leave their node, and replicas. Nothing is put on or taken off a node whose liveness is
/// in doubt or changes in this round.
pub fn plan(state: &State, view: &View) -> Vec<Command> {
    // Where data may be stored depends on the date, but the state only has the time of its last command. So
    // use a copy at the current time, which is cheap because only pointers are copied.
    let today = if state.residency.projects.is_empty() { None } else { Some(state.at(view.now)) };
    let state = today.as_ref().unwrap_or(state);

    let suspected = view.suspicions.iter().map(|suspicion| suspicion.node).collect();
    let mut commands = plan_liveness(state, view);
    let rising = commands.iter().filter_map(|command| match command {
        Command::MarkNodeUp(up) => Some(up.node),
        _ => None,
    });

    let mut misplaced: BTreeMap<NodeId, BTreeSet<Holding>> = BTreeMap::new();
    for violation in state.misplaced(view.now) {
        misplaced.entry(violation.node).or_default().insert(violation.holding);
    }

    let round =
        Round { state, view, suspected, rising: rising.collect(), misplaced, local_apps: state.local_apps() };
    let mut board = Board::new(state);

    let room = COMMANDS_MAX / 4 * 3 - commands.len();
    commands.extend(place::place(&round, &mut board, room));

    let room = COMMANDS_MAX - commands.len();
    commands.extend(evacuate::evacuate(&round, &mut board, room));

    let room = COMMANDS_MAX - commands.len();
    commands.extend(migrate::cancel_overdue(&round).into_iter().take(room / 4));

    let room = COMMANDS_MAX - commands.len();
    commands.extend(databases::databases(&round, &mut board, room / 4));

    let room = COMMANDS_MAX - commands.len();
    commands.extend(volumes::volumes(&round, &mut board, room / 2));

    let (mut commands, deferred) = rebuilds::admit(&round, commands);

    let room = COMMANDS_MAX - commands.len();
    commands.extend(routing::routing(&round, &commands, room / 4));

    let room = COMMANDS_MAX - commands.len();
    commands.extend(apps::apps(&round, &mut board, room / 2));

    let room = COMMANDS_MAX - commands.len();
    commands.extend(updates::updates(&round, room / 4));

    let room = COMMANDS_MAX - commands.len();
    commands.extend(operations::operations(&round, room / 4));

    let room = COMMANDS_MAX - commands.len();
    commands.extend(images::images(&round, room));

    let room = COMMANDS_MAX - commands.len();
    commands.extend(residency::residency(state, room));

    let room = COMMANDS_MAX - commands.len();
    commands.extend(trash::trash(&round, commands.iter().chain(&deferred)).into_iter().take(room));

    let room = COMMANDS_MAX - commands.len();
    commands.extend(trash::expired_images(&round).take(room));
    commands
}

/// The shared input of all planning steps in one round.
pub(crate) struct Round<'a> {
    state: &'a State,
    view: &'a View,
    suspected: BTreeSet<NodeId>,
    /// Nodes that this scheduler round marks up. A VM that was evicted from one of them is not placed until
    /// that node has removed it.
    rising: BTreeSet<NodeId>,
    /// Holdings that violate their data policy, by node. Usually empty.
    misplaced: BTreeMap<NodeId, BTreeSet<Holding>>,
    /// The persistent applications that run on the servers of their shares, by share.
    local_apps: BTreeMap<ResourceId, AppRecord<'a>>,
}

impl Round<'_> {
    /// Whether the node is silent but was not declared down before this round. Nothing new is placed on it.
    fn is_suspected(&self, node: NodeId) -> bool {
        self.suspected.contains(&node)
    }

    /// Whether a VM may be bound to a node. It may not if a node that this scheduler round marks up still has to remove it.
    fn may_bind(&self, vm: &Vm) -> bool {
        let rises = |node: NodeId| self.rising.contains(&node);
        self.state.may_bind(vm)
            && !self.state.evictions_of(vm.id).any(|eviction| !eviction.is_inert && rises(eviction.node))
    }
}
