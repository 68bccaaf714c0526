//! Executes a [`Revert`] on the node of its volume's head.

use std::{io, time::Duration};

use scp_backend::LiveNode;
use scp_model::{
    Epoch, NodeId, ResourceId,
    volume::{
        VolumeStatus,
        snapshot::{Revert, RevertFault, SnapshotReport},
    },
};
use scp_state::State;
use scp_volume::{
    read::SegmentMap,
    snapshots::{self, Destination},
};

use super::{Snapshots, peers, volume_reports};
use crate::{
    peers::live::LiveNodes,
    workloads::{
        vm_capture::{driver, failed},
        volume_capture::lineage,
    },
};

/// Maximum failed attempts of a revert. The pauses between them add up to more than a head needs to start and
/// send its first reports.
const FAILURES_MAX: u32 = 8;
/// Pause between checks whether there is enough disk space to revert to an image. It is long because each
/// check reads and unpacks the image.
const IMAGE_SPACE_PAUSE: Duration = Duration::from_secs(60);

/// Whether a revert can take its next step. Its preliminary check can always run. Writing waits until all volumes that
/// are reverted together have passed their checks and, if the source is an image, until this node has it.
pub(super) fn is_due(state: &State, revert: Revert, me: NodeId) -> bool {
    !revert.is_checked
        || state.is_committed(revert) && (revert.of.is_some() || state.revert_sources(revert).contains(&me))
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Step {
    pub(super) volume: ResourceId,
    pub(super) head: Epoch,
    /// Whether the revert has passed its preliminary check. If so, this step overwrites the volume; otherwise
    /// it only runs the check.
    pub(super) is_checked: bool,
}

/// Returns the node of the current replica whose disk has the least free space, and that space in bytes.
/// `None` if no disk has been measured.
fn fullest(state: &State, status: &VolumeStatus, live: &LiveNodes) -> Option<(NodeId, u64)> {
    let live = live.all();
    let measured = state.openable(status).filter(|node| status.is_current(*node)).filter_map(|node| {
        let free_mib = match status.replicas.get(&node)?.disk {
            Some(disk) => *live.get(&node)?.disks_mib_free.get(&LiveNode::short(disk))?,
            None => live.get(&node)?.disk_mib_free?,
        };
        Some((node, free_mib << 20))
    });
    measured.min_by_key(|(_, free_bytes)| *free_bytes)
}

impl Snapshots {
    /// Makes one attempt, and reports its success or a lasting failure.
    pub(super) async fn revert(&self, step: Step, failures: u32, live: &LiveNodes) -> io::Result<()> {
        let state = self.proposer.published.state();
        let Step { volume, head, is_checked } = step;
        let Some(status) = state.storage.volumes.get(&volume).filter(|volume| volume.epoch == head) else {
            return Ok(());
        };
        let Some(revert) = status.reverting.filter(|revert| revert.is_checked == is_checked) else {
            return Ok(());
        };

        if revert.of.is_none() && status.revert_fault == Some(RevertFault::NoSpace) {
            tokio::time::sleep(IMAGE_SPACE_PAUSE).await;
        }

        let (node, free_bytes) = fullest(&state, status, live).unwrap_or((self.proposer.me(), u64::MAX));
        let to = Destination { volume, head, is_blank: revert.is_blank, free_bytes };
        let mut outcome = self.execute(&state, to, revert).await;
        if to.is_blank && outcome.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::StorageFull) {
            // Data from an earlier attempt will be overwritten, so count its space as free and retry.
            let written = self.data_bytes(&state, volume, node).await.unwrap_or(0);
            if written > 0 {
                let free_bytes = free_bytes.saturating_add(written);
                outcome = self.execute(&state, Destination { free_bytes, ..to }, revert).await;
            }
        }

        let fault = match outcome.as_ref().err().map(io::Error::kind) {
            None => None,
            Some(io::ErrorKind::StorageFull) => Some(RevertFault::NoSpace),
            Some(_) if failures >= FAILURES_MAX || state.revert_sources(revert).is_empty() => {
                Some(RevertFault::Unreachable)
            }
            Some(_) => return outcome,
        };

        let report = match fault {
            None if is_checked => SnapshotReport::Reverted { head },
            None => SnapshotReport::RevertChecked { head },
            Some(_) if fault == status.revert_fault => return outcome,
            Some(fault) => {
                tracing::warn!(%volume, ?outcome, "a revert has failed");
                SnapshotReport::RevertFailed { head, fault }
            }
        };

        self.report(volume_reports(&[volume], revert.id, &report)).await?;
        outcome
    }

    async fn data_bytes(&self, state: &State, volume: ResourceId, node: NodeId) -> io::Result<u64> {
        let from = peers(state, &[node]).pop().ok_or_else(|| failed("the server has left"))?;
        let frozen = driver(&self.engines)?.freeze(lineage(state, volume), from).await?;
        let segments = frozen.segments(&SegmentMap::default()).await?;
        Ok(segments.iter().map(|segment| segment.length).sum())
    }

    async fn execute(&self, state: &State, to: Destination, revert: Revert) -> io::Result<()> {
        let driver = driver(&self.engines)?;
        let Some(volume) = revert.of else {
            let image = state.compute.images.get(&revert.id).ok_or_else(|| failed("the image is gone"))?;
            return driver.write_image(to, image.content.format, image.content.digest).await;
        };
        if volume != to.volume {
            let source = self.open(volume, revert.id).await.map_err(failed)?;
            return driver.write_snapshot(to, &source).await;
        }

        let status = &state.storage.volumes[&volume];
        let mut sources = state.revert_sources(revert);
        sources.retain(|node| status.is_current(*node));
        sources.sort_by_key(|node| *node == self.proposer.me());

        let from =
            peers(state, &sources).pop().ok_or_else(|| failed("no replica in sync has the snapshot"))?;
        let order = snapshots::Revert {
            volume,
            id: revert.id.0.as_u128(),
            head: to.head,
            revision: status.revision,
            from,
        };

        if revert.is_checked {
            driver.revert(order, &|_| ()).await.map(drop)
        } else {
            driver.check_revert(order).await
        }
    }
}
