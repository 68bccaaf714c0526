//! Executes a [`Revert`] on the node of its volume's head.

use std::io;

use scp_model::{
    Epoch, NodeId, ResourceId,
    volume_snapshot::{Revert, RevertFault, SnapshotReport},
};
use scp_state::State;
use scp_volume::snapshots::{self, Destination};

use super::{Snapshots, for_each, peers};
use crate::vm_capture::{driver, failed};

/// The pauses between as many attempts outlast the start of a head and its first reports.
const FAILURES_MAX: u32 = 8;

/// A revert waits for the checks of its group, and for its image to reach this node.
pub(super) fn is_due(state: &State, revert: Revert, me: NodeId) -> bool {
    !revert.is_checked
        || state.is_committed(revert) && (revert.of.is_some() || state.revert_sources(revert).contains(&me))
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Step {
    pub(super) volume: ResourceId,
    pub(super) head: Epoch,
    /// The step writes. Otherwise it checks.
    pub(super) is_checked: bool,
}

impl Snapshots {
    /// Makes one attempt, and reports its success or a lasting failure.
    pub(super) async fn revert(&self, step: Step, failures: u32) -> io::Result<()> {
        let (state, Step { volume, head, is_checked }) = (self.proposer.published.state(), step);
        let Some(status) = state.storage.volumes.get(&volume).filter(|it| it.epoch == head) else {
            return Ok(());
        };
        let Some(revert) = status.reverting.filter(|it| it.is_checked == is_checked) else { return Ok(()) };
        let outcome =
            self.execute(&state, Destination { volume, head, is_blank: revert.is_blank }, revert).await;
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
        self.report(for_each(&[volume], revert.id, &report)).await?;
        outcome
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
        let (status, mut sources) = (&state.storage.volumes[&volume], state.revert_sources(revert));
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
