//! The network between two cities: a long-distance link that can be cut, and optionally a firewall.

use std::collections::{BTreeMap, BTreeSet};

use scp_model::NodeId;

use crate::{entropy::SplitMix, net::Link};

/// How long a firewall admits responses after an outgoing datagram, as in Linux.
const REMEMBERED_US: u64 = 30_000_000;

/// The links between two cities. Faults within a city, and their healing, do not affect them.
pub struct Border {
    pub link: Link,
    /// For each city, whether its outgoing packets are dropped.
    pub is_cut: [bool; 2],
    /// The city that can dial, and cannot be dialed.
    pub behind_firewall: Option<usize>,
    /// Servers of the second city.
    second: BTreeSet<NodeId>,
    /// For each pair of servers, when a packet last left through the firewall.
    sent_us: BTreeMap<(NodeId, NodeId), u64>,
}

impl Border {
    pub(super) fn draw(rng: &mut SplitMix, second: BTreeSet<NodeId>) -> Self {
        let link = Link {
            delay_us: rng.between(5_000, 60_000),
            jitter_us: rng.between(0, 10_000),
            loss_permille: *rng.pick(&[0, 1, 10]),
        };
        let behind_firewall = *rng.pick(&[None, None, None, Some(0), Some(1)]);
        Self { link, is_cut: [false; 2], behind_firewall, second, sent_us: BTreeMap::new() }
    }

    pub(crate) fn lies_on(&self, from: NodeId, to: NodeId) -> bool {
        self.second.contains(&from) != self.second.contains(&to)
    }

    pub(crate) fn lets_pass(&mut self, now_us: u64, from: NodeId, to: NodeId) -> bool {
        let city = usize::from(self.second.contains(&from));
        if self.behind_firewall == Some(city) {
            self.sent_us.insert((from, to), now_us);
        }
        let is_expected = self.sent_us.get(&(to, from)).is_some_and(|at_us| now_us < at_us + REMEMBERED_US);
        !self.is_cut[city] && (self.behind_firewall != Some(1 - city) || is_expected)
    }
}
