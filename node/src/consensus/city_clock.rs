//! This node's estimate of the city's time. The local clock may be days off, and may jump at any moment.
//!
//! ```text
//!   clock request ─▶ other nodes     at startup, every ten seconds, and when the local clock jumps
//!                 ◀─ answers ─ most agree? ─▶ the city's time, which then advances by a monotonic clock
//! ```
//! A node keeps using its clock if that is within [`OFF_MS_MAX`] of the others'. Until a majority of the voters has
//! answered, this node's proposals are dated not much later than the last proposal: see [`CityClock::bounded`].
//!
//! # Caveats
//! Two nodes whose clocks differ cannot determine which is right. The earlier clock wins, unless the city's time has
//! passed it: time that pauses for a while is harmless, but time that runs ahead expires tokens and certificates.

use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use futures::{StreamExt, stream::FuturesUnordered};
use scp_mesh::{
    Clock, Lane, Transport,
    certificate::{self, Certificate},
};
use scp_model::{Actor, Command, NodeId, Timestamp, command::CorrectTime};
use scp_raft::Role;
use scp_state::State;
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;

use crate::{
    consensus::proposer::Proposer,
    peers::wire::{self, GetClock},
    startup::release::WORKING_LEVEL,
};

/// Maximum offset between two clocks that both count as correct. It is far more than the error under NTP, or
/// the offset allowed for a joining server.
pub const OFF_MS_MAX: u64 = 30_000;
/// If the city's time is ahead of the clocks by more than this, it is set back. With a smaller lead, the
/// clocks are left to catch up.
const TIME_AHEAD_MS_MAX: u64 = 600_000;
const ROUND_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which the local clock is checked for jumps.
const JUMP_CHECK_INTERVAL: Duration = Duration::from_millis(250);
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of nodes to query, which is the maximum number of voters.
const ASKED_MAX: usize = 6;
/// If a node cannot reach a majority of the nodes within this time after its start, it trusts its clock
/// without their confirmation.
const ALONE_FOR: Duration = Duration::from_secs(10);
/// The first proposals after a start wait this long for the clock's confirmation, which usually takes milliseconds.
const FIRST_PROPOSAL_WAIT: Duration = Duration::from_secs(2);

/// A clock that other nodes have confirmed.
pub struct CityClock {
    own: Arc<dyn Clock>,
    known: Mutex<Known>,
    is_confirmed: watch::Sender<bool>,
}

#[derive(Default)]
struct Known {
    /// The city's confirmed time, and the instant at which it was valid.
    confirmed: Option<(Timestamp, Instant)>,
    /// The baseline for estimating the city's time until the clock is confirmed: the state's time at this
    /// node's first proposal, and the instant of that proposal.
    begun: Option<(Timestamp, Instant)>,
    /// When this node first had something to propose.
    first_proposal: Option<Instant>,
    /// How far the local clock is ahead of the city's time, or 0 if it is correct.
    ahead_ms: i64,
    /// Whether the time was confirmed by comparing the clocks of a majority of the nodes.
    by_majority: bool,
}

impl Clock for CityClock {
    fn now(&self) -> Timestamp {
        self.now()
    }
}

impl CityClock {
    pub fn new(own: Arc<dyn Clock>) -> Self {
        Self { own, known: Mutex::default(), is_confirmed: watch::Sender::new(false) }
    }

    /// Returns the city's time, or the local clock's until that is confirmed.
    pub fn now(&self) -> Timestamp {
        match self.known().confirmed {
            Some((time, at)) => time.plus_ms(millis(at.elapsed())),
            None => self.own.now(),
        }
    }

    fn known(&self) -> MutexGuard<'_, Known> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// This server's uncorrected clock, which is what other nodes get when they compare clocks.
    pub fn own(&self) -> Timestamp {
        self.own.now()
    }

    pub fn is_confirmed(&self) -> bool {
        *self.is_confirmed.borrow()
    }

    /// Waits until the clock is confirmed, for at most `within`.
    pub async fn confirmed(&self, within: Duration) {
        let mut is_confirmed = self.is_confirmed.subscribe();
        let _ = tokio::time::timeout(within, is_confirmed.wait_for(|is_confirmed| *is_confirmed)).await;
    }

    /// Waits briefly for the clock to be confirmed. Otherwise [`Self::bounded`] would date a proposal back to
    /// the last command, however long ago that was.
    pub async fn ready_to_propose(&self, state: &State) {
        if state.city.is_some() && !self.is_confirmed() {
            let first = *self.known().first_proposal.get_or_insert_with(Instant::now);
            self.confirmed(FIRST_PROPOSAL_WAIT.saturating_sub(first.elapsed())).await;
        }
    }

    /// How far this server's clock is ahead of the city's time, or 0 if it is correct.
    pub fn ahead_ms(&self) -> i64 {
        self.known().ahead_ms
    }

    /// Caps the timestamp of a proposal made at `time`. The cap is the time that a majority has confirmed or,
    /// until then, the time extrapolated from the last command.
    pub fn bounded(&self, time: Timestamp, state: &State) -> Timestamp {
        if state.city.is_none() {
            return time;
        }
        let mut known = self.known();
        let begun = *known.begun.get_or_insert_with(|| (state.time, Instant::now()));
        let (latest, at) = known.confirmed.unwrap_or(begun);
        time.min(latest.plus_ms(millis(at.elapsed())))
    }

    /// Records a confirmed clock offset. `own` is what this server's clock would show now if it had not
    /// jumped meanwhile.
    fn confirm(&self, own: Timestamp, off_ms: i64, by_majority: bool) {
        let off_ms = if scp_mutant::on("own-clock-trusted") { 0 } else { off_ms };
        let time = Timestamp(own.0.saturating_add_signed(off_ms));
        let mut known = self.known();
        known.confirmed = Some((time, Instant::now()));
        known.by_majority = by_majority;

        let ahead_before_ms = std::mem::replace(&mut known.ahead_ms, -off_ms);
        drop(known);
        if off_ms != 0 && ahead_before_ms == 0 {
            tracing::warn!(
                ahead_s = -off_ms / 1000,
                "this server's clock is wrong; the city's time is taken"
            );
        }

        self.is_confirmed.send_if_modified(|is_confirmed| !std::mem::replace(is_confirmed, true));
    }

    fn has_jumped(&self) -> bool {
        let Known { confirmed, ahead_ms, .. } = *self.known();
        confirmed.is_none_or(|(time, at)| {
            let expected = time.plus_ms(millis(at.elapsed())).0.saturating_add_signed(ahead_ms);
            self.own.now().0.abs_diff(expected) > OFF_MS_MAX
        })
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Compares this node's clock with the others' for as long as it runs, and fixes the city's time while it leads.
pub async fn keep(proposer: Proposer, stop: CancellationToken) {
    let mut ticks = tokio::time::interval(JUMP_CHECK_INTERVAL);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

    let begun = Instant::now();
    let mut asked_at = None::<Instant>;
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            _ = ticks.tick() => {}
        }
        if proposer.clock.has_jumped() || asked_at.is_none_or(|at| at.elapsed() >= ROUND_INTERVAL) {
            asked_at = Some(Instant::now());
            compare(&proposer, begun.elapsed() >= ALONE_FOR).await;
        }
        correct_time(&proposer).await;
    }
}

/// One reading of the local clock. The clock is read only once, because it may jump while other nodes are
/// queried.
#[derive(Clone, Copy)]
struct Reading {
    time: Timestamp,
    at: Instant,
}

impl Reading {
    fn now(self) -> Timestamp {
        self.time.plus_ms(millis(self.at.elapsed()))
    }
}

async fn compare(proposer: &Proposer, may_be_alone: bool) {
    let state = proposer.published.state();
    let me = proposer.me();
    let own = Reading { time: proposer.clock.own(), at: Instant::now() };
    let voters = proposer.raft.status().borrow().voters.clone();
    let others = state.nodes_up().map(|node| node.id).filter(|node| !voters.contains(node));
    let asked = voters.iter().copied().chain(others).filter(|node| *node != me).take(ASKED_MAX);
    let asked: Vec<NodeId> = asked.collect();

    let has_quorum = |answers: &[(NodeId, i64)]| {
        let answered = answers.iter().filter(|(node, _)| voters.contains(node)).count();
        answered + usize::from(voters.contains(&me)) > voters.len() / 2
    };

    let is_up = |node: NodeId| state.nodes.get(&node).is_none_or(|node| node.is_up());
    let mut awaited = asked.iter().filter(|node| is_up(**node)).count();
    let mut pending: FuturesUnordered<_> =
        asked.into_iter().map(async |node| (node, measure_offset_ms(proposer, node, own).await)).collect();
    let mut answers = Vec::new();

    // Wait for a node that is known to be down only if a quorum needs it, because its timeouts would delay
    // the confirmation.
    while awaited > 0 || !has_quorum(&answers) {
        let Some((node, off)) = pending.next().await else { return };
        awaited -= usize::from(is_up(node));
        if let Some(off) = off {
            answers.push((node, off));
        }
    }

    // Require answers from a majority of the nodes that could be queried, counting this node. An isolated
    // node has nothing to check its clock against.
    let by_majority = answers.len() + 1 > state.nodes_up().count().min(ASKED_MAX + 1) / 2;
    if !by_majority && (proposer.clock.is_confirmed() || !may_be_alone) {
        return;
    }

    let offs = answers.into_iter().map(|(_, off)| off).chain([0]).collect();
    let signed = |time: Timestamp| i64::try_from(time.0).unwrap_or(i64::MAX);
    let passed = signed(state.time).saturating_sub(signed(own.now()));
    proposer.clock.confirm(own.now(), agreed_offset(offs, passed), by_majority);
}

/// How far another node's clock is ahead of this server's.
async fn measure_offset_ms(proposer: &Proposer, node: NodeId, own: Reading) -> Option<i64> {
    let began = Instant::now();
    let time = query_time(&*proposer.transport, node).await?.plus_ms(millis(began.elapsed()) / 2);
    i64::try_from(i128::from(time.0) - i128::from(own.now().0)).ok()
}

/// Queries a node's time. If a wrong clock makes our certificate seem expired, the only request allowed is a
/// certificate renewal, so fall back to that and read the new certificate's time of issue. This also works
/// with nodes of the previous release.
async fn query_time(transport: &dyn Transport, node: NodeId) -> Option<Timestamp> {
    if let Ok(time) = wire::call(transport, node, GetClock {}, ASK_TIMEOUT).await {
        return Some(time);
    }
    let renewed = transport.request(node, Lane::Renew, Bytes::new(), ASK_TIMEOUT).await.ok()?;
    let renewed = certificate::from_pem(std::str::from_utf8(&renewed).ok()?).ok()?;
    Some(Certificate::parse(&renewed).ok()?.issued_at())
}

/// Computes the correction for the local clock; 0 if it is accurate. `offs` has each node's clock offset from
/// the local clock, including this node's 0. `passed` is the offset of the time that the city has already
/// reached: a clock far behind that time is wrong, unless a majority agrees with that clock.
fn agreed_offset(mut offs: Vec<i64>, passed: i64) -> i64 {
    let bound = OFF_MS_MAX.cast_signed();
    offs.sort_unstable();
    let majority = offs.len() / 2 + 1;

    // Take the median of a majority that agrees, or else the earliest clock that the city's time has not passed.
    let agreeing = offs.windows(majority).find(|window| window[majority - 1] - window[0] <= bound);
    let off = match agreeing {
        Some(window) => window[majority / 2],
        None => offs.iter().copied().find(|off| *off >= passed.saturating_sub(bound)).unwrap_or(offs[0]),
    };
    if off.abs() <= bound { 0 } else { off }
}

/// Sets the city's time back if it is far ahead of the confirmed clocks. That happens after a server whose
/// clock was ahead founded the city or dated a command.
async fn correct_time(proposer: &Proposer) {
    let state = proposer.published.state();
    let now = proposer.clock.now();
    let leads = proposer.raft.status().borrow().role == Role::Leader;
    let is_ahead = state.time.since_ms(now) > TIME_AHEAD_MS_MAX;
    if leads && is_ahead && proposer.clock.known().by_majority && state.level >= WORKING_LEVEL {
        let correct = Command::CorrectTime(CorrectTime { to: now });
        let answer = proposer.command(Actor::Leader(proposer.me()), correct).await;
        tracing::warn!(?answer, ahead_ms = state.time.since_ms(now), "the city's time is set back");
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    const DAY: i64 = 24 * 3_600_000;

    #[test]
    fn the_clocks_of_most_are_right() {
        assert_eq!(agreed_offset(vec![0], 0), 0);
        assert_eq!(agreed_offset(vec![0, 2 * DAY, 900], 0), 0, "another one is ahead");
        assert_eq!(agreed_offset(vec![0, -2 * DAY, 4 - 2 * DAY], 0), 4 - 2 * DAY, "this one is");
        assert_eq!(agreed_offset(vec![0, 2 * DAY, 2 * DAY], 0), 2 * DAY, "this one is behind");
        assert_eq!(agreed_offset(vec![0, -4_000, -9_000], 0), 0, "all are good");
        // A wrong clock once advanced the city's time. The majority of the clocks overrules it.
        assert_eq!(agreed_offset(vec![0, 10, 2 * DAY], 2 * DAY), 0);
    }

    #[test]
    fn of_two_the_earlier_counts_unless_the_city_has_passed_it() {
        assert_eq!(agreed_offset(vec![0, 2 * DAY], -5_000), 0);
        assert_eq!(agreed_offset(vec![0, -2 * DAY], -2 * DAY), -2 * DAY);
        assert_eq!(agreed_offset(vec![0, -2 * DAY], -5_000), 0);
        assert_eq!(agreed_offset(vec![0, 2 * DAY], 2 * DAY), 2 * DAY);
    }

    struct Settable(AtomicU64);

    impl Clock for Settable {
        fn now(&self) -> Timestamp {
            Timestamp(self.0.load(Ordering::Relaxed))
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_clock_that_jumps_does_not_take_the_citys_time_along() {
        let own = Arc::new(Settable(AtomicU64::new(1_000_000)));
        let clock = CityClock::new(own.clone());
        assert!(clock.has_jumped(), "it was never compared");

        clock.confirm(clock.own(), 0, true);
        own.0.store(1_000_000 + DAY.unsigned_abs(), Ordering::Relaxed);
        tokio::time::advance(Duration::from_secs(3)).await;
        assert_eq!(clock.now(), Timestamp(1_003_000));
        assert!(clock.has_jumped());

        clock.confirm(clock.own(), -DAY, true);
        assert_eq!((clock.now(), clock.ahead_ms()), (Timestamp(1_000_000), DAY));
        assert!(!clock.has_jumped());
    }
}
