//! Liveness checks for connections, without keep-alive traffic on idle ones.
//!
//! ```text
//!   idle:    nothing is sent; after [`REST`] without use both ends drop the connection
//!   in use:  a request or a stream is in progress ──1.5 s without traffic──▶ a ping, to detect a dead peer
//!   waiting: data was sent and no packet came back ──5 s──▶ closed; the next use dials
//!   expired: a certificate had expired, so only renewal is served ──5 s──▶ closed; the next use presents the new one
//! ```
//! A node has a link to every peer that it ever contacted, so keep-alives on unused links would grow with the city. A restarted
//! peer answers the first packet with a reset ([`crate::restart`]); a dead peer leaves it unanswered.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use quinn::ConnectionStats;
use tokio::time::{Instant, MissedTickBehavior};

use crate::{mesh::Shared, peer::CloseCode};

/// A connection counts as dead once a response has been outstanding for this long. It is more than twice the
/// longest stall (2 s) after which a node still counts as alive.
pub(crate) const IDLE: Duration = Duration::from_secs(5);
/// How long an unused connection stays open. Gossip partners use theirs more often than this.
pub(crate) const REST: Duration = Duration::from_secs(300);
/// A connection in use carries a packet at least this often: three times within [`IDLE`], so two may be lost.
pub(crate) const KEEP_ALIVE: Duration = Duration::from_millis(1_500);
/// Interval between two checks of all connections.
const LOOK: Duration = Duration::from_millis(500);
/// A check that runs later than this was delayed by our own process, so that time is not counted against any
/// peer.
const LATE: Duration = Duration::from_secs(1);
/// The keepalive datagram. No channel has this code, so the receiver drops it after QUIC has acknowledged it.
const PING: &[u8] = &[0];

/// The number of frames that have passed on a connection so far.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Passed {
    /// Sent frames that require an acknowledgement.
    sent: u64,
    received: u64,
}

impl From<ConnectionStats> for Passed {
    fn from(stats: ConnectionStats) -> Self {
        let eliciting = |frames: quinn::FrameStats| {
            let data = frames.stream + frames.datagram + frames.crypto + frames.ping;
            let limits =
                frames.max_data + frames.max_stream_data + frames.max_streams_bidi + frames.max_streams_uni;
            data + limits + frames.reset_stream + frames.stop_sending + frames.path_challenge
        };
        Self { sent: eliciting(stats.frame_tx), received: stats.frame_rx.acks + eliciting(stats.frame_rx) }
    }
}

/// The decision about a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Good,
    /// Send a ping if the connection is in use.
    Ping,
    Dead,
}

/// A connection's state between checks.
#[derive(Debug)]
pub(crate) struct Pulse {
    passed: Passed,
    heard: Instant,
    /// Since when a response has been outstanding.
    owing: Option<Instant>,
}

impl Pulse {
    pub(crate) fn new() -> Self {
        Self { passed: Passed { sent: 0, received: 0 }, heard: Instant::now(), owing: None }
    }

    /// Decides whether to keep, ping or close a connection, given its frame counters. `lost` is the time for
    /// which our own process stalled.
    fn look(&mut self, passed: Passed, now: Instant, lost: Duration) -> Verdict {
        self.heard += lost;
        self.owing = self.owing.map(|since| since + lost);
        if passed.received != self.passed.received {
            *self = Self { passed, heard: now, owing: None };
            return Verdict::Good;
        }

        if passed.sent != self.passed.sent {
            let since = *self.owing.get_or_insert(now);
            if now.saturating_duration_since(since) >= IDLE - LOOK {
                return Verdict::Dead;
            }
        }

        if now.saturating_duration_since(self.heard) >= KEEP_ALIVE { Verdict::Ping } else { Verdict::Good }
    }
}

/// Checks all links until the mesh ends.
pub(crate) async fn watch(shared: Arc<Shared>) {
    let mut ticks = tokio::time::interval(LOOK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    let mut last = Instant::now();
    loop {
        ticks.tick().await;
        let now = Instant::now();
        let gap = now.duration_since(last).saturating_sub(LOOK);
        let lost = if gap > LATE { gap } else { Duration::ZERO };
        last = now;

        for link in shared.links() {
            if link.had_its_time(now) {
                link.close(CloseCode::Reauthenticate, "certificates may have been renewed since");
                continue;
            }

            let verdict = link.pulse().look(link.connection.stats().into(), now, lost);
            match verdict {
                Verdict::Good => {}
                // Ignore a failure: if the link is congested or has just closed, the next check follows soon.
                Verdict::Ping if link.is_in_use() => {
                    let _ = link.connection.send_datagram(Bytes::from_static(PING));
                }
                Verdict::Ping => {}
                Verdict::Dead => link.close(CloseCode::Silent, "no sign of life"),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOTHING: Duration = Duration::ZERO;

    fn passed(sent: u64, received: u64) -> Passed {
        Passed { sent, received }
    }

    /// Runs the checks over a time span, and returns the last verdict.
    fn look(pulse: &mut Pulse, now: Passed, span: std::ops::RangeInclusive<u64>, began: Instant) -> Verdict {
        let times = span.step_by(LOOK.as_millis() as usize);
        let verdicts = times.map(|ms| pulse.look(now, began + Duration::from_millis(ms), NOTHING));
        verdicts.last().expect("one look at least")
    }

    #[test]
    fn a_quiet_connection_is_never_dead() {
        let (mut pulse, began) = (Pulse::new(), Instant::now());
        assert_eq!(look(&mut pulse, passed(3, 3), 0..=0, began), Verdict::Good);
        assert_eq!(look(&mut pulse, passed(3, 3), 500..=1_000, began), Verdict::Good);
        assert_eq!(look(&mut pulse, passed(3, 3), 1_500..=600_000, began), Verdict::Ping);
    }

    #[test]
    fn one_that_owes_an_answer_is_dead_after_a_while_and_good_as_soon_as_anything_comes() {
        let (mut pulse, began) = (Pulse::new(), Instant::now());
        look(&mut pulse, passed(3, 3), 0..=0, began);
        assert_eq!(look(&mut pulse, passed(4, 3), 500..=4_500, began), Verdict::Ping);
        assert_eq!(look(&mut pulse, passed(5, 4), 5_000..=5_000, began), Verdict::Good);
        assert_eq!(look(&mut pulse, passed(6, 4), 5_500..=9_500, began), Verdict::Ping);
        assert_eq!(look(&mut pulse, passed(6, 4), 10_000..=10_000, began), Verdict::Dead);
    }

    #[test]
    fn our_own_stall_is_nobodys_fault() {
        let (mut pulse, began) = (Pulse::new(), Instant::now());
        look(&mut pulse, passed(3, 3), 0..=0, began);
        look(&mut pulse, passed(4, 3), 500..=1_000, began);
        let (later, lost) = (began + Duration::from_secs(61), Duration::from_secs(60));
        assert_eq!(pulse.look(passed(4, 3), later, lost), Verdict::Good);
    }
}
