//! The requests that a replica has not answered yet, and the decision that it is stuck or that its server is gone.

use std::{
    collections::BTreeMap,
    io,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use scp_host::{lock, patience};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::Notify,
    time::{Instant, sleep},
};

use super::{
    link::{Sent, Stream},
    probe::NO_SPACE,
};
use crate::{
    core::{Errno, Ticket},
    nbd::Kind,
};

/// How long a disk may make no progress, as when it is busy or spins up.
pub(super) const STUCK_AFTER: Duration = Duration::from_secs(10);
/// Age at which one unanswered request makes the replica count as stuck, even if other requests complete or
/// this server is overloaded.
const REQUEST_AGE_MAX: Duration = Duration::from_secs(60);
/// A server is pinged once a reply has been outstanding for this long.
const PING_AFTER: Duration = Duration::from_millis(100);
/// Timeout of a ping, unless earlier pings were slow.
pub(super) const ALIVE_WITHIN: Duration = Duration::from_millis(500);
const ALIVE_WITHIN_MAX: Duration = Duration::from_secs(5);
/// A slow ping extends the timeout of later pings for this long.
const SLOW_PING_LASTS: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(super) struct Pending {
    pub(super) since: Instant,
    /// Size of the reply in bytes.
    pub(super) length: usize,
    pub(super) request: Sent,
}

#[derive(Default)]
pub(super) struct Requests {
    pub(super) pending: BTreeMap<Ticket, Pending>,
    /// The replica has refused a request for lack of space.
    pub(super) is_full: bool,
    answered_at: Option<Instant>,
    progressed_at: Option<Instant>,
}

impl Requests {
    /// Records a response. Reads and flushes can succeed on a hung disk, so they count as progress only if
    /// they were the oldest request.
    pub(super) fn record(&mut self, ticket: Ticket, error: Option<Errno>) {
        let is_write = self.pending.get(&ticket).is_some_and(|pending| pending.request.kind == Kind::Write);
        self.is_full |= error == Some(NO_SPACE);
        self.answered_at = Some(Instant::now());
        if is_write || self.pending.keys().next() == Some(&ticket) {
            self.progressed_at = self.answered_at;
        }
    }

    /// Whether the replica is stuck. `age` is the age of the oldest request.
    fn is_stuck(&self, age: Duration, is_overloaded: fn() -> bool) -> bool {
        let stalled_for = self.progressed_at.map_or(age, |at| at.elapsed().min(age));
        age > REQUEST_AGE_MAX || stalled_for > STUCK_AFTER && !is_overloaded()
    }
}

/// The requests of one connection.
#[derive(Default)]
pub(super) struct InFlight {
    requests: Mutex<Requests>,
    /// Notified for each new request.
    pub(super) begun: Notify,
}

impl InFlight {
    pub(super) fn lock(&self) -> MutexGuard<'_, Requests> {
        lock(&self.requests)
    }

    /// Fails when the replica is stuck, or its server is silent.
    pub(super) async fn watch(&self, mut ping: Option<Box<dyn Stream>>) -> io::Result<()> {
        let mut slowest = Duration::ZERO;
        let mut slowest_at = Instant::now();
        loop {
            let oldest = self.lock().pending.values().map(|pending| pending.since).min();
            let Some(age) = oldest.map(|since| since.elapsed()) else {
                self.begun.notified().await;
                continue;
            };
            if self.lock().is_stuck(age, patience::is_overloaded) {
                return Err(io::Error::other(format!("it owes an answer for {} s", age.as_secs())));
            }

            if let Some(ping) = ping.as_mut()
                && age >= PING_AFTER
                && !scp_mutant::on("silent-server-awaited")
            {
                if slowest_at.elapsed() > SLOW_PING_LASTS {
                    slowest = Duration::ZERO;
                }
                let sent_at = Instant::now();
                self.ping(ping, (8 * slowest).clamp(ALIVE_WITHIN, ALIVE_WITHIN_MAX)).await?;
                if sent_at.elapsed() > slowest {
                    slowest = sent_at.elapsed();
                    slowest_at = Instant::now();
                }
            }

            sleep(POLL_INTERVAL).await;
        }
    }

    async fn ping(&self, stream: &mut Box<dyn Stream>, limit: Duration) -> io::Result<()> {
        let echo = async {
            stream.write_u8(b'?').await?;
            stream.flush().await?;
            stream.read_u8().await.map(drop)
        };

        // Excuse a late ping if responses still arrive, because a congested link may drop the ping.
        let is_excused =
            || self.lock().answered_at.is_some_and(|at| at.elapsed() < limit) || patience::is_overloaded();
        patience::extended(limit, echo, is_excused)
            .await
            .map_err(|_| io::Error::other("its server is silent"))?
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::{Command, Range};

    #[test]
    fn a_replica_that_completes_writes_is_slow_and_not_stuck() {
        let (mut requests, range, age) = (Requests::default(), Range { from: 0, to: 1 }, 2 * STUCK_AFTER);
        for (ticket, command) in (1..).zip([Command::Flush, Command::Read(range), Command::Write(range)]) {
            let request = Sent::new(ticket, command, vec![1].into(), None);
            requests.pending.insert(ticket, Pending { since: Instant::now(), length: 0, request });
        }
        requests.record(2, None);
        assert!(requests.is_stuck(age, || false) && !requests.is_stuck(age, || true));

        requests.record(3, None);
        assert!(!requests.is_stuck(age, || false) && requests.is_stuck(2 * REQUEST_AGE_MAX, || false));
    }
}
