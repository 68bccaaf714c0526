//! Looks after the processes of volumes between the agent's orders: those that ended or hang, and heads from before an upgrade.

use std::{sync::Arc, time::Duration};

use scp_host::{
    process,
    watchdog::{PROBE_INTERVAL, Watchdog},
};
use scp_model::ResourceId;
use scp_state::State;
use scp_volume::Volumes;
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;

use crate::{freshness, machine::Published};

const LOOK_EVERY: Duration = Duration::from_millis(500);
/// Between two heads: the guest of the first one has gone on by then.
const REPLACE_EVERY: Duration = Duration::from_secs(5);

/// Runs until cancelled.
pub async fn keep(
    volumes: Arc<Volumes>,
    published: Published,
    fresh: watch::Receiver<Option<Instant>>,
    stop: CancellationToken,
) {
    let mut replaced_at = Instant::now();
    let mut last_error = None;
    while stop.run_until_cancelled(tokio::time::sleep(LOOK_EVERY)).await.is_some() {
        let error = volumes.supervise().await.err().map(|error| error.to_string());
        if let Some(error) = error.as_ref().filter(|_| error != last_error) {
            tracing::warn!(%error, "copies of volumes on this server cannot be reached");
        }
        last_error = error;
        if replaced_at.elapsed() < REPLACE_EVERY || !freshness::is_caught_up(&fresh) {
            continue;
        }
        replaced_at = Instant::now();
        let state = published.state();
        if let Some(volume) = volumes.old_heads().into_iter().find(|volume| is_in_sync(&state, *volume))
            && let Err(error) = volumes.replace_head(volume).await
        {
            tracing::warn!(%volume, %error, "a head from before the upgrade is not replaced yet");
        }
    }
}

/// Kills hung processes and bounds logs, until cancelled. A task of its own: [`keep`] may be waiting for a hung process.
pub async fn watch(volumes: Arc<Volumes>, stop: CancellationToken) {
    let mut watchdog = Watchdog::default();
    let mut probes = tokio::time::interval(PROBE_INTERVAL);
    probes.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    while stop.run_until_cancelled(probes.tick()).await.is_some() {
        volumes.kill_hung(&mut watchdog).await;
        let run = &volumes.paths().run;
        for dir in [run, &run.with_file_name("databases")] {
            if let Err(error) = process::bound_logs(dir) {
                tracing::warn!(dir = %dir.display(), %error, "cannot rotate a log");
            }
        }
    }
}

/// Only its head knows what a stale copy lacks: a new one would copy everything.
fn is_in_sync(state: &State, volume: ResourceId) -> bool {
    state
        .storage
        .volumes
        .get(&volume)
        .is_some_and(|status| status.replicas.values().all(|replica| replica.is_in_sync))
}
