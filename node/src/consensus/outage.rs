//! Detects a loss of quorum or a cold start, after which a silent node is more likely late than dead.
//!
//! ```text
//!   no confirmation from a leader for 15 s, or since this process started ─▶ confirmed again: the outage has ended
//!   a node is down, and has not been seen since that end ─▶ HoldEvacuation
//! ```
//!
//! Every node tracks its own outages, so whichever node leads afterwards knows of them. The hold itself is replicated.
//!
//! # Caveats
//! - A node cannot distinguish its own outage from the city's. If it becomes the leader within [`DETECTION`] of its return,
//!   and a node that it does not observe fails in that time, that node's VMs are held too.

use std::{collections::BTreeSet, time::Duration};

use scp_model::{
    NodeId, Timestamp,
    node::{Liveness, Node, OUTAGE_HOLD_MS, OutageHold},
};
use scp_raft::Raft;
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;

/// Minimum time without a quorum that counts as an outage. It is longer than an election on slow disks, and
/// shorter than the 30 s for which spanning tree blocks a port.
const OUTAGE_MIN: Duration = Duration::from_secs(15);
/// A node that is missing at the end of an outage is marked down within this time, also across further elections.
const DETECTION: Duration = Duration::from_secs(60);

/// This node's contact with the quorum.
#[derive(Debug, Clone, Default)]
pub struct QuorumContact {
    confirmed_at: Option<Instant>,
    outage_ended_at: Option<Instant>,
    /// The nodes that have been leader since the last outage. They count as seen, even if this node does not
    /// receive their heartbeats.
    leaders: BTreeSet<NodeId>,
}

impl QuorumContact {
    pub(super) fn is_lost(&self) -> bool {
        self.confirmed_at.is_none_or(|at| at.elapsed() >= OUTAGE_MIN)
    }

    fn confirm(&mut self, leader: Option<NodeId>) {
        if self.is_lost() {
            self.outage_ended_at = Some(Instant::now());
            self.leaders.clear();
        }
        self.confirmed_at = Some(Instant::now());
        self.leaders.extend(leader);
    }

    /// Returns how long to delay a down node's evacuation after an outage, or `None` if no delay applies or
    /// the state already records it. `last_heard_ms` is the age of the node's last message.
    pub(super) fn missing_hold(
        &self,
        node: &Node,
        last_heard_ms: Option<u64>,
        now: Timestamp,
    ) -> Option<OutageHold> {
        let Liveness::Down { since, .. } = node.liveness else { return None };
        if self.is_lost() {
            return Some(OutageHold { since: now, duration_ms: OUTAGE_HOLD_MS });
        }

        let age_ms = u64::try_from(self.outage_ended_at?.elapsed().as_millis()).ok()?;
        let ended_at = Timestamp(now.0.saturating_sub(age_ms));
        let was_seen = last_heard_ms.is_some_and(|ms| ms < age_ms)
            || self.leaders.contains(&node.id)
            || node.joined_at > ended_at
            || Duration::from_millis(since.since_ms(ended_at)) > DETECTION;

        let is_recorded = node.outage_hold.is_some_and(|hold| hold.since >= ended_at);
        let duration_ms = OUTAGE_HOLD_MS.checked_sub(age_ms)?;
        if was_seen || is_recorded {
            return None;
        }

        Some(OutageHold { since: now, duration_ms })
    }
}

/// Updates `contact` with each confirmation of [`freshness`](super::freshness).
pub async fn track(
    raft: Raft,
    mut fresh: watch::Receiver<Option<Instant>>,
    contact: watch::Sender<QuorumContact>,
    stop: CancellationToken,
) {
    if raft.last_entry().is_none() {
        // A new node has an empty log. Do not count its first start as the end of an outage.
        contact.send_modify(|contact| contact.confirmed_at = Some(Instant::now()));
    }

    let mut previous = None;
    while let Some(Ok(())) = stop.run_until_cancelled(fresh.changed()).await {
        let confirmed = *fresh.borrow_and_update();
        if std::mem::replace(&mut previous, confirmed) != confirmed {
            let leader = raft.status().borrow().leader;
            contact.send_modify(|contact| contact.confirm(leader));
        }
    }
}
