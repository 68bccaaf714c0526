//! Decides which servers hold a share, and when the secret must be dealt again. No I/O.

use std::collections::BTreeSet;

use scp_model::{
    NodeId, PublicKey,
    encryption::keys::{Dealing, HOLDERS_MAX, servers_to_deal, threshold},
};

use crate::View;

/// The desired dealing: which servers hold a share of the city's secret, and how many shares recover it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Plan {
    pub(crate) generation: u64,
    pub(crate) threshold: u8,
    pub(crate) holders: BTreeSet<NodeId>,
    pub(crate) recovery_key: PublicKey,
}

impl Plan {
    /// Plans a dealing. Returns `None` if the city has no recovery code, or too few of its servers are up.
    pub(crate) fn of(view: &View) -> Option<Self> {
        let recovery_key = view.keys.recovery_key?;
        let current = view.keys.dealing.as_ref();

        if view.up.len() < servers_to_deal(view.members.len()) {
            return None;
        }

        let holds = |node: &NodeId| current.is_some_and(|dealing| dealing.holders.contains_key(node));
        let mut candidates: Vec<NodeId> = view.up.iter().copied().collect();
        candidates.sort_by_key(|node| (!view.voters.contains(node), !holds(node)));

        Some(Self {
            generation: current.map_or(1, |dealing| dealing.generation + 1),
            threshold: threshold(view.members.len()),
            holders: candidates.into_iter().take(HOLDERS_MAX).collect(),
            recovery_key,
        })
    }

    /// Whether the existing dealing (the distribution of shares) satisfies the plan. A holder that is down
    /// but still a member keeps its share.
    pub(crate) fn is_met_by(&self, dealing: &Dealing, members: &BTreeSet<NodeId>) -> bool {
        (dealing.threshold, dealing.recovery_key) == (self.threshold, self.recovery_key)
            && self.holders.iter().all(|node| dealing.holders.contains_key(node))
            && dealing.holders.keys().all(|node| members.contains(node))
    }
}
