//! The delays that a node has observed recently, and the timeouts that follow from them.
//!
//! Each timeout is its value in [`Config`] plus a multiple of the longest recent delay, which halves every [`HALF_LIFE`].
//! The timeouts decide only when a node stops waiting. Neither commits nor reads rely on them for safety.

use std::{
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use scp_model::backoff::Backoff;
use tokio::time::Instant;

use crate::config::Config;

/// Half-life of a recorded delay, long enough to bridge the pauses in a bursty load.
const HALF_LIFE: Duration = Duration::from_secs(30);
/// Longer delays are capped at this value, which bounds every timeout.
const DELAY_MAX: Duration = Duration::from_secs(2);
/// Maximum extension of a follower's lease for observed delays. It bounds the extra time until a dead leader
/// is replaced.
const LEASE_EXTENSION_MAX: Duration = Duration::from_secs(3);
/// Elections without a winner double the timeout at most this many times: to about 3.5 s.
const DOUBLINGS_MAX: u32 = 4;

/// The longest recent delay of one kind.
#[derive(Default)]
struct Peak(Option<(Instant, Duration)>);

impl Peak {
    fn record(&mut self, delay: Duration) {
        if delay > self.get() {
            self.0 = Some((Instant::now(), delay.min(DELAY_MAX)));
        }
    }

    fn get(&self) -> Duration {
        let Some((at, delay)) = self.0 else { return Duration::ZERO };
        delay / (1 << (at.elapsed().as_secs() / HALF_LIFE.as_secs()).min(31))
    }
}

#[derive(Default)]
struct Samples {
    sync: Peak,
    stall: Peak,
    round_trip: Peak,
}

/// Recently observed delays, from which the timeouts are derived. Clones share the samples.
#[derive(Clone, Default)]
pub(crate) struct Delays(Arc<Mutex<Samples>>);

impl Delays {
    fn lock(&self) -> MutexGuard<'_, Samples> {
        self.0.lock().expect("no one panics while holding the samples")
    }

    /// Records how long the local log took to write and sync one batch of records.
    pub(crate) fn record_sync(&self, delay: Duration) {
        self.lock().sync.record(delay);
    }

    /// Records how late a leader's message or a local timer was.
    pub(crate) fn record_stall(&self, delay: Duration) {
        self.lock().stall.record(delay);
    }

    /// Records how long a peer took to respond, including its sync.
    pub(crate) fn record_round_trip(&self, delay: Duration) {
        self.lock().round_trip.record(delay);
    }

    pub(crate) fn round_trip(&self) -> Duration {
        self.lock().round_trip.get()
    }

    /// Extends the timeout of work that waits for a few syncs or round trips.
    pub(crate) fn extend(&self, timeout: Duration) -> Duration {
        let samples = self.lock();
        timeout + 3 * samples.sync.get().max(samples.round_trip.get())
    }

    /// How long after its leader's last message a follower refuses to replace that leader.
    pub(crate) fn follower_lease(&self, config: &Config) -> Duration {
        let samples = self.lock();
        config.election_timeout_max + (3 * samples.stall.get() + samples.sync.get()).min(LEASE_EXTENSION_MAX)
    }

    /// How long after a quorum's last response a leader accepts writes and sends entries.
    pub(crate) fn leader_lease(&self, config: &Config) -> Duration {
        config.election_timeout_max + self.round_trip()
    }

    /// How long an election may take, after `failed` elections without a winner.
    pub(crate) fn election(&self, timeout: Duration, failed: u32) -> Duration {
        let backoff = Backoff { first: timeout, longest: timeout * (1 << DOUBLINGS_MAX) };
        backoff.pause(failed) + 3 * self.lock().sync.get()
    }
}

#[cfg(test)]
mod tests {
    use scp_model::NodeId;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_lease_grows_within_a_bound_and_returns_to_its_configured_length() {
        let (delays, config) = (Delays::default(), Config::new(NodeId(1)));
        assert_eq!(delays.follower_lease(&config).as_millis(), 220);

        delays.record_stall(Duration::from_millis(200));
        assert_eq!(delays.follower_lease(&config).as_millis(), 820);

        delays.record_stall(Duration::from_secs(3600));
        assert_eq!(delays.follower_lease(&config).as_millis(), 3220);

        tokio::time::advance(Duration::from_secs(86_400)).await;
        assert_eq!(delays.follower_lease(&config).as_millis(), 220);
    }
}
