//! Measures a member's health in the background: on a primary a probe and the waiting commits, on a replica the lag.
//!
//! The probe is a write that takes a client's way: the proxy, the lease check, the engine, and the wait for a replica.

use std::{fs, io, path::PathBuf, sync::Arc, time::Duration};

use futures::FutureExt;
use scp_model::{ResourceId, database::MemberHealth};
use tokio::{
    net::UnixListener,
    task::JoinHandle,
    time::{Instant, timeout},
};

use crate::{engine::Engine, paths::running, proxy};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);
/// After a failed probe, so that the recovery shows soon.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// A failover or a restart interrupts writes for less than this.
const FAILURE_REPORTED_AFTER: Duration = Duration::from_secs(5);

/// How a primary is probed.
pub(super) struct Probe {
    pub(super) run: PathBuf,
    pub(super) database: ResourceId,
    /// No replica that could confirm a commit is connected. A write would only add to the waiting ones.
    pub(super) lacks_replica: bool,
}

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

    pub(super) fn poll_primary(&mut self, engine: Arc<dyn Engine>, probe: Probe) {
        self.poll(async move {
            let write_error = probe.write(&*engine).await.err().map(|error| error.to_string());
            let waiting_commits = engine.waiting_commits().await.unwrap_or_default();
            MemberHealth { waiting_commits, write_error, ..MemberHealth::default() }
        });
    }

    /// `disconnected`: for how long the replica has received nothing, which its engine does not count as lag.
    pub(super) fn poll_replica(&mut self, engine: Arc<dyn Engine>, disconnected: Duration) {
        self.poll(async move {
            let behind_ms = engine.activity().await.ok().and_then(|activity| activity.behind_ms);
            let lag = Duration::from_millis(behind_ms.unwrap_or_default()).max(disconnected);
            MemberHealth { lag_s: lag.as_secs(), ..MemberHealth::default() }
        });
    }

    /// Takes the result of a finished sample, and starts the next when it is due.
    fn poll(&mut self, sample: impl Future<Output = MemberHealth> + Send + 'static) {
        if let Some((began, task)) = &mut self.sampling {
            let Some(health) = task.now_or_never() else { return };
            let (began, mut health) = (*began, health.unwrap_or_default());
            let has_failed = health.write_error.is_some();
            self.failing_since = has_failed.then(|| self.failing_since.unwrap_or(began));
            let is_lasting = self.failing_since.is_some_and(|at| at.elapsed() >= FAILURE_REPORTED_AFTER);
            health.write_error.take_if(|_| !is_lasting);
            // Each change is a Raft entry, and stays in the audit log.
            if health.lag_s > 0 && health.lag_s.abs_diff(self.health.lag_s) <= (health.lag_s / 8).max(1) {
                health.lag_s = self.health.lag_s;
            }
            self.next_at = Some(Instant::now() + if has_failed { RETRY_INTERVAL } else { SAMPLE_INTERVAL });
            (self.health, self.sampling) = (health, None);
        }
        if self.next_at.is_none_or(|at| at <= Instant::now()) {
            self.sampling = Some((Instant::now(), tokio::spawn(sample)));
        }
    }
}

impl Probe {
    async fn write(&self, engine: &dyn Engine) -> io::Result<()> {
        if self.lacks_replica {
            return Err(io::Error::other("commits wait, because no synchronous replica is connected"));
        }
        // The engines' client libraries connect to a path, and cannot send the proxy's request line first.
        let socket = running(&self.run, self.database).join("probe.sock");
        let _ = fs::remove_file(&socket);
        let listener = UnixListener::bind(&socket)?;
        let relay = async {
            let (mut client, _) = listener.accept().await?;
            if let Ok(mut endpoint) = proxy::open_for_probe(&self.run, self.database).await {
                let _ = tokio::io::copy_bidirectional(&mut client, &mut endpoint).await;
            }
            drop(client);
            std::future::pending().await
        };
        let written = async {
            tokio::select! {
                written = engine.write_probe(&socket) => written,
                failed = relay => failed,
            }
        };
        match timeout(PROBE_TIMEOUT, written).await {
            Ok(written) => written.map_err(|error| io::Error::other(format!("a test write failed: {error}"))),
            Err(_) => {
                let seconds = PROBE_TIMEOUT.as_secs();
                Err(io::Error::other(format!("a test write did not commit within {seconds} s")))
            }
        }
    }
}
