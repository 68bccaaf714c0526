//! Has the shares that this node serves enlarged before they are full. [The state](scp_state::share_growth) chooses the size.

use std::{sync::Arc, time::Duration};

use anyhow::Result;
use scp_backend::probe::ShareUsage;
use scp_model::{
    Actor, Command, Kind, ResourceId, ResourceKey, app::status::Job, command::GrowShare, volume::Volume,
};
use scp_state::State;
use tokio::time::{sleep, timeout};

use super::Applications;
use crate::{consensus::proposer::Proposer, startup::services::Service};

const INTERVAL: Duration = Duration::from_secs(5);
/// A share that hangs must not keep the others from growing.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Usage from which a share grows. It is below the usage at which `scpctl status` warns.
const GROW_AT_PERCENT: u64 = 75;
/// A resize may end a task, so a share grows beside one only when the task is about to fail anyway.
const GROW_BESIDE_TASK_AT_PERCENT: u64 = 95;

pub(super) struct ShareGrowth {
    pub apps: Arc<Applications>,
    pub proposer: Proposer,
}

impl ShareGrowth {
    /// Returns the command that enlarges a share, if the share needs that and can grow.
    async fn due(&self, state: &State, volume: ResourceId) -> Option<GrowShare> {
        state.grown_size_mib(volume).ok()?;
        let from_mib = state.spec_of::<Volume>(volume)?.size_mib;

        // The share's verdict reports a probe that fails.
        let usage = timeout(PROBE_TIMEOUT, self.apps.probe_share(volume)).await.ok()?.ok()?;
        let percent = if has_task(state, volume) { GROW_BESIDE_TASK_AT_PERCENT } else { GROW_AT_PERCENT };
        let grow = GrowShare { volume, node: self.proposer.me(), from_mib };
        needs_growth(&usage, from_mib, percent).then_some(grow)
    }
}

fn has_task(state: &State, volume: ResourceId) -> bool {
    let users = state.users_of(ResourceKey { kind: Kind::Volume, id: volume });
    let mut instances =
        users.filter_map(|user| state.app(user.id)).flat_map(|app| app.status.instances.values());
    instances.any(|instance| matches!(instance.job, Job::Task(_)))
}

/// Whether `percent` of the space or inodes are used. A file system that has not followed its volume's last growth gains nothing
/// from another.
fn needs_growth(usage: &ShareUsage, size_mib: u64, percent: u64) -> bool {
    let fills_volume =
        usage.volume_bytes >> 20 == size_mib && usage.total_bytes >= usage.volume_bytes / 4 * 3;
    let is_short = |used: u64, total: u64| total > 0 && used.saturating_mul(100) / total >= percent;
    fills_volume
        && (is_short(usage.used_bytes, usage.total_bytes) || is_short(usage.used_inodes, usage.total_inodes))
}

impl Service for ShareGrowth {
    const NAME: &str = "share-growth";

    async fn reconcile(&mut self) -> Result<()> {
        for (volume, _) in self.apps.shares.served() {
            let state = self.proposer.published.state();
            let Some(grow) = self.due(&state, volume).await else { continue };

            // The status has its own warnings of a missing quorum and of a share that fills up.
            if let Err(error) = self.proposer.command(Actor::Node(grow.node), Command::GrowShare(grow)).await
            {
                tracing::warn!(%volume, %error, "a share could not be enlarged");
            }
        }
        Ok(())
    }

    async fn wait(&mut self) {
        sleep(INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn usage(used_mib: u64, used_inodes: u64) -> ShareUsage {
        ShareUsage {
            used_bytes: used_mib << 20,
            total_bytes: 1000 << 20,
            used_inodes,
            total_inodes: 1000,
            volume_bytes: 1024 << 20,
        }
    }

    #[test]
    fn a_share_grows_at_three_quarters_of_its_space_or_inodes() {
        assert!(!needs_growth(&usage(749, 749), 1024, GROW_AT_PERCENT));
        assert!(needs_growth(&usage(750, 1), 1024, GROW_AT_PERCENT));
        assert!(needs_growth(&usage(1, 750), 1024, GROW_AT_PERCENT));
    }

    #[test]
    fn a_share_does_not_grow_again_before_its_file_system_has() {
        let full = usage(1000, 1000);
        assert!(!needs_growth(&full, 2048, GROW_AT_PERCENT));
        assert!(!needs_growth(&ShareUsage { volume_bytes: 2048 << 20, ..full }, 2048, GROW_AT_PERCENT));
    }
}
