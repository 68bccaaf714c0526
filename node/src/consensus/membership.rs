//! Reconciles Raft's membership with the state's nodes, and the city's format version (level) with what those nodes can read.
//! Only the leader does this, one change at a time.
//!
//! ```text
//!   node admitted ─▶ learner ─(caught up, chosen)─▶ voter ─(not chosen any more)─▶ learner ─▶ removed
//! ```
//! The scheduler chooses the voters ([`scp_scheduler::choose_voters`]); this module only applies the choice.

use std::{collections::BTreeSet, time::Duration};

use scp_model::{Actor, NodeId};
use scp_raft::{ChangeError, Role, Status};
use scp_scheduler::VoterView;
use tokio_util::sync::CancellationToken;

use crate::consensus::proposer::Proposer;

const INTERVAL: Duration = Duration::from_millis(500);
/// A learner counts as caught up if it is at most this many entries behind, which takes a round trip or two.
const CAUGHT_UP_ENTRIES: u64 = 200;

/// Maintains the Raft membership while this node is the leader.
pub async fn keep(proposer: Proposer, stop: CancellationToken) {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = ticks.tick() => {}
        }

        let status = proposer.raft.status().borrow().clone();
        let is_ready = proposer.published.state().city.is_some() && proposer.clock.is_confirmed();
        if status.role != Role::Leader || !is_ready {
            continue;
        }

        if let Err(error) = step(&proposer, &status).await {
            tracing::debug!(%error, "a change of membership has to wait");
        }
        raise_level(&proposer, &status).await;
    }
}

/// Makes the first membership change that is due.
async fn step(proposer: &Proposer, status: &Status) -> Result<(), ChangeError> {
    let state = proposer.published.state();
    let known: BTreeSet<NodeId> = state.nodes.keys().copied().collect();
    let present: BTreeSet<NodeId> = status.voters.union(&status.learners).copied().collect();
    if let Some(node) = known.difference(&present).next() {
        tracing::info!(%node, "becomes a learner");
        return proposer.raft.add_learner(*node).await.map(drop);
    }
    if let Some(node) = status.learners.difference(&known).next() {
        tracing::info!(%node, "leaves the group");
        return proposer.raft.remove(*node).await.map(drop);
    }

    let view = VoterView {
        now: proposer.clock.now(),
        me: proposer.me(),
        voters: status.voters.clone(),
        caught_up: caught_up(status),
    };

    match scp_scheduler::choose_voters(&state, &view) {
        Some(voters) if voters != status.voters => {
            tracing::info!(?voters, "voters change");
            proposer.raft.change_voters(voters).await.map(drop)
        }
        Some(_) | None => Ok(()),
    }
}

/// Proposes to raise the city's format level once all members support it. Waits until recently removed
/// members have left the Raft group, because they still receive the log and may not support the level.
async fn raise_level(proposer: &Proposer, status: &Status) {
    let state = proposer.published.state();
    let me = proposer.me();
    let mut group = status.voters.union(&status.learners);
    let Some(raise) = state.raise_level(me, proposer.clock.now()) else { return };
    if !group.all(|node| state.nodes.contains_key(node)) {
        return;
    }

    let proposed = proposer.command(Actor::Leader(me), raise).await;
    tracing::debug!(?proposed, "the city's level is to rise");
}

fn caught_up(status: &Status) -> BTreeSet<NodeId> {
    let close = |node: &NodeId| {
        let matched = status.peers.get(node).and_then(|peer| peer.matched);
        matched.is_some_and(|matched| matched + CAUGHT_UP_ENTRIES >= status.last_log)
    };
    status.learners.iter().copied().filter(close).collect()
}
