//! Measures a member's health in the background: on a primary a probe and the waiting commits, on a replica the lag.

use std::{sync::Arc, time::Duration};

use futures::FutureExt;
use scp_model::database::MemberHealth;
use tokio::{task::JoinHandle, time::Instant};

use crate::{engine::Engine, probe::Probe};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// Probe interval while nothing is wrong. It is long because a probe costs syncs on every member, and
/// `scpctl status` sends its own probes.
const STEADY_PROBE_INTERVAL: Duration = Duration::from_secs(20);
/// Interval after a failed probe, so that the recovery shows soon.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before a failure is reported. A failover or a restart interrupts writes for less than this.
const FAILURE_REPORTED_AFTER: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Monitor {
    sampling: Option<(Instant, JoinHandle<MemberHealth>)>,
    next_at: Option<Instant>,
    failing_since: Option<Instant>,
    health: MemberHealth,
}

impl Drop for Monitor {
    fn drop(&mut self) {
        if let Some((_, task)) = &self.sampling {
            task.abort();
        }
    }
}

impl Monitor {
    /// The result of the last sample.
    pub(super) fn health(&self) -> MemberHealth {
        self.health.clone()
    }

    /// Schedules the next probe early, because something may be wrong.
    pub(super) fn hurry(&mut self) {
        self.next_at = self.next_at.min(Some(Instant::now() + SAMPLE_INTERVAL));
    }

    pub(super) fn poll_primary(&mut self, engine: Arc<dyn Engine>, probe: Arc<Probe>) {
        self.poll(STEADY_PROBE_INTERVAL, async move {
            let write_error = probe.commit(engine.clone()).await.err().map(|error| error.to_string());
            let waiting_commits = engine.waiting_commits().await.unwrap_or_default();
            MemberHealth { waiting_commits, write_error, ..MemberHealth::default() }
        });
    }

    /// Samples a replica's health. `disconnected` is how long it has received nothing, which its engine does
    /// not count as lag.
    pub(super) fn poll_replica(&mut self, engine: Arc<dyn Engine>, disconnected: Duration) {
        self.poll(SAMPLE_INTERVAL, async move {
            let behind_ms = engine.activity().await.ok().and_then(|activity| activity.behind_ms);
            let lag = Duration::from_millis(behind_ms.unwrap_or_default()).max(disconnected);
            MemberHealth { lag_s: lag.as_secs(), ..MemberHealth::default() }
        });
    }

    /// Takes the result of a finished sample, and starts the next when it is due.
    fn poll(&mut self, interval: Duration, sample: impl Future<Output = MemberHealth> + Send + 'static) {
        if let Some((began, task)) = &mut self.sampling {
            let Some(health) = task.now_or_never() else { return };
            let began = *began;
            let mut health = health.unwrap_or_default();
            let has_failed = health.write_error.is_some();
            self.failing_since = has_failed.then(|| self.failing_since.unwrap_or(began));

            let is_lasting = self.failing_since.is_some_and(|at| at.elapsed() >= FAILURE_REPORTED_AFTER);
            health.write_error.take_if(|_| !is_lasting);

            // Ignore small changes of the replication lag, because each reported change is a Raft entry, and
            // stays in the audit log.
            if health.lag_s > 0 && health.lag_s.abs_diff(self.health.lag_s) <= (health.lag_s / 8).max(1) {
                health.lag_s = self.health.lag_s;
            }
            self.next_at = Some(Instant::now() + if has_failed { RETRY_INTERVAL } else { interval });
            self.health = health;
            self.sampling = None;
        }

        if self.next_at.is_none_or(|at| at <= Instant::now()) {
            self.sampling = Some((Instant::now(), tokio::spawn(sample)));
        }
    }
}
