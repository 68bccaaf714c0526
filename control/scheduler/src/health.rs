//! Failure detection: marks nodes down and up, and brakes mass evacuation.
//!
//! # When a node is declared down
//! The node has not answered the leader's probes for [`SILENCE_LEADER_MS`], **and** more than half of the responding
//! observers have had no answer for [`SILENCE_MS_MIN`]. An observer that does not respond, or is down
//! itself, does not count. If no observer responded, the leader decides alone only if no third
//! node is up. (`apply` requires the same evidence from any proposer.) A node that stalled for 2 s is
//! therefore not declared down; a killed node is, within 3 s.
//!
//! The brake never delays declaring a node down: the declaration is true (nobody reaches the node), moves nothing by itself,
//! and is reverted as soon as the node responds.
//!
//! # The brake
//! Evacuation restarts VMs, and a VM with an ephemeral disk loses that disk for good.
//! Node losses that occur together (each
//! within [`VANISHING_MS`] of the next) form one *vanishing*. A vanishing of more than one node and more than
//! [`BRAKE_PERCENT`] of the nodes is **braked**: nothing is evacuated from its nodes
//! until both conditions hold:
//! - More than half of the nodes remain. The leader needs a majority of the voters to commit the
//!   evacuation, but three voters in one room do not prove that the other rooms are gone,
//!   so nodes are counted too.
//! - The last lost node has been silent for [`BRAKE_HOLD_MS`]: a restarting switch disconnects nodes
//!   only briefly.
//!
//! | city | lost together | result |
//! |---|---|---|
//! | 2 nodes | 1 | one node is never braked: evacuated immediately |
//! | 3 nodes | 1 | evacuated immediately |
//! | 5 nodes | 2 | 40 %: declared down immediately; 3 of 5 remain, so evacuated when silent for 15 s |
//! | 4 nodes | 2 | half is not more than half: nothing moves until one returns or is removed by force |
//! | 10 nodes | 6, the leader keeps its voters | nothing moves: the leader's side may be the isolated one |
//!
//! With `scpctl node remove --force` the operator asserts that a node is gone; this is never braked.

use std::collections::BTreeMap;

use scp_model::{
    Command, NodeId, Timestamp,
    command::{MarkNodeDown, MarkNodeUp},
    node::{Liveness, Node, SILENCE_MS_MIN},
};
use scp_state::{State, level};

use crate::view::{Suspicion, View};

/// How long a node must leave the leader's probes unanswered before it may be declared down, in milliseconds.
/// The probes begin once an observer has missed the node for at least 200 ms. A node that stalls for 2 s then
/// has about 300 ms left to answer them.
pub const SILENCE_LEADER_MS: u64 = 2_100;

/// Node losses less than this many milliseconds apart count as one failure event (a `Vanishing`). Racks and
/// switches fail within seconds, whereas two independent servers rarely fail within a minute.
pub const VANISHING_MS: u64 = 60_000;

/// Evacuation is held back if more than this percentage of the nodes were lost in one failure event.
pub const BRAKE_PERCENT: usize = 30;

/// How long the last node of a mass failure must have been silent before evacuation starts, in milliseconds.
/// It exceeds the time that a switch port needs to forward again after a link flap (a few seconds with RSTP).
pub const BRAKE_HOLD_MS: u64 = 15_000;

/// A new leader declares no node down for this long, in milliseconds, so that peers that sent to the old
/// leader have time to reach the new one.
pub const LEADER_SETTLE_MS: u64 = 500;

/// Returns the commands that declare nodes up or down, for at most `room` nodes, ordered by ID.
pub(crate) fn health(state: &State, view: &View, room: usize) -> Vec<Command> {
    let is_settled = view.now.since_ms(view.leader_since) >= LEADER_SETTLE_MS;
    let suspicions = by_node(view);
    let declare = |node: &Node| match suspicions.get(&node.id) {
        Some(suspicion) if is_settled => declare_down(state, view, node, suspicion),
        Some(_) => None,
        None => declare_up(state, view, node),
    };

    state.nodes.values().filter_map(declare).take(room).collect()
}

/// Declares a suspected node down, if the evidence suffices.
fn declare_down(state: &State, view: &View, node: &Node, suspicion: &Suspicion) -> Option<Command> {
    if !node.is_up() || node.id == view.me || !is_enough(state, view, suspicion) {
        return None;
    }
    Some(Command::MarkNodeDown(MarkNodeDown { node: node.id, evidence: suspicion.evidence.clone() }))
}

/// Declares a node up that was down, and responds again.
fn declare_up(state: &State, view: &View, node: &Node) -> Option<Command> {
    let is_back = !node.is_up() && (view.heard.contains(&node.id) || node.id == view.me);
    // The city's format level may have risen while the node was down. The node is then marked up
    // only after it reports a release that can read this level.
    if !is_back || !level::knows(node, state.level) {
        return None;
    }
    Some(Command::MarkNodeUp(MarkNodeUp { node: node.id }))
}

fn by_node(view: &View) -> BTreeMap<NodeId, &Suspicion> {
    view.suspicions.iter().map(|suspicion| (suspicion.node, suspicion)).collect()
}

/// Whether the evidence suffices to declare a node down.
fn is_enough(state: &State, view: &View, suspicion: &Suspicion) -> bool {
    if scp_mutant::on("evidence-not-required") {
        return true;
    }

    let evidence = &suspicion.evidence;
    let delay_factor = if scp_mutant::on("death-noticed-late") { 5 } else { 1 };
    if evidence.leader_silence_ms < SILENCE_LEADER_MS * delay_factor {
        return false;
    }

    let is_up = |observer: &NodeId| state.nodes.get(observer).is_some_and(Node::is_up);
    let answers = evidence.observers.iter().filter(|(observer, _)| is_up(observer));
    let answers: Vec<u64> = answers.filter_map(|(_, silence)| *silence).collect();
    if answers.is_empty() {
        return !state.nodes_up().any(|node| node.id != view.me && node.id != suspicion.node);
    }

    let silent = answers.iter().filter(|silence| **silence >= SILENCE_MS_MIN).count();
    silent * 2 > answers.len()
}

/// Nodes that were lost together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Vanishing {
    /// The nodes, ordered by when they were last seen.
    pub nodes: Vec<NodeId>,
    /// Number of nodes in the city before this event, excluding those lost in earlier ones.
    pub nodes_before: usize,
    /// Whether evacuation from these nodes is held back for now.
    pub braked: bool,
}

/// Groups all nodes that are down or silent by the event in which they were lost, earliest first.
pub fn vanishings(state: &State, view: &View) -> Vec<Vanishing> {
    let suspicions = by_node(view);
    let lost = state.nodes.values().filter_map(|node| lost_at(node, view, &suspicions));
    let mut lost: Vec<(Timestamp, NodeId)> = lost.collect();
    lost.sort_unstable();

    let present = state.nodes.len() - lost.len();
    let mut nodes_before = state.nodes.len();
    let mut vanishings = Vec::new();
    for group in lost.chunk_by(|(a, _), (b, _)| b.since_ms(*a) <= VANISHING_MS) {
        let (last, _) = group.last().expect("chunk_by gives no empty chunks");
        let is_large = group.len() > 1 && group.len() * 100 > nodes_before * BRAKE_PERCENT;
        let has_waited_with_majority =
            present * 2 > nodes_before && view.now.since_ms(*last) >= BRAKE_HOLD_MS;
        let nodes = group.iter().map(|(_, node)| *node).collect();
        let braked = is_large && !has_waited_with_majority && !scp_mutant::on("brake-removed");
        vanishings.push(Vanishing { nodes, nodes_before, braked });
        nodes_before -= group.len();
    }

    vanishings
}

/// When a node that is down or silent was last seen.
fn lost_at(
    node: &Node,
    view: &View,
    suspicions: &BTreeMap<NodeId, &Suspicion>,
) -> Option<(Timestamp, NodeId)> {
    let id = node.id;
    let before = |at: Timestamp, silence_ms: u64| Timestamp(at.0.saturating_sub(silence_ms));
    match &node.liveness {
        Liveness::Down { since, evidence } => Some((before(*since, evidence.leader_silence_ms), id)),
        Liveness::Up => {
            let suspicion = suspicions.get(&id)?;
            Some((before(view.now, suspicion.evidence.leader_silence_ms), id))
        }
    }
}
