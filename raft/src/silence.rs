//! Silences a leader that gets no responses from a quorum, so that the other nodes can elect a new leader.
//!
//! In a one-way partition the leader's messages still arrive, and each would renew the lease during which followers vote for no
//! other node. A leader without recent responses from a quorum therefore refuses writes, and sends only probes, which renew
//! no lease. A probe needs no sync, so slow disks do not silence a leader.
//!
//! ```text
//!   sends entries and heartbeats ── no quorum responds within the lease ──▶ sends probes
//!         ▲                                                                      │
//!         └──────────────────────────── a quorum responds ───────────────────────┘
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, OnceLock},
};

use openraft::{ServerState, async_runtime::WatchReceiver, metrics::RaftServerMetrics};
use scp_model::NodeId;
use tokio::{sync::watch, time::Instant};

use crate::{config::Config, delays::Delays, types::Types};

type Metrics = openraft::alias::WatchReceiverOf<Types, RaftServerMetrics<Types>>;

/// Tells the peer clients whether this leader has lost its quorum, and must therefore send only probes.
#[derive(Clone)]
pub(crate) struct Silence {
    /// openraft's metrics. They are set later, because the peer clients must exist before openraft can start.
    metrics: Arc<OnceLock<Metrics>>,
    /// Time of each peer's last response.
    responses: Arc<watch::Sender<BTreeMap<NodeId, Instant>>>,
    config: Arc<Config>,
    delays: Delays,
}

impl Silence {
    pub(crate) fn new(config: Arc<Config>, delays: Delays) -> Self {
        Self { metrics: Arc::default(), responses: Arc::default(), config, delays }
    }

    pub(crate) fn watch(&self, metrics: Metrics) {
        // This cannot fail: the `Core` that owns this value sets the metrics only once.
        let _ = self.metrics.set(metrics);
    }

    pub(crate) fn record_response(&self, peer: NodeId) {
        self.responses.send_modify(|responses| {
            responses.insert(peer, Instant::now());
        });
    }

    /// Whether this node is a leader to which no quorum has responded within the lease.
    pub(crate) fn is_silent(&self) -> bool {
        let Some(metrics) = self.metrics.get() else { return false };
        let lease = self.delays.leader_lease(&self.config);
        let group = metrics.borrow_watched();
        let responses = self.responses.borrow();
        let responds =
            |node: &&NodeId| **node == group.id || responses.get(node).is_some_and(|at| at.elapsed() < lease);
        let has_quorum =
            |voters: &BTreeSet<NodeId>| voters.iter().filter(responds).count() * 2 > voters.len();
        group.state == ServerState::Leader
            && !group.membership_config.membership().get_joint_config().iter().all(has_quorum)
    }

    /// Waits until this node is no longer a leader without a quorum, or has stopped.
    pub(crate) async fn over(&self) {
        let Some(mut metrics) = self.metrics.get().cloned() else { return };
        let mut responses = self.responses.subscribe();
        while self.is_silent() {
            tokio::select! {
                _ = responses.changed() => {}
                changed = metrics.changed() => if changed.is_err() { return },
            }
        }
    }
}
