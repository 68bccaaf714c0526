//! Watches a node's vote, role, leader and membership.
//!
//! openraft publishes them together with the time of the leader's last message, which changes with every append.
//! That time is left out here, so that a follower's tasks react only to changes that concern them.

use openraft::{
    async_runtime::{WatchReceiver, watch::RecvError},
    metrics::RaftServerMetrics,
};

use crate::{core::Openraft, types::Types};

type Metrics = openraft::alias::WatchReceiverOf<Types, RaftServerMetrics<Types>>;

pub(crate) struct Roles {
    metrics: Metrics,
    seen: RaftServerMetrics<Types>,
}

impl Roles {
    pub(crate) fn watch(raft: &Openraft) -> Self {
        let metrics = raft.server_metrics();
        Self { seen: read(&metrics), metrics }
    }

    /// The current values, without watching them.
    pub(crate) fn now(raft: &Openraft) -> RaftServerMetrics<Types> {
        read(&raft.server_metrics())
    }

    /// The current values, which then count as seen.
    pub(crate) fn latest(&mut self) -> &RaftServerMetrics<Types> {
        self.seen = read(&self.metrics);
        &self.seen
    }

    /// Waits until the values differ from those last seen. Fails when openraft has ended.
    pub(crate) async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            self.metrics.changed().await?;
            let current = read(&self.metrics);
            if current != self.seen {
                self.seen = current;
                return Ok(());
            }
        }
    }
}

fn read(metrics: &Metrics) -> RaftServerMetrics<Types> {
    let mut group = metrics.borrow_watched().clone();
    group.last_leader_contact = None;
    group
}
