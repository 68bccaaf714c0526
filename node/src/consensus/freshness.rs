//! Tracks when this node was last confirmed to be up to date.
//!
//! The node asks the leader once a second. An answer confirms that everything committed a moment ago is applied here. The agent
//! starts nothing without this confirmation, and stale reads report their age.

use std::time::Duration;

use scp_raft::Raft;
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;

const INTERVAL: Duration = Duration::from_secs(1);

/// How long a confirmation that this node is up to date stays valid. A node that is cut off for longer starts
/// nothing until it is confirmed again, because its VMs may have moved to another node.
const CAUGHT_UP_FOR: Duration = Duration::from_secs(3);

/// Whether this node may act on the state that it has.
pub fn is_caught_up(fresh: &watch::Receiver<Option<Instant>>) -> bool {
    fresh.borrow().is_some_and(|at| at.elapsed() <= CAUGHT_UP_FOR)
}

/// Keeps `fresh` set to the latest instant at which this node was known to be up to date.
pub async fn keep(raft: Raft, fresh: watch::Sender<Option<Instant>>, stop: CancellationToken) {
    let mut ticks = tokio::time::interval(INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = ticks.tick() => {}
        }

        match raft.caught_up().await {
            Ok(at) => {
                fresh.send_replace(Some(at));
            }
            // Notify receivers anyway, because they must also notice that the old confirmation has expired.
            Err(_) => fresh.send_modify(|_| ()),
        }
    }
}
