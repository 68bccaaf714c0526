//! A follower's record of its leader: the lease during which it neither starts an election nor votes in one.
//!
//! The lease also holds while a request of the leader is in progress here. The leader then waits for this node's disk,
//! which is no reason to replace the leader.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use scp_model::NodeId;
use tokio::time::Instant;

use crate::{config::Config, delays::Delays, log::record::Ballot};

/// A longer gap between two messages from a leader counts as an outage, and is not used to predict delays.
const STALL_MAX: Duration = Duration::from_secs(5);
/// A leader change within this time after a transfer request counts as planned.
const TRANSFER_MAX: Duration = Duration::from_secs(5);
/// The period over which elections are counted.
const ELECTIONS_PERIOD: Duration = Duration::from_secs(600);

#[derive(Clone)]
pub(crate) struct Lease {
    state: Arc<Mutex<State>>,
    config: Arc<Config>,
    delays: Delays,
}

#[derive(Default)]
struct State {
    renewed_at: Option<Instant>,
    requests_in_progress: usize,
    /// Term and time of the last message of each leader, including deposed ones.
    messages: BTreeMap<NodeId, (u64, Instant)>,
    transferred_at: Option<Instant>,
    elections: VecDeque<Instant>,
}

/// Guard for a request from the leader that is being handled. Dropping it renews the lease.
pub(crate) struct Renewal<'a>(&'a Lease);

impl Drop for Renewal<'_> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        state.requests_in_progress -= 1;
        state.renewed_at = Some(Instant::now());
    }
}

impl Lease {
    pub(crate) fn new(config: Arc<Config>, delays: Delays) -> Self {
        Self { state: Arc::default(), config, delays }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no one panics while holding the lease")
    }

    /// Records how late a leader's message is, so that the lease adapts to such delays. Deposed leaders count
    /// too, because a late message from one shows that the lease was too short.
    pub(crate) fn record_message(&self, leader: Ballot) {
        let previous = self.lock().messages.insert(leader.candidate, (leader.term, Instant::now()));
        let gap = previous.filter(|(term, _)| *term == leader.term).map(|(_, at)| at.elapsed());
        if let Some(gap) = gap.filter(|gap| *gap <= STALL_MAX) {
            self.delays.record_stall(gap.saturating_sub(self.config.heartbeat));
        }
    }

    pub(crate) fn renew(&self) -> Renewal<'_> {
        self.lock().requests_in_progress += 1;
        Renewal(self)
    }

    /// When the lease ends or ended; `None` if no leader holds one.
    pub(crate) fn end(&self) -> Option<Instant> {
        let state = self.lock();
        let start = if state.requests_in_progress > 0 { Instant::now() } else { state.renewed_at? };
        Some(start + self.delays.follower_lease(&self.config))
    }

    /// Ends the lease, because the leader hands over to a successor.
    pub(crate) fn transfer(&self) {
        let mut state = self.lock();
        state.renewed_at = None;
        state.transferred_at = Some(Instant::now());
    }

    pub(crate) fn transferred_at(&self) -> Option<Instant> {
        self.lock().transferred_at
    }

    /// Counts a change of the leader, unless it was a transfer.
    pub(crate) fn record_new_leader(&self) {
        let mut state = self.lock();
        state.elections.retain(|at| at.elapsed() <= ELECTIONS_PERIOD);
        if state.transferred_at.take().is_none_or(|at| at.elapsed() > TRANSFER_MAX) {
            state.elections.push_back(Instant::now());
        }
    }

    pub(crate) fn recent_elections(&self) -> usize {
        self.lock().elections.iter().filter(|at| at.elapsed() <= ELECTIONS_PERIOD).count()
    }
}
