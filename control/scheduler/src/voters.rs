//! Chooses the voters of the city's Raft group.
//!
//! # How many
//! | nodes | voters | reason |
//! |---|---|---|
//! | 1 | 1 | |
//! | 2 | 1 | see below |
//! | 3 to 6 | 3 | any one may fail |
//! | 7 and more | 5 | any two may fail; more voters slow down every write |
//!
//! The number is always odd: an even number tolerates no more failures than the odd number below it. Two voters would lose no
//! acknowledged write with one disk, but lose quorum if *either* failed. With one voter only that node's failure loses quorum,
//! and the other node is a learner that may lack only the latest writes. A third node fixes both problems.
//!
//! # Which
//! Voters are picked in [`Candidate`]'s order: staying nodes before leaving ones, the leader first (replacing it costs an
//! election), then unused zones, then current voters. Within its zone a current voter is never exchanged for an equal candidate.
//! A voter is replaced when it has been down for [`DEAD_MS`], drains, or has left the city. A dead voter without a replacement
//! stays: two of two voters are no better than two of three, and its return restores three. A voter set is never proposed
//! unless a majority of it is up.

use std::collections::BTreeSet;

use scp_model::{
    NodeId,
    node::{Liveness, Node},
};
use scp_state::State;

use crate::view::VoterView;

/// How long a voter must be down before it is replaced, in milliseconds. A server restarts in about this
/// time, and catching up a new voter costs more than waiting for the old one.
pub const DEAD_MS: u64 = 60_000;

/// A city with at least this many nodes has five voters.
pub const NODES_FOR_FIVE: usize = 7;

/// Returns the desired set of voters, or `None` if the current set is right or cannot be improved now.
pub fn choose_voters(state: &State, view: &VoterView) -> Option<BTreeSet<NodeId>> {
    let known = state.nodes.values();
    let candidates: Vec<&Node> = known
        .filter(|node| view.voters.contains(&node.id) || (node.is_up() && view.caught_up.contains(&node.id)))
        .collect();
    let size = largest_odd(target(state.nodes.len()).min(candidates.len()))?;
    let mut chosen: Vec<&Node> = Vec::with_capacity(size);
    while chosen.len() < size {
        let left = candidates.iter().filter(|node| chosen.iter().all(|taken| taken.id != node.id));
        chosen.push(left.min_by_key(|node| Candidate::new(node, view, &chosen))?);
    }

    let chosen: BTreeSet<NodeId> = chosen.iter().map(|node| node.id).collect();
    if has_quorum(state, &chosen) && chosen != view.voters { Some(chosen) } else { None }
}

/// Whether a majority of the voters is up.
pub(crate) fn has_quorum(state: &State, voters: &BTreeSet<NodeId>) -> bool {
    let up = voters.iter().filter(|voter| state.nodes.get(*voter).is_some_and(Node::is_up));
    up.count() * 2 > voters.len()
}

fn target(nodes: usize) -> usize {
    match nodes {
        0..=2 => 1,
        3..NODES_FOR_FIVE => 3,
        NODES_FOR_FIVE.. => 5,
    }
}

fn largest_odd(most: usize) -> Option<usize> {
    match most {
        0 => None,
        odd if odd % 2 == 1 => Some(odd),
        even => Some(even - 1),
    }
}

/// Ranks nodes as the next voter. The order of the fields is the policy; the smallest wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    dead: bool,
    leaves: bool,
    not_leader: bool,
    /// Number of voters already chosen in the candidate's zone.
    zone_mates: usize,
    not_voter: bool,
    down: bool,
    node: NodeId,
}

impl Candidate {
    fn new(node: &Node, view: &VoterView, chosen: &[&Node]) -> Self {
        let zone = &node.profile.zone;
        let dead = match node.liveness {
            Liveness::Up => false,
            Liveness::Down { since, .. } => view.now.since_ms(since) >= DEAD_MS,
        };

        Self {
            dead,
            leaves: node.draining,
            not_leader: node.id != view.me,
            zone_mates: chosen.iter().filter(|taken| taken.profile.zone == *zone).count(),
            not_voter: !view.voters.contains(&node.id),
            down: !node.is_up(),
            node: node.id,
        }
    }
}
