//! Actual disk usage, computed from the nodes' gossip.

use std::collections::BTreeMap;

use scp_model::{DiskId, NodeId};
use scp_state::State;

use crate::{LiveNode, disk_step_mib};

/// Disk usage, in percent, at which the trash is purged. It is above the first warning of `status`, and below
/// the point where guests pause.
const PURGE_PERCENT: u64 = 95;
/// Maximum age of a disk usage report, in milliseconds. An older report may not reflect the last purge of the trash.
const MEASURED_WITHIN_MS: u64 = 6_000;

/// The disks from which the trash has to be purged. A disk of `None` is the node's system disk.
pub fn nearly_full(state: &State, live: &BTreeMap<NodeId, LiveNode>) -> Vec<(NodeId, Option<DiskId>)> {
    let is_full = |free: Option<u64>, all| free.is_some_and(|free| percent_full(free, all) >= PURGE_PERCENT);
    let mut full = Vec::new();
    for node in state.nodes_up() {
        let Some(live) = live.get(&node.id).filter(|live| live.heard_ms_ago <= MEASURED_WITHIN_MS) else {
            continue;
        };

        if is_full(live.disk_mib_free, node.profile.capacity.disk_mib) {
            full.push((node.id, None));
        }

        for (id, disk) in state.disks_on(node.id).filter(|(_, disk)| disk.faulty_since.is_none()) {
            if is_full(live.disks_mib_free.get(&LiveNode::short(id)).copied(), disk.seen.size_mib) {
                full.push((node.id, Some(id)));
            }
        }
    }

    full
}

/// Returns the disk usage in percent. Gossip rounds free space down, so this assumes the most free space that
/// the value can stand for.
pub fn percent_full(free_mib: u64, all_mib: u64) -> u64 {
    let rounded_off = disk_step_mib(free_mib) - 1;
    let all = all_mib.max(1);
    100 - ((free_mib + rounded_off).min(all) * 100).div_ceil(all)
}
