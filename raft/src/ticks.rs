//! Enables openraft's ticks only while this node may need to be elected, and sends a leader's heartbeats.
//!
//! openraft checks its timers a hundred times a second, and each check costs an iteration of its loop. Nearly all checks
//! find nothing due, and the next deadline is known in advance:
//!
//! ```text
//!   leader                        no ticks: a heartbeat when a peer has not responded for a heartbeat interval,
//!                                 soon another if that one is lost; no fast retry for a peer that is gone for longer
//!   voter that hears its leader   no ticks before the earliest election: last message + lease + shortest timeout
//!   any other voter               ticks
//!   learner                       no ticks: it is never elected
//! ```
//! openraft still decides when an election is due; this module only determines when none can be.

use std::{sync::Arc, time::Duration};

use openraft::{
    Instant as _, ServerState,
    async_runtime::WatchReceiver,
    metrics::{RaftMetrics, RaftServerMetrics},
};
use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};

use crate::{config::Config, core::Openraft, returning, types::Types};

/// When this node last heard its leader; none: never, or that word says nothing any more.
#[derive(Clone)]
pub(crate) struct Heard(Arc<watch::Sender<Option<Instant>>>);

impl Heard {
    pub(crate) fn at(&self, now: Instant) {
        self.0.send_replace(Some(now));
    }

    /// Whoever leads is about to be replaced: its lease counts no more.
    pub(crate) fn forget(&self) {
        self.0.send_replace(None);
    }
}

/// What openraft's timers are needed for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Timers {
    Heartbeats,
    Election,
    /// Not before then.
    ElectionFrom(Instant),
    Nothing,
}

/// Where a node stands in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Standing {
    state: ServerState,
    /// In the membership in force or in the one before.
    votes: bool,
    /// It needs nobody's vote but its own.
    alone: bool,
    knows_leader: bool,
}

impl Standing {
    fn of(group: &RaftServerMetrics<Types>) -> Self {
        let (now, before) = (&group.membership_config, &group.committed_membership_config);
        let votes_in = |voter| voter == group.id;
        Self {
            state: group.state,
            votes: now.membership().voter_ids().any(votes_in)
                || before.membership().voter_ids().any(votes_in),
            alone: now.membership().voter_ids().eq([group.id]),
            knows_leader: group.current_leader.is_some(),
        }
    }

    /// `patience`: the earliest election after the last word of the leader.
    fn timers(self, heard: Option<Instant>, patience: Duration) -> Timers {
        match self.state {
            ServerState::Leader => Timers::Heartbeats,
            ServerState::Candidate => Timers::Election,
            ServerState::Shutdown => Timers::Nothing,
            ServerState::Learner | ServerState::Follower if !self.votes => Timers::Nothing,
            ServerState::Learner | ServerState::Follower => match heard.filter(|_| self.knows_leader) {
                Some(at) if !self.alone && at.elapsed() < patience => Timers::ElectionFrom(at + patience),
                Some(_) | None => Timers::Election,
            },
        }
    }
}

/// Begins to keep the clock of a core that was just started.
pub(crate) fn start(
    raft: &Openraft,
    config: Arc<Config>,
    part: watch::Receiver<returning::Standing>,
) -> Heard {
    let (heard, hearing) = watch::channel(None);
    tokio::spawn(keep(raft.clone(), hearing, part, config));
    Heard(Arc::new(heard))
}

/// Runs until openraft has ended.
async fn keep(
    raft: Openraft,
    mut heard: watch::Receiver<Option<Instant>>,
    mut part: watch::Receiver<returning::Standing>,
    config: Arc<Config>,
) {
    let patience = config.election_timeout_max + config.election_timeout_min;
    let mut group = raft.server_metrics();
    let mut pulse = Pulse::begin();
    loop {
        let standing = Standing::of(&group.borrow_and_update());
        let last = *heard.borrow_and_update();
        let takes_part = *part.borrow_and_update() == returning::Standing::TakesPart;
        let timers = if takes_part { standing.timers(last, patience) } else { Timers::Nothing };
        raft.runtime_config().tick(timers == Timers::Election);
        if timers != Timers::Heartbeats {
            pulse = Pulse::begin();
        }
        let goes_on = match timers {
            Timers::Nothing => tokio::select! {
                changed = group.changed() => changed.is_ok(),
                changed = part.changed() => changed.is_ok(),
            },
            Timers::Election => tokio::select! {
                changed = group.changed() => changed.is_ok(),
                changed = heard.changed() => changed.is_ok(),
            },
            Timers::ElectionFrom(at) => tokio::select! {
                changed = group.changed() => changed.is_ok(),
                () = sleep_until(at) => true,
            },
            Timers::Heartbeats => {
                let due = pulse.due(&raft.metrics().borrow_watched(), &config);
                if due <= Instant::now() {
                    pulse.beaten_at = Instant::now();
                    raft.trigger().heartbeat().await.is_ok()
                } else {
                    tokio::select! {
                        changed = group.changed() => changed.is_ok(),
                        () = sleep_until(due) => true,
                    }
                }
            }
        };
        if !goes_on {
            return;
        }
    }
}

/// A leader's heartbeats.
#[derive(Debug, Clone, Copy)]
struct Pulse {
    /// Before then nobody was led, so nobody could answer.
    begun_at: Instant,
    beaten_at: Instant,
}

impl Pulse {
    fn begin() -> Self {
        let now = Instant::now();
        Self { begun_at: now, beaten_at: now }
    }

    /// When the next one is due. Entries that were answered are as good as heartbeats.
    fn due(&self, metrics: &RaftMetrics<Types>, config: &Config) -> Instant {
        let answered = metrics.heartbeat.iter().flatten().filter(|(peer, _)| **peer != metrics.id);
        let now = Instant::now();
        let answered = answered.map(|(_, at)| at.map_or(self.begun_at, |at| now - at.elapsed()));
        let due = answered.map(|at| self.due_to(at, config));
        due.min().unwrap_or(self.beaten_at + config.heartbeat)
    }

    /// To a peer, by when that was sent which it answered last.
    fn due_to(&self, answered_at: Instant, config: &Config) -> Instant {
        match self.beaten_at.duration_since(answered_at) < config.patience_max() {
            true => (answered_at + config.heartbeat).max(self.beaten_at + config.heartbeat_timeout),
            // Nothing is saved by haste any more.
            false => self.beaten_at + config.heartbeat,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATIENCE: Duration = Duration::from_millis(320);

    #[tokio::test(start_paused = true)]
    async fn only_who_may_have_to_be_elected_needs_ticks() {
        let now = Instant::now();
        let follower =
            Standing { state: ServerState::Follower, votes: true, alone: false, knows_leader: true };
        let timers = |standing: Standing| standing.timers(Some(now), PATIENCE);
        assert_eq!(timers(follower), Timers::ElectionFrom(now + PATIENCE));
        assert_eq!(follower.timers(None, PATIENCE), Timers::Election, "it never heard its leader");
        assert_eq!(timers(Standing { knows_leader: false, ..follower }), Timers::Election);
        assert_eq!(timers(Standing { alone: true, ..follower }), Timers::Election, "nobody else can lead");
        let learner = Standing { state: ServerState::Learner, ..follower };
        assert_eq!(
            timers(learner),
            Timers::ElectionFrom(now + PATIENCE),
            "its vote counts until it is taken"
        );
        assert_eq!(timers(Standing { votes: false, ..learner }), Timers::Nothing);
        assert_eq!(timers(Standing { state: ServerState::Candidate, ..follower }), Timers::Election);
        assert_eq!(timers(Standing { state: ServerState::Leader, ..follower }), Timers::Heartbeats);
        tokio::time::advance(PATIENCE).await;
        assert_eq!(timers(follower), Timers::Election, "the leader has been silent for long enough");
    }
}
