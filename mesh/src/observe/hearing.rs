//! Tracks when each observed node was last seen. The code is synchronous: the caller passes the time in milliseconds.
//!
//! ```text
//!   seen ───▶ quiet ──heartbeat 100 ms overdue─▶ late: probed ──no reply by the next tick──▶ alarm
//!     ▲                                                │                                       │
//!     └────────── any message from the node ───────────┴───────────────────────────────────────┘
//! ```
//! An observer that stalled must not blame other nodes (Lifeguard): the time that its own loop lost is subtracted from every
//! node's silence, and while the loop is behind, the observer gives no verdict.

use std::collections::BTreeMap;

use scp_model::NodeId;

use super::TICK_MS;

/// A tick that is later than this means that our own process stalled. A lower threshold would count the
/// scheduling noise of a busy machine, and slow down failure detection.
pub(super) const LATE_MS: u64 = 200;

/// A heartbeat that is late by this much triggers a probe. It is far above the delay that a network and a
/// busy machine add.
pub(super) const GRACE_MS: u64 = 100;

/// A newly watched node from which nothing has arrived yet counts as silent only after this time. Until then,
/// its previous observers have better information.
const ACQUAINTANCE_MS: u64 = 2_000;

/// A node whose heartbeat is overdue by more than this is probed and reported only once a second, instead of at every
/// tick. Urgency is pointless by then: either only we cannot reach it, or nothing can be done about its failure.
pub(super) const INSISTING_MS: u64 = 5_000;
/// Number of ticks (one second) between probes of a node that has been late for more than [`INSISTING_MS`].
const RELAXED: u64 = 1_000 / TICK_MS;

/// Tracks the ticks of our own loop, to detect when this process stalls.
#[derive(Debug)]
pub(super) struct OwnTime {
    last_tick: u64,
    ticks: u64,
}

impl OwnTime {
    pub(super) fn new(now: u64) -> Self {
        Self { last_tick: now, ticks: 0 }
    }

    /// Called every [`TICK_MS`]. Returns the time lost in a gap between two calls, which was our own stall.
    pub(super) fn tick(&mut self, now: u64) -> u64 {
        let lost = self.lateness(now);
        self.last_tick = now;
        self.ticks += 1;
        lost
    }

    /// Milliseconds that our loop is behind; 0 within [`LATE_MS`].
    pub(super) fn lateness(&self, now: u64) -> u64 {
        let behind = now.saturating_sub(self.last_tick).saturating_sub(TICK_MS);
        if behind > LATE_MS { behind } else { 0 }
    }

    /// Whether to probe or report, at this tick, a node that has been late for `lasted_ms`.
    pub(super) fn is_turn(&self, lasted_ms: u64) -> bool {
        lasted_ms <= INSISTING_MS || self.ticks.is_multiple_of(RELAXED)
    }
}

#[derive(Debug, Clone, Copy)]
struct Heard {
    /// When the silence began: at the last message, or the start of the watch. Time for which we were stalled
    /// is excluded.
    since: u64,
    /// The interval at which the node sends to us.
    interval: u64,
    spoke: bool,
    /// When the oldest unanswered probe was sent. Time for which we were stalled is excluded.
    asked: Option<u64>,
}

/// The nodes that an observer has to probe, and those that it has to report.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Late {
    pub(super) ask: Vec<NodeId>,
    pub(super) alarm: Vec<NodeId>,
}

#[derive(Debug, Default)]
pub(super) struct Hearing {
    watched: BTreeMap<NodeId, Heard>,
}

impl Hearing {
    /// Watches exactly these nodes from now on, each with its heartbeat interval.
    pub(super) fn watch(&mut self, subjects: &BTreeMap<NodeId, u64>, now: u64) {
        self.watched.retain(|node, _| subjects.contains_key(node));
        for (node, interval) in subjects {
            let new = Heard { since: now, interval: *interval, spoke: false, asked: None };
            self.watched.entry(*node).or_insert(new).interval = *interval;
        }
    }

    /// Records a message from the node.
    pub(super) fn heard(&mut self, node: NodeId, now: u64) {
        if let Some(heard) = self.watched.get_mut(&node) {
            *heard = Heard { since: now.max(heard.since), spoke: true, asked: None, ..*heard };
        }
    }

    /// Handles a tick of our loop, which was stalled for `lost` milliseconds.
    pub(super) fn tick(&mut self, own: &OwnTime, now: u64, lost: u64) -> Late {
        let mut late = Late::default();
        for (node, heard) in &mut self.watched {
            heard.since = (heard.since + lost).min(now);
            heard.asked = heard.asked.map(|asked| (asked + lost).min(now));

            let silence = now.saturating_sub(heard.since);
            let Some(late_ms) = silence.checked_sub(heard.interval + GRACE_MS) else { continue };
            if own.is_turn(late_ms) {
                late.ask.push(*node);
                if heard.asked.is_some() {
                    late.alarm.push(*node);
                } else {
                    heard.asked = Some(now);
                }
            }
        }
        late
    }

    /// Since when our probes of the node have been unanswered.
    pub(super) fn asked(&self, node: NodeId) -> Option<u64> {
        self.watched.get(&node)?.asked
    }

    /// How long the node has been silent; `None` if it is not watched, or not for long enough to know.
    pub(super) fn silence(&self, node: NodeId, now: u64) -> Option<u64> {
        let heard = self.watched.get(&node)?;
        let silence = now.saturating_sub(heard.since);
        (heard.spoke || silence >= ACQUAINTANCE_MS).then_some(silence)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeId = NodeId(1);
    const INTERVAL: u64 = 1_000;

    struct Loop {
        own: OwnTime,
        hearing: Hearing,
    }

    impl Loop {
        /// Creates an observer at time 0 that watches node A and has just received a message from it.
        fn new() -> Self {
            let mut hearing = Hearing::default();
            hearing.watch(&BTreeMap::from([(A, INTERVAL)]), 0);
            hearing.heard(A, 0);
            Self { own: OwnTime::new(0), hearing }
        }

        fn tick(&mut self, now: u64) -> Late {
            let lost = self.own.tick(now);
            self.hearing.tick(&self.own, now, lost)
        }

        /// Ticks from `from` to `to`, and returns the last tick's result.
        fn tick_until(&mut self, from: u64, to: u64) -> Late {
            let ticks = (from..=to).step_by(TICK_MS as usize);
            ticks.map(|now| self.tick(now)).last().expect("there is a tick")
        }
    }

    #[test]
    fn silence_counts_from_the_last_word() {
        let mut turns = Loop::new();
        turns.tick(TICK_MS);
        turns.hearing.heard(A, 160);
        assert_eq!(turns.tick_until(2 * TICK_MS, 900), Late::default());
        assert_eq!(turns.hearing.silence(A, 960), Some(800));
        assert_eq!(turns.hearing.silence(NodeId(2), 960), None, "not watched");
    }

    #[test]
    fn who_is_late_is_asked_at_once_and_told_of_when_it_does_not_answer() {
        let mut turns = Loop::new();
        let due = INTERVAL + GRACE_MS;
        assert_eq!(turns.tick_until(TICK_MS, due - TICK_MS), Late::default());
        assert_eq!(turns.tick(due), Late { ask: vec![A], alarm: vec![] });
        assert_eq!(turns.tick(due + TICK_MS), Late { ask: vec![A], alarm: vec![A] });
        assert_eq!(turns.hearing.asked(A), Some(due));

        turns.hearing.heard(A, due + TICK_MS + 1);
        assert_eq!(turns.tick(due + 2 * TICK_MS), Late::default(), "it answered");
    }

    #[test]
    fn whoever_stays_silent_is_asked_ever_less() {
        let mut turns = Loop::new();
        let silent = INTERVAL + GRACE_MS + INSISTING_MS;
        turns.tick_until(TICK_MS, silent);
        let asked = (1..=100).filter(|tick| !turns.tick(silent + tick * TICK_MS).ask.is_empty()).count();
        assert_eq!(asked as u64, 100 / RELAXED);
    }

    #[test]
    fn of_a_node_that_was_just_added_nothing_is_said_until_it_was_given_time() {
        let mut turns = Loop::new();
        turns.hearing.watch(&BTreeMap::from([(A, INTERVAL), (NodeId(2), INTERVAL)]), 3_000);
        assert_eq!(turns.hearing.silence(NodeId(2), 3_000 + ACQUAINTANCE_MS - 1), None);
        assert_eq!(turns.hearing.silence(NodeId(2), 3_000 + ACQUAINTANCE_MS), Some(ACQUAINTANCE_MS));
        turns.hearing.heard(NodeId(2), 6_000);
        assert_eq!(turns.hearing.silence(NodeId(2), 6_010), Some(10));
    }
}
