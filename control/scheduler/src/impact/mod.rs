//! Answers "what stops if this server goes?" by rehearsing the departure on a copy of the state.
//!
//! ```text
//!  state ─▶ the node drains, or is down ─▶ VMs ─▶ databases ─▶ volumes ─▶ applications ─▶ shares ─▶ their users
//!                                          └──────── one board, in the order of a round ────────┘
//! ```
//! The rehearsal has no rules of its own for placement, replacement, failover, commits or voters. It calls those
//! of the scheduler and the state. A workload that a drain cannot move is then treated as lost with its server.
//!
//! # Cost
//! One pass over the nodes, and a search of the board for each unit of this node that has to move. Only the node
//! with the router's address also visits every application.
//!
//! # Caveat
//! A real drain takes many rounds. If different kinds of workload compete for the last free memory, another one
//! than predicted may be left over.

mod data;
mod workloads;

use std::collections::{BTreeMap, BTreeSet};

use scp_model::{
    Actor, Command, Kind, NodeId, ResourceKey, Subject, Timestamp, Unit,
    command::DrainNode,
    health::impact::{Cause, Departure, Effect, Impact, Obstacles, Pause, Remedy, Stop},
    node::{Evidence, Liveness, Node},
    unit::{
        explain::{Obstacle, Staying},
        sandbox::Power,
    },
    volume::Volume,
};
use scp_state::{State, apps::AppRecord};

use crate::{
    Round, View, VoterView,
    board::{Board, Slot},
    choose_voters,
    placeable::Placeable,
    remedy,
    voters::has_quorum,
};

/// Predicts what happens to each service if `node` departs now.
pub fn impact(
    state: &State,
    voters: &BTreeSet<NodeId>,
    node: NodeId,
    departure: Departure,
    now: Timestamp,
) -> Impact {
    let Some(known) = state.nodes.get(&node) else { return Impact::default() };
    let is_drained = known.is_up() && departure != Departure::Loss;
    let state = state.at(now);
    let off = switched_off(&state, known, now);
    let meanwhile = if is_drained { drained(&state, node, departure) } else { off.clone() };

    let leader = off.nodes_up().next().map_or(node, |other| other.id);
    let chosen = if is_drained { voters_after_drain(&meanwhile, voters, leader) } else { None };
    let voters = chosen.as_ref().unwrap_or(voters);

    let view = View {
        now,
        me: leader,
        leader_since: now,
        suspicions: Vec::new(),
        heard: BTreeSet::new(),
        servers_there: BTreeSet::new(),
        time_zones: BTreeMap::new(),
    };
    let round = Round {
        state: &meanwhile,
        view: &view,
        suspected: BTreeSet::new(),
        rising: BTreeSet::new(),
        misplaced: BTreeMap::new(),
        local_apps: BTreeMap::new(),
    };
    let rehearsal = Rehearsal {
        round,
        board: Board::new(&meanwhile),
        off: &off,
        voters,
        node,
        departure,
        is_drained,
        impact: Impact { loses_quorum: !has_quorum(&off, voters), ..Impact::default() },
        remaining: BTreeSet::new(),
    };
    rehearsal.run()
}

fn switched_off(state: &State, node: &Node, now: Timestamp) -> State {
    let mut state = state.clone();
    if node.is_up() {
        let evidence = Evidence { leader_silence_ms: 0, observers: Vec::new() };
        state
            .nodes
            .insert(node.id, Node { liveness: Liveness::Down { since: now, evidence }, ..node.clone() });
    }
    state
}

fn drained(state: &State, node: NodeId, departure: Departure) -> State {
    let mut state = state.clone();
    let drain = Command::DrainNode(DrainNode { node, keeps_data: departure == Departure::Restart });
    state.rehearse(Actor::Local(node), &drain).expect("a node of the city can be drained");
    state
}

fn voters_after_drain(state: &State, voters: &BTreeSet<NodeId>, leader: NodeId) -> Option<BTreeSet<NodeId>> {
    let caught_up = state.nodes_up().map(|node| node.id).collect();
    let view = VoterView { now: state.time, me: leader, voters: voters.clone(), caught_up };
    if has_quorum(state, voters) { choose_voters(state, &view) } else { None }
}

struct Rehearsal<'a> {
    /// The round in which the node's units are placed elsewhere. In its state the node drains, or is down.
    round: Round<'a>,
    board: Board<'a>,
    /// The state in which the node is down, and nothing has moved yet.
    off: &'a State,
    voters: &'a BTreeSet<NodeId>,
    node: NodeId,
    departure: Departure,
    /// Whether the node cooperates, so that its units can move before it is off.
    is_drained: bool,
    impact: Impact,
    /// The units on the node with which a drain has nothing more to do.
    remaining: BTreeSet<Unit>,
}

impl<'a> Rehearsal<'a> {
    fn run(mut self) -> Impact {
        self.move_vms();
        self.move_databases();
        self.move_volumes();
        self.move_applications();
        self.move_share_servers();
        self.affect_users();
        self.move_router_address();

        // A head stores no data, and follows its VM or its share.
        let is_moving = |unit: &Unit| !matches!(unit, Unit::Head(_)) && !self.remaining.contains(unit);
        let moving = self.units().filter(is_moving).count() + self.off.evictions_on(self.node).count();
        Impact { moving, ..self.impact }
    }

    fn units(&self) -> impl Iterator<Item = Unit> + use<'a> {
        self.off.units_on(self.node)
    }

    /// Whether a node is up once the departing one is off.
    fn is_left(&self, node: NodeId) -> bool {
        self.off.nodes.get(&node).is_some_and(Node::is_up)
    }

    /// Records an effect, unless the service already has one that is as bad. The wait for a replica is the shortest pause.
    fn record(&mut self, service: Subject, effect: Effect) {
        let is_worse = |known: &Effect| match known {
            Effect::Stops(_) => false,
            Effect::Pauses(Pause::ReplicaLost) => true,
            Effect::Pauses(_) => effect.stop().is_some(),
        };

        if self.impact.effects.get(&service).is_none_or(is_worse) {
            self.impact.effects.insert(service, effect);
        }
    }

    fn stay(&mut self, unit: Unit, why: String) {
        self.remaining.insert(unit);
        self.impact.staying.push(Staying { unit, why });
    }

    /// The effect on a service that continues only after the city has committed a change without the node.
    fn after_failover(&self, pause: Pause) -> Effect {
        if !self.impact.loses_quorum {
            return Effect::Pauses(pause);
        }
        let down = self.voters.iter().find(|voter| **voter != self.node && !self.is_left(**voter));
        stop(Cause::NoQuorum, vec![down.map_or(Remedy::AddServer, |voter| Remedy::BringBack(*voter))])
    }

    fn obstacles(&self, obstacle: impl Fn(&Slot<'a>) -> Option<Obstacle>) -> Obstacles {
        let others = self.board.slots.iter().filter(|slot| slot.node.id != self.node);
        Obstacles(others.filter_map(|slot| Some((slot.node.profile.name.clone(), obstacle(slot)?))).collect())
    }

    /// The step that lets an existing node take the unit, other than those in `taken`.
    fn opening_for(&self, unit: impl Placeable<'a>, taken: &[Remedy]) -> Option<Remedy> {
        let is_new = |node: &Node, remedy: Remedy| node.id != self.node && !taken.contains(&remedy);
        let is_closed = |node: &Node| !node.schedulable && is_new(node, Remedy::Uncordon(node.id));
        let is_down = |node: &Node| !node.is_up() && is_new(node, Remedy::BringBack(node.id));
        let closed =
            remedy::node_to_reopen(&self.board, unit, is_closed).map(|node| Remedy::Uncordon(node.id));
        let down = || remedy::node_to_revive(&self.board, unit, is_down);
        closed.or_else(|| down().map(|node| Remedy::BringBack(node.id)))
    }

    /// The steps after which `count` more nodes take the unit.
    fn room_for(&self, unit: impl Placeable<'a>, count: usize) -> Vec<Remedy> {
        let mut remedies = Vec::new();
        while remedies.len() < count && !remedies.contains(&Remedy::AddServer) {
            remedies.push(self.opening_for(unit, &remedies).unwrap_or(Remedy::AddServer));
        }
        remedies
    }

    /// Passes the effects on databases and volumes on to the applications and VMs that use them.
    fn affect_users(&mut self) {
        for (used, effect) in self.impact.effects.clone() {
            let Subject::Resource(key) = used else { continue };
            let passed = match effect {
                Effect::Pauses(_) => Effect::Pauses(Pause::Needs(used)),
                Effect::Stops(Stop { remedies, .. }) => stop(Cause::Needs(used), remedies),
            };
            for user in running_users(self.off, key) {
                self.record(user, passed.clone());
            }
        }
    }

    fn move_router_address(&mut self) {
        let state = self.off;
        if state.apps.router_node != Some(self.node) || state.app_settings().address.is_none() {
            return;
        }

        let pause = Pause::RouterAddress;
        let effect = if self.is_drained { Effect::Pauses(pause) } else { self.after_failover(pause) };
        for app in state.apps().filter(|app| live_release(*app).is_some()) {
            self.record(Subject::Resource(app.resource.key()), effect.clone());
        }
    }
}

fn stop(cause: Cause, remedies: Vec<Remedy>) -> Effect {
    Effect::Stops(Stop { cause, remedies })
}

/// The release that serves an application's clients; `None` if it is not meant to have any.
fn live_release(app: AppRecord<'_>) -> Option<u64> {
    if app.spec.power == Power::Running && !app.resource.is_trashed() { app.status.live } else { None }
}

/// The running applications and VMs that use a database or volume.
fn running_users(state: &State, used: ResourceKey) -> impl Iterator<Item = Subject> + '_ {
    let uses = move |app: &AppRecord<'_>| {
        let release = live_release(*app).and_then(|live| app.status.releases.get(&live));
        release.is_some_and(|release| release.template.uses(used))
    };
    let apps = state.users_of(used).filter(|user| user.key().kind == Kind::App);
    let apps = apps.filter_map(|user| state.app(user.id)).filter(uses);
    apps.map(|app| Subject::Resource(app.resource.key())).chain(running_vm_of(state, used))
}

fn running_vm_of(state: &State, volume: ResourceKey) -> Option<Subject> {
    if volume.kind != Kind::Volume {
        return None;
    }
    let vm = state.compute.vms.get(&state.spec_of::<Volume>(volume.id)?.vm?)?;
    let is_running = vm.spec.power == Power::Running && vm.placement.is_some() && !vm.is_deleting();
    is_running.then_some(Subject::Vm(vm.id))
}
