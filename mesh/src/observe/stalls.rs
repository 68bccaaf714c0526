//! Learns how long nodes stall, so that an overloaded node is not mistaken for a dead one.
//!
//! A stall is a probe that was answered late, or time that the observer's own loop lost. One or two stalls can be a restart or a
//! pause, and change nothing. The caller passes the time in milliseconds.

use std::{collections::BTreeMap, ops::RangeInclusive};

use scp_model::NodeId;

/// The range of delays that count as stalls. Shorter delays are tolerated for every node anyway, and longer
/// ones are outages.
const STALL_MS: RangeInclusive<u64> = 500..=5_000;
/// Stalls are remembered for this long.
const MEMORY_MS: u64 = 60_000;
/// A stall length is taken into account once this many stalls have been at least that long.
const REPEATS: usize = 3;
/// Safety factor: a node's next stall is tolerated up to this multiple of its recent stalls.
const MARGIN: u64 = 3;
/// Maximum silence that is tolerated because of a node's recent stalls.
const ALLOWANCE_MS_MAX: u64 = 10_000;

#[derive(Debug)]
struct Stall {
    /// The stalled node, or `None` if the observer itself stalled. The observer's own stalls raise the
    /// tolerance for all nodes, because a city's servers are often overloaded together.
    node: Option<NodeId>,
    ended: u64,
    length_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Stalls {
    /// Time of each node's oldest unanswered probe. It is kept even after the node is marked down.
    probed: BTreeMap<NodeId, u64>,
    recent: Vec<Stall>,
}

impl Stalls {
    /// Records which nodes were probed at this tick, and for how long our own loop was stalled before it.
    pub(super) fn tick(&mut self, probed: &[NodeId], now: u64, lost_ms: u64) {
        self.recent.retain(|stall| now.saturating_sub(stall.ended) <= MEMORY_MS);
        self.probed.retain(|_, since| now.saturating_sub(*since) <= MEMORY_MS);
        self.record(None, now, lost_ms);
        for node in probed {
            self.probed.entry(*node).or_insert(now);
        }
    }

    pub(super) fn heard(&mut self, node: NodeId, now: u64) {
        if let Some(since) = self.probed.remove(&node) {
            self.record(Some(node), now, now.saturating_sub(since));
        }
    }

    fn record(&mut self, node: Option<NodeId>, ended: u64, length_ms: u64) {
        if STALL_MS.contains(&length_ms) {
            self.recent.push(Stall { node, ended, length_ms });
        }
    }

    /// How much silence is tolerated from a node because of its recent stalls.
    pub(super) fn allowance_ms(&self, node: NodeId) -> u64 {
        let stalls = self.recent.iter().filter(|stall| stall.node.is_none_or(|stalled| stalled == node));
        let mut lengths: Vec<u64> = stalls.map(|stall| stall.length_ms).collect();
        lengths.sort_unstable();
        lengths.iter().rev().nth(REPEATS - 1).map_or(0, |length| (length * MARGIN).min(ALLOWANCE_MS_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW: NodeId = NodeId(1);

    fn after_silences(lengths_ms: &[u64]) -> Stalls {
        let (mut stalls, mut now) = (Stalls::default(), 0);
        for length in lengths_ms {
            stalls.tick(&[SLOW], now, 0);
            now += length;
            stalls.heard(SLOW, now);
        }
        stalls
    }

    #[test]
    fn only_a_node_that_stalls_repeatedly_gets_more_time() {
        assert_eq!(after_silences(&[1_500, 1_500]).allowance_ms(SLOW), 0);
        assert_eq!(after_silences(&[8_000, 8_000, 8_000]).allowance_ms(SLOW), 0, "outages");
        assert_eq!(after_silences(&[4_000, 4_000, 4_000]).allowance_ms(SLOW), ALLOWANCE_MS_MAX);
        let mut stalls = after_silences(&[1_500, 1_200, 1_900]);
        assert_eq!((stalls.allowance_ms(SLOW), stalls.allowance_ms(NodeId(2))), (3_600, 0));
        stalls.tick(&[], 2 * MEMORY_MS, 0);
        assert_eq!(stalls.allowance_ms(SLOW), 0);
    }

    #[test]
    fn an_observer_that_stalls_gives_every_node_more_time() {
        let mut stalls = Stalls::default();
        (1..=3).for_each(|tick| stalls.tick(&[], tick * 2_000, 1_000));
        assert_eq!(stalls.allowance_ms(SLOW), 3_000);
    }
}
