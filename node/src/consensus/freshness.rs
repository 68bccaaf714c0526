//! Tracks when this node was last confirmed to be up to date.
//!
//! The node asks the leader once a second. An answer confirms that everything committed a moment ago is applied here. The agent
//! starts nothing without this confirmation, and stale reads report their age.

use std::time::Duration;

use scp_raft::Raft;
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;

const INTERVAL: Duration = Duration::from_secs(1);

/// How long a confirmation that we are up to date is worth. A node that was cut off longer than this
/// may have lost its VMs to another, and starts nothing until it knows better.
const CAUGHT_UP_FOR: Duration = Duration::from_secs(3);

/// Whether this node may act on the state that it has.
pub fn is_caught_up(fresh: &watch::Receiver<Option<Instant>>) -> bool {
    fresh.borrow().is_some_and(|at| at.elapsed() <= CAUGHT_UP_FOR)
}

/// Keeps `fresh` at the moment as of which all is known here.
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
            // Woken all the same: that the old confirmation has run out is news, too.
            Err(_) => fresh.send_modify(|_| ()),
        }
    }
}
