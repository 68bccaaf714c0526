//! Keeps snapshots, backups and conversions from copying unverified blocks that another replica could still correct.
//!
//! Only a head can consult the witnesses, so the replica reports that it is *unsettled*, and the city grants it a head. Blocks
//! that this head leaves unverified have no reachable witness. They are copied as a guest would read them, because otherwise
//! a volume could not be backed up while it is on one disk. If no head arrives, the replica serves its readers anyway;
//! it takes no snapshot, and from format level 4 on, `scpd` takes no backup from it while a witness is reachable.

use std::{cell::Cell, io, time::Duration};

use tokio::time::{Instant, sleep};

use super::Daemon;
use crate::nbd::Kind;

/// After this long without a request about unverified blocks, the head is assumed to have resolved all that
/// it can. A head that is retrying after a failure pauses for less.
const QUIET_AFTER: Duration = Duration::from_secs(10);
/// If no head has opened the replica within this time, assume that none will. A policy can prevent the grant of a head.
const HEAD_WITHIN: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Default)]
pub(super) struct Activity {
    /// When a head opened the replica, or last worked on its unverified blocks.
    last_at: Cell<Option<Instant>>,
    /// When recovery was first seen to have ended.
    recovered_at: Cell<Option<Instant>>,
    /// Whether all unverified blocks have been resolved. Only another crash can create new ones.
    is_complete: Cell<bool>,
}

impl Activity {
    pub(super) fn is_head_overdue(&self, now: Instant) -> bool {
        self.last_at.get().is_none() && self.recovered_at.get().is_some_and(|at| now >= at + HEAD_WITHIN)
    }

    /// Records a head's completed request.
    pub(super) fn record(&self, kind: Kind) {
        let opens = kind == Kind::Flush && self.last_at.get().is_none();
        if opens
            || matches!(kind, Kind::UnverifiedRegions | Kind::Entries | Kind::Replace | Kind::RecordWitnesses)
        {
            self.last_at.set(Some(Instant::now()));
        }
    }
}

impl Daemon {
    /// Whether the unverified blocks have been resolved as far as possible. Returns `None` while crash recovery is still running.
    pub(super) async fn is_settled(&self) -> io::Result<Option<bool>> {
        let Activity { last_at, recovered_at, is_complete } = &self.settlement;
        if self.store().recover(0).await? > 0 {
            return Ok(None);
        }

        recovered_at.set(recovered_at.get().or_else(|| Some(Instant::now())));
        if is_complete.get() || last_at.get().is_some_and(|at| at.elapsed() >= QUIET_AFTER) {
            return Ok(Some(true));
        }

        is_complete.set(self.store().unverified_regions(0, 1).await?.is_empty());
        Ok(Some(is_complete.get()))
    }

    pub(super) async fn ensure_settled(&self, within: Duration) -> io::Result<()> {
        let started = Instant::now();
        while self.is_settled().await? != Some(true) {
            if started.elapsed() >= within {
                return Err(io::Error::other(
                    "the volume has not been verified since a crash; try again in a minute",
                ));
            }
            sleep(POLL_INTERVAL).await;
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_stops_waiting_only_if_no_head_arrives() {
        let (activity, now) = (Activity::default(), Instant::now());
        activity.recovered_at.set(Some(now));
        assert!(!activity.is_head_overdue(now) && activity.is_head_overdue(now + HEAD_WITHIN));
        activity.record(Kind::Flush);
        assert!(!activity.is_head_overdue(now + HEAD_WITHIN));
    }
}
