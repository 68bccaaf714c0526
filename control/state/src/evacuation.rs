//! Why the VMs of a node that is down do not restart elsewhere yet. The scheduler, `explain` and `status` share this rule.

use std::fmt;

use scp_model::{
    Timestamp,
    health::duration_ms,
    node::{Liveness, Node},
    texts,
};

use crate::State;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HoldReason {
    /// The node has not been seen since a loss of quorum or a cold start.
    Outage,
    /// The city's evacuation delay.
    Delay,
    Maintenance,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EvacuationHold {
    pub reason: HoldReason,
    pub remaining_ms: u64,
}

impl fmt::Display for EvacuationHold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let reason = match self.reason {
            HoldReason::Outage => texts::node_has_not_been_seen(),
            HoldReason::Delay => texts::city_has_evacuation_delay(),
            HoldReason::Maintenance => texts::city_in_maintenance(),
        };
        write!(f, "{}", texts::evacuation_on_hold_for_another(&duration_ms(self.remaining_ms), &reason))
    }
}

impl State {
    /// The reason that delays a node's evacuation the longest, if any is in effect.
    pub fn evacuation_hold(&self, node: &Node, now: Timestamp) -> Option<EvacuationHold> {
        let Liveness::Down { since, .. } = node.liveness else { return None };
        let delay_ms = u64::from(self.settings.evacuation_delay_s) * 1000;

        // A duration of 0 must not delay the evacuation, even if `start` is later than `now` because the state's time is ahead.
        let end = |start: Timestamp, ms: u64| (ms > 0).then(|| start.plus_ms(ms));
        let ends = [
            (HoldReason::Outage, node.outage_hold.and_then(|hold| end(hold.since, hold.duration_ms))),
            (HoldReason::Delay, end(since, delay_ms)),
            (HoldReason::Maintenance, self.settings.maintenance_until),
        ];
        let (reason, end) = ends.into_iter().max_by_key(|(_, end)| *end)?;
        let remaining_ms = end?.since_ms(now);
        (remaining_ms > 0).then_some(EvacuationHold { reason, remaining_ms })
    }
}
