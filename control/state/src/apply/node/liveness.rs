//! Marks nodes down and up.
//!
//! The scheduler decides whether to act on missed heartbeats (the brake). This module validates the evidence from
//! any proposer: the node must be silent at the leader, and at a majority of the observers that responded.

use std::collections::BTreeSet;

use scp_model::{
    Actor, EventKind, Level, NodeId, Rejection, Subject, Unit,
    command::{HoldEvacuation, MarkNodeDown, MarkNodeUp},
    message,
    node::{Evidence, Liveness, OutageHold, SILENCE_MS_MIN},
};

use crate::{
    State,
    apply::{
        Change, Effect, Verdict,
        check::{at_most, invalid, stale},
    },
    level,
    limits::OBSERVERS_MAX,
};

impl Effect for MarkNodeDown {
    /// Marks the node down. Its units stay placed there until they are evacuated. Deletions that waited for this node complete.
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let node = change.state.known_node(self.node)?;
        if !node.is_up() {
            return Err(stale(format!("node {} is down already", node.profile.name)));
        }
        if change.actor == Actor::Leader(self.node) {
            return Err(Rejection::Forbidden { why: "a leader does not declare itself dead".into() });
        }
        evidence_is_sound(change, self.node, &self.evidence)?;

        let since = change.now();
        let evidence = self.evidence.clone();
        let node = change.state.nodes.get_mut(&self.node).expect("the node was found above");
        node.liveness = Liveness::Down { since, evidence: evidence.clone() };
        change.event(Subject::Node(self.node), None, EventKind::NodeDown { evidence });

        let evicted: Vec<Unit> = change.state.evictions_on(self.node).map(|eviction| eviction.unit).collect();
        for unit in evicted {
            change.settle(unit);
        }
        change.settle_volumes_on(self.node);
        Ok(())
    }
}

impl Effect for MarkNodeUp {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let node = change.state.known_node(self.node)?;
        if node.is_up() {
            return Err(stale(format!("node {} is up already", node.profile.name)));
        }

        // The city's format level rose while the node was down. The node cannot be marked up until it is
        // upgraded and has reported its new protocol.
        if !level::knows(node, change.state.level) {
            let node = node.profile.protocol;
            let Level(city) = change.state.level;
            return Err(Rejection::ProtocolTooFar { node, city });
        }

        let node = change.state.nodes.get_mut(&self.node).expect("the node was found above");
        node.liveness = Liveness::Up;
        node.outage_hold = None;
        change.event(Subject::Node(self.node), None, EventKind::NodeUp);
        change.settle_volumes_on(self.node);
        Ok(())
    }
}

impl Effect for HoldEvacuation {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let node = change.state.known_node(self.node)?;
        if node.is_up() && self.duration_ms > 0 {
            return Err(message::node_is_up(&node.profile.name).stale());
        }
        let hold = OutageHold { since: change.now(), duration_ms: self.duration_ms };
        change.state.nodes.get_mut(&self.node).expect("the node was found above").outage_hold = Some(hold);
        Ok(())
    }
}

fn evidence_is_sound(change: &Change<'_>, node: NodeId, evidence: &Evidence) -> Verdict {
    if scp_mutant::on("evidence-not-required") {
        return Ok(());
    }

    at_most("observers", evidence.observers.len(), OBSERVERS_MAX)?;
    let observers: BTreeSet<NodeId> = evidence.observers.iter().map(|(observer, _)| *observer).collect();
    if observers.len() != evidence.observers.len() || observers.contains(&node) {
        return Err(invalid("evidence.observers", "each observer counts once, and the node itself never"));
    }
    if evidence.leader_silence_ms < SILENCE_MS_MIN {
        let why = format!("{} ms are too short, {SILENCE_MS_MIN} are needed", evidence.leader_silence_ms);
        return Err(invalid("evidence.leader_silence_ms", why));
    }

    let is_up = |observer: &NodeId| change.state.nodes.get(observer).is_some_and(|node| node.is_up());
    let live_observers = evidence.observers.iter().filter(|(observer, _)| is_up(observer));
    let answers: Vec<u64> = live_observers.filter_map(|(_, silence)| *silence).collect();
    let silent = answers.iter().filter(|silence| **silence >= SILENCE_MS_MIN).count();
    let is_leader_alone = answers.is_empty() && !has_witness(change.state, change.actor, node);
    let has_majority = 2 * silent > answers.len();
    if is_leader_alone || has_majority {
        return Ok(());
    }

    let why = format!("{silent} of {} observers that answered have not heard of it", answers.len());
    Err(invalid("evidence.observers", format!("{why}; a majority is needed")))
}

/// Whether any node other than the leader could have been queried, as a witness, about the missing node `gone`.
fn has_witness(state: &State, actor: Actor, gone: NodeId) -> bool {
    let leader = match actor {
        Actor::Leader(leader) | Actor::Local(leader) | Actor::Node(leader) => Some(leader),
        Actor::User(..) | Actor::Program { .. } => None,
    };
    state.nodes_up().any(|node| node.id != gone && Some(node.id) != leader)
}
