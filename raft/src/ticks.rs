//! Raft's timers: starts elections, and sends a leader's heartbeats.
//!
//! openraft's own timers are fixed when it starts, so they are turned off, and these follow the observed [delays](crate::delays).
//!
//! ```text
//!   leader                   a heartbeat when a peer has not responded for a heartbeat interval
//!   voter with a leader      a pre-vote when the lease and a random timeout have passed
//!   voter in an election     a pre-vote when the election has had its time, which doubles with each term without a winner
//!   learner                  no timer: it is never elected
//! ```
//! A pre-vote changes nothing unless a quorum grants it, so a refused one is repeated without a back-off.

use std::{sync::Arc, time::Duration};

use openraft::{
    Instant as _, ServerState,
    async_runtime::WatchReceiver,
    errors::Fatal,
    metrics::{RaftMetrics, RaftServerMetrics},
    raft::TransferLeaderRequest,
};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use crate::{
    config::Config,
    core::Openraft,
    delays::Delays,
    lease::Lease,
    returning::Standing,
    roles::Roles,
    types::{Types, Vote},
};

/// A node's role in its group, as far as timers depend on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    Leader,
    /// A voter of the effective or the committed membership.
    Voter,
    OnlyVoter,
    Passive,
}

impl Part {
    fn of(group: &RaftServerMetrics<Types>) -> Self {
        let effective = || group.membership_config.membership().voter_ids();
        let committed = group.committed_membership_config.membership().voter_ids();
        if group.state == ServerState::Leader {
            Self::Leader
        } else if effective().eq([group.id]) {
            Self::OnlyVoter
        } else if effective().chain(committed).any(|voter| voter == group.id) {
            Self::Voter
        } else {
            Self::Passive
        }
    }
}

pub(crate) struct Timers {
    raft: Openraft,
    config: Arc<Config>,
    delays: Delays,
    lease: Lease,
    vote: Option<Vote>,
    /// When the vote last changed; `None` while it is the one that this node started with.
    voted_at: Option<Instant>,
    /// Terms that have started since this node last knew a leader.
    leaderless_terms: u32,
    /// When this node started, last requested a pre-vote, or resumed after a stall.
    attempted_at: Instant,
    /// The random election timeout of the next attempt.
    timeout: Duration,
    /// Whether the last election attempt was postponed because this node had stalled. Two attempts in a row are never postponed.
    is_postponed: bool,
}

impl Timers {
    pub(crate) fn new(raft: Openraft, config: Arc<Config>, delays: Delays, lease: Lease) -> Self {
        Self {
            timeout: config.random_election_timeout(),
            raft,
            config,
            delays,
            lease,
            vote: None,
            voted_at: None,
            leaderless_terms: 0,
            attempted_at: Instant::now(),
            is_postponed: false,
        }
    }

    /// Runs until openraft has ended.
    pub(crate) async fn run(mut self, mut standing: watch::Receiver<Standing>) -> Result<(), Fatal<Types>> {
        let mut group = Roles::watch(&self.raft);
        let mut pulse = None;
        self.read_vote().await?;
        loop {
            let part = Part::of(group.latest());
            let part =
                if *standing.borrow_and_update() == Standing::TakesPart { part } else { Part::Passive };
            pulse = if part == Part::Leader { Some(pulse.unwrap_or_else(Pulse::begin)) } else { None };

            let due = match &pulse {
                Some(pulse) => Some(pulse.due(&self.raft.metrics().borrow_watched(), &self.config)),
                None => self.election_due(part),
            };

            let now = Instant::now();
            if due.is_some_and(|due| due <= now) {
                match &mut pulse {
                    Some(pulse) => {
                        pulse.beaten_at = now;
                        self.raft.trigger().heartbeat().await?;
                    }
                    None => self.start_election(part).await?,
                }
                continue;
            }

            let wake_at = due.unwrap_or(now);
            tokio::select! {
                changed = group.changed() => {
                    changed.map_err(|_| Fatal::Stopped)?;
                    self.read_vote().await?;
                }
                changed = standing.changed() => changed.map_err(|_| Fatal::Stopped)?,
                () = sleep_until(wake_at), if due.is_some() => self.record_lateness(wake_at.elapsed()),
            }
        }
    }

    /// Waits for openraft's core, which is blocked while it syncs a vote, and notes a change of the vote.
    async fn read_vote(&mut self) -> Result<Vote, Fatal<Types>> {
        let vote = self.raft.with_raft_state(|state| *state.vote_ref()).await?;
        if let Some(previous) = self.vote.replace(vote).filter(|previous| *previous != vote) {
            self.voted_at = Some(Instant::now());
            if vote.committed {
                self.leaderless_terms = 0;
                self.lease.record_new_leader();
            } else if vote.leader_id.term > previous.leader_id.term {
                self.leaderless_terms = self.leaderless_terms.saturating_add(1);
            }
        }
        Ok(vote)
    }

    /// Records that this node's own timer was late. A node that stalled has not read its leader's messages
    /// yet, so it must not conclude that the leader has failed.
    fn record_lateness(&mut self, lateness: Duration) {
        self.delays.record_stall(lateness);
        self.is_postponed = !self.is_postponed && lateness > self.config.heartbeat;
        if self.is_postponed {
            self.attempted_at = Instant::now();
        }
    }

    fn election_due(&self, part: Part) -> Option<Instant> {
        let has_leader = self.vote.is_some_and(|vote| vote.committed);
        let started_at = if has_leader { self.lease.transferred_at() } else { self.voted_at };
        let failed = self.leaderless_terms.saturating_sub(1);
        let election_end = started_at.map(|at| at + self.delays.election(self.timeout, failed));
        match part {
            Part::Leader | Part::Passive => None,
            // Start an election even though there is a leader, because a leader that has made this node the
            // only voter does not step down by itself.
            Part::OnlyVoter if has_leader || self.voted_at.is_none() => Some(self.attempted_at),
            Part::OnlyVoter | Part::Voter => {
                let lease_end = if has_leader { self.lease.end() } else { None };
                let last = lease_end.max(self.voted_at).max(Some(self.attempted_at));
                last.map(|at| at + self.timeout).max(election_end)
            }
        }
    }

    async fn start_election(&mut self, part: Part) -> Result<(), Fatal<Types>> {
        let vote = self.read_vote().await?;
        if self.election_due(part).is_none_or(|due| due > Instant::now()) {
            return Ok(());
        }

        let leader = vote.leader_id.node_id;
        if vote.committed && leader != self.config.node {
            // openraft starts no pre-vote during its own, longer lease. Simulating a transfer to another node
            // ends that lease and has no other effect.
            let _ = self.raft.handle_transfer_leader(TransferLeaderRequest::new(vote, leader, None)).await?;
        }

        self.attempted_at = Instant::now();
        self.timeout = self.config.random_election_timeout();
        self.voted_at.get_or_insert(self.attempted_at);
        self.raft.trigger().elect(part != Part::OnlyVoter).await
    }
}

/// A leader's heartbeats.
#[derive(Debug, Clone, Copy)]
struct Pulse {
    /// When leadership began. No peer could have responded before then.
    begun_at: Instant,
    beaten_at: Instant,
}

impl Pulse {
    fn begin() -> Self {
        let now = Instant::now();
        Self { begun_at: now, beaten_at: now }
    }

    /// When the next heartbeat is due. Acknowledged entries count as heartbeats.
    fn due(&self, metrics: &RaftMetrics<Types>, config: &Config) -> Instant {
        let answered = metrics.heartbeat.iter().flatten().filter(|(peer, _)| **peer != metrics.id);
        let now = Instant::now();
        let answered = answered.map(|(_, at)| at.map_or(self.begun_at, |at| now - at.elapsed()));
        let due = answered.map(|at| self.due_to(at, config));
        due.min().unwrap_or(self.beaten_at + config.heartbeat)
    }

    /// When a peer's next heartbeat is due, given when the last one that it answered was sent.
    fn due_to(&self, answered_at: Instant, config: &Config) -> Instant {
        if self.beaten_at.duration_since(answered_at) < config.patience_max() {
            (answered_at + config.heartbeat).max(self.beaten_at + config.heartbeat_timeout)
        } else {
            // The peer has been silent for longer than any election timeout, so fast retries cannot prevent
            // an election. Use the normal interval.
            self.beaten_at + config.heartbeat
        }
    }
}
