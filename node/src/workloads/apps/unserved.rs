//! Tracks the shares and iSCSI exports whose server does not start on this node, so that the scheduler tries another node.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use scp_model::ResourceId;
use tokio::time::Instant;

/// How long serving a volume must fail before it is reported. It is longer than a volume's head needs to
/// start, or a node to obtain the city's secret.
const REPORTED_AFTER: Duration = Duration::from_secs(30);
/// How long a volume stays listed as failing here after it has moved to another node, so that a volume that
/// fails everywhere does not keep moving between nodes.
const REMEMBERED_FOR: Duration = Duration::from_secs(10 * 60);
/// Maximum that one failed attempt adds to a volume's failure time. A longer gap between attempts is due to a
/// stall of the node or a file system check.
const ATTEMPT_MAX: Duration = Duration::from_secs(5);

/// For each volume, how long it has failed, and when it last did.
#[derive(Default)]
pub(super) struct Unserved(BTreeMap<ResourceId, (Duration, Instant)>);

impl Unserved {
    pub(super) fn record_failure(&mut self, volume: ResourceId) {
        let (total, at) = self.0.entry(volume).or_insert((Duration::ZERO, Instant::now()));
        *total += at.elapsed().min(ATTEMPT_MAX);
        *at = Instant::now();
    }

    pub(super) fn record_success(&mut self, volume: ResourceId) {
        self.0.remove(&volume);
    }

    pub(super) fn list(&mut self) -> BTreeSet<ResourceId> {
        self.0.retain(|_, (_, at)| at.elapsed() < REMEMBERED_FOR);
        self.0.iter().filter(|(_, (total, _))| *total >= REPORTED_AFTER).map(|(id, _)| *id).collect()
    }
}
