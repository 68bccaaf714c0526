//! Supervises volume processes between the agent's ops: replaces those that exited or hang, and those from before an upgrade.

use std::{path::Path, sync::Arc, time::Duration};

use anyhow::{Context, Result};
use scp_host::{
    background, process,
    watchdog::{PROBE_INTERVAL, Watchdog},
};
use scp_model::{Level, NodeId, ResourceId};
use scp_state::State;
use scp_volume::{Volumes, snapshots::Peer};
use tokio::{
    sync::watch,
    time::{Instant, Interval},
};

use crate::{
    consensus::{freshness, machine::Published},
    startup::services::{self, Service},
};

const SUPERVISE_INTERVAL: Duration = Duration::from_millis(500);
/// Delay between replacing two outdated heads or replicas, so that the first one's guest has resumed before the next is
/// paused.
const REPLACE_EVERY: Duration = Duration::from_secs(5);
const ROTATE_INTERVAL: Duration = Duration::from_secs(5);
const BUDGET_INTERVAL: Duration = Duration::from_secs(2);

/// The service that applies the city's rate limit for background work to this server.
pub struct BackgroundBudget {
    pub published: Published,
    pub applied_mib_s: Option<u32>,
}

impl Service for BackgroundBudget {
    const NAME: &str = "background-budget";

    async fn reconcile(&mut self) -> Result<()> {
        let mib_s = self.published.state().settings.background_mib_s;
        if self.applied_mib_s != Some(mib_s) {
            background::set_rate(u64::from(mib_s) << 20).context("cannot set the rate of background work")?;
            self.applied_mib_s = Some(mib_s);
        }
        Ok(())
    }

    async fn wait(&mut self) {
        tokio::time::sleep(BUDGET_INTERVAL).await;
    }
}

/// Restarts processes that ended, and replaces heads from before an upgrade.
pub struct VolumeProcesses {
    pub volumes: Arc<Volumes>,
    pub published: Published,
    pub fresh: watch::Receiver<Option<Instant>>,
    pub replaced_at: Instant,
}

impl Service for VolumeProcesses {
    const NAME: &str = "volume-processes";
    const FINISHES_ROUND: bool = true;

    async fn wait_until_ready(&mut self) {
        self.wait().await;
    }

    async fn reconcile(&mut self) -> Result<()> {
        let supervised = self.volumes.supervise().await;
        if self.replaced_at.elapsed() >= REPLACE_EVERY && freshness::is_caught_up(&self.fresh) {
            self.replaced_at = Instant::now();
            let state = self.published.state();
            let replaceable = self.volumes.old_heads().into_iter().find(|volume| is_in_sync(&state, *volume));
            if let Some(volume) = replaceable
                && let Err(error) = self.volumes.replace_head(volume).await
            {
                tracing::warn!(%volume, %error, "a head from before the upgrade is not replaced yet");
            }
        }

        supervised.context("replicas of volumes on this server cannot be reached")
    }

    async fn wait(&mut self) {
        tokio::time::sleep(SUPERVISE_INTERVAL).await;
    }
}

/// Replaces replicas' processes from before an upgrade, one in each round. It is a service of its own because it waits
/// for other nodes, which must not delay [`VolumeProcesses`].
pub struct OldReplicas {
    pub volumes: Arc<Volumes>,
    pub published: Published,
    pub fresh: watch::Receiver<Option<Instant>>,
}

impl OldReplicas {
    /// Returns the nodes whose replicas are replaced before this node's, or `None` if the volume has to wait.
    fn earlier_peers(&self, volume: ResourceId) -> Option<Vec<Peer>> {
        // Wait for the last server's upgrade: a gateway of release 0.4 cannot say whether its replica was replaced.
        let state = self.published.state();
        if state.level < Level::FIFTH || !freshness::is_caught_up(&self.fresh) {
            return None;
        }

        let status = state.storage.volumes.get(&volume)?;
        let is_sound = status
            .replicas
            .iter()
            .all(|(node, replica)| status.is_current(*node) && state.is_there(*node, replica));
        let has_key =
            state.key_of_volume(volume).is_none_or(|key| self.volumes.keys().volume_key(key).is_ok());
        let me = self.volumes.node();
        if !is_sound || !has_key || !status.replicas.contains_key(&me) {
            return None;
        }

        let peer = |node: &NodeId| Some((*node, state.nodes.get(node)?.profile.mesh_address.ip()));
        status.replicas.keys().filter(|node| **node < me).map(peer).collect()
    }
}

impl Service for OldReplicas {
    const NAME: &str = "old-replicas";
    const FINISHES_ROUND: bool = true;

    async fn wait_until_ready(&mut self) {
        self.wait().await;
    }

    async fn reconcile(&mut self) -> Result<()> {
        for volume in self.volumes.old_replicas() {
            let Some(earlier) = self.earlier_peers(volume) else { continue };
            match self.volumes.replace_replica(volume, &earlier).await {
                Ok(()) => {
                    tracing::info!(%volume, "a replica's process from before the upgrade is replaced");
                    break;
                }
                Err(error) => tracing::debug!(%volume, %error, "a replica's process is not replaced yet"),
            }
        }

        Ok(())
    }

    async fn wait(&mut self) {
        tokio::time::sleep(REPLACE_EVERY).await;
    }
}

/// Kills hung processes and bounds logs. It is a service of its own because [`VolumeProcesses`] may wait for a hung process.
pub struct ProcessWatchdog {
    volumes: Arc<Volumes>,
    watchdog: Watchdog,
    probes: Interval,
    rotate_at: Instant,
}

impl ProcessWatchdog {
    pub fn new(volumes: Arc<Volumes>) -> Self {
        Self {
            volumes,
            watchdog: Watchdog::default(),
            probes: services::every(PROBE_INTERVAL),
            rotate_at: Instant::now(),
        }
    }
}

impl Service for ProcessWatchdog {
    const NAME: &str = "process-watchdog";

    async fn reconcile(&mut self) -> Result<()> {
        self.volumes.kill_hung(&mut self.watchdog).await;
        if Instant::now() < self.rotate_at {
            return Ok(());
        }

        let run = &self.volumes.paths().run;
        let bound = |dir: &Path| {
            process::bound_logs(dir).with_context(|| format!("cannot rotate a log in {}", dir.display()))
        };
        // Rotate in every directory before an error is returned.
        let others =
            ["databases", "router", "shares", "apps/instances"].map(|name| bound(&run.with_file_name(name)));
        others.into_iter().fold(bound(run), Result::and)?;
        self.rotate_at = Instant::now() + ROTATE_INTERVAL;
        Ok(())
    }

    async fn wait(&mut self) {
        self.probes.tick().await;
    }
}

/// Whether all replicas are in sync, so that the head can be replaced cheaply. Only the running head knows
/// which blocks a stale replica lacks; a new head would have to copy the whole volume.
fn is_in_sync(state: &State, volume: ResourceId) -> bool {
    state
        .storage
        .volumes
        .get(&volume)
        .is_some_and(|status| status.replicas.values().all(|replica| replica.is_in_sync))
}
