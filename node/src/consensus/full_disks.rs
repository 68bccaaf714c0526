//! On the leader: purges the oldest entry of the trash from each disk that is nearly full. Free space is gossiped, so it is not
//! part of the scheduler's round.

use std::time::Duration;

use scp_api::full_disks::nearly_full;
use scp_raft::Role;

use super::leader::propose;
use crate::{live::LiveNodes, proposer::Proposer};

/// Long enough for a purge to show in the gossiped free space, which is measured and received every two seconds.
const INTERVAL: Duration = Duration::from_secs(10);

pub async fn relieve(proposer: Proposer, live: LiveNodes) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let state = proposer.published.state();
        let is_leader = proposer.raft.status().borrow().role == Role::Leader;
        if !is_leader || state.trash().next().is_none() {
            continue;
        }
        let full = nearly_full(&state, &live.all());
        for command in scp_scheduler::purges_for_full_disks(&state, &full, proposer.clock.now()) {
            propose(&proposer, command).await;
        }
    }
}
