//! On the leader: purges the oldest entry of the trash from each disk that is nearly full. Free space is gossiped, so it is not
//! part of the scheduler's round.

use std::time::Duration;

use scp_backend::full_disks::nearly_full;
use scp_raft::Role;

use super::leader::propose;
use crate::{consensus::proposer::Proposer, peers::live::LiveNodes, startup::services::Service};

/// Interval between checks for full disks. It is long enough for a purge to show in the gossiped free space,
/// which is measured and received every two seconds.
const INTERVAL: Duration = Duration::from_secs(10);

pub struct TrashRelief {
    pub proposer: Proposer,
    pub live: LiveNodes,
}

impl Service for TrashRelief {
    const NAME: &str = "trash-relief";

    async fn reconcile(&mut self) -> anyhow::Result<()> {
        let state = self.proposer.published.state();
        let is_leader = self.proposer.raft.status().borrow().role == Role::Leader;
        if is_leader && state.trash().next().is_some() {
            let full = nearly_full(&state, &self.live.all());
            for command in scp_scheduler::purges_for_full_disks(&state, &full, self.proposer.clock.now()) {
                propose(&self.proposer, command).await;
            }
        }

        Ok(())
    }

    async fn wait(&mut self) {
        tokio::time::sleep(INTERVAL).await;
    }
}
