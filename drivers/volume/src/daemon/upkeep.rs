//! What a replica's process does in the background.

use std::{fs, io, os::unix::fs::MetadataExt, rc::Rc, time::Duration};

use rustix::fs::{FlockOperation, flock};
use scp_host::background;
use scp_model::{fact::ReplicaFile, volume::ReplicaStorage};
use scp_replica_file::Scrub;
use tokio::time::{Instant, sleep, timeout};

use super::{Daemon, image::Image};
use crate::{
    native::{Status, format_of, now_s},
    snapshots::{SnapshotTag, held},
};

const TICK: Duration = Duration::from_secs(1);
/// Tick interval of an idle replica, which only checks that its file still exists.
const IDLE_TICK: Duration = Duration::from_secs(3);
/// Interval from the end of one scrub to the start of the next.
const SCRUB_INTERVAL_S: u64 = 7 * 24 * 3600;
/// Fraction of the server's background budget that the weekly scrub may use, since no one waits for it: by
/// default 9 TiB a week.
const WEEKLY_SHARE: f64 = 0.25;
/// How often a scrub stores its position, or a waiting scrub tries to start.
const SCRUB_STEP: Duration = Duration::from_secs(60);
/// Maximum number of damaged blocks whose offsets the status file lists.
const LISTED_MAX: usize = 16;

/// Returns when the daemon must end.
pub(super) async fn run(daemon: &Rc<Daemon>) -> io::Result<()> {
    let recovering = daemon.clone();
    // Recover the dirty regions in the background. Errors are ignored, because each tick retries the recovery.
    tokio::task::spawn_local(async move { while let Ok(1..) = recovering.store().recover(1).await {} });

    let mut changed_at = None;
    let mut logged = String::new();
    loop {
        if !daemon.store().is_idle() || timeout(IDLE_TICK, daemon.used.notified()).await.is_ok() {
            sleep(TICK).await;
        }

        let bytes_min = daemon.store().header().file_bytes();
        let file = daemon.file.metadata()?;
        if file.nlink() == 0 || file.len() < bytes_min {
            return Err(io::Error::other("the replica's file was deleted or truncated"));
        }

        // Verify the header only if the file has changed, so that an idle disk is not woken.
        let time = Some((file.ctime(), file.ctime_nsec()));
        if changed_at != time {
            changed_at = time;
            daemon.store().verify_header().await?;
        }
        if let Some(image) = &daemon.image {
            image.refresh(daemon.store()).await;
        }

        if let Err(error) = daemon.store().tick().await.and(daemon.publish().await)
            && error.to_string() != logged
        {
            logged = error.to_string();
            tracing::warn!(%error, "the replica's checksums or status cannot be stored; this is tried again");
        }

        daemon.store().ensure_usable()?;
        if let Some(why) = daemon.failure.take() {
            return Err(io::Error::other(why));
        }
    }
}

impl Daemon {
    /// Writes the status file, if it has changed.
    pub(super) async fn publish(&self) -> io::Result<()> {
        // The count is published even if the list cannot be read.
        let damaged_offsets = self.store().damage(0, LISTED_MAX).await.unwrap_or_default();
        let is_unsettled = matches!(self.is_settled().await, Ok(Some(false)));
        let store = self.store();
        let header = self.store().header();
        let image = self.image.as_ref();
        let storage = ReplicaStorage {
            format: Some(format_of(&header)),
            damaged_blocks: store.damaged_blocks() + image.map_or(0, Image::damaged_blocks),
            repaired_blocks: store.repaired_blocks() + image.map_or(0, |image| image.repaired_blocks.get()),
            checked: header.scrub.completed,
            is_standalone: header.image_bytes == 0,
            converted_percent: 0,
            is_unsettled,
        };

        let file = ReplicaFile { storage, check: header.scrub.requested, is_converting: false };
        let snapshots = self.replica.snapshots();
        let complete = snapshots.iter().filter(|snapshot| snapshot.is_complete);
        let tags = complete
            .map(|snapshot| SnapshotTag { id: snapshot.spec.id, index: snapshot.spec.index })
            .collect();
        let image_need = image.and_then(Image::need);
        let status = Status { file, damaged_offsets, snapshots: Some(held(snapshots)), tags, image_need };
        if self.published.borrow().as_ref() == Some(&status) {
            return Ok(());
        }

        crate::stamp::write_volatile(&self.config.status, &status)?;
        self.published.replace(Some(status));
        Ok(())
    }
}

/// Verifies all blocks once a week, and when a check is requested.
pub(super) async fn scrub(daemon: Rc<Daemon>) {
    loop {
        let scrub = daemon.store().header().scrub;
        let result = if scrub.requested > scrub.completed {
            run_scrub_pass(&daemon, scrub, None).await
        } else if let Some(_turn) = weekly_turn(&daemon, scrub) {
            run_scrub_pass(&daemon, scrub, Some(WEEKLY_SHARE)).await
        } else {
            let _ = timeout(SCRUB_STEP, daemon.check_requested.notified()).await;
            Ok(())
        };

        if let Err(error) = result {
            tracing::warn!(%error, "the scrub has failed; it is tried again");
            sleep(SCRUB_STEP).await;
        }
    }
}

/// Returns the node's scrub lock, if a scrub is due and no other replica holds the lock.
fn weekly_turn(daemon: &Daemon, scrub: Scrub) -> Option<fs::File> {
    let is_due = scrub.offset > 0 || now_s().abs_diff(scrub.ended_at) >= SCRUB_INTERVAL_S;
    if !is_due {
        return None;
    }

    let lock = scp_host::file::create_private(&daemon.config.scrub_lock).ok()?;
    flock(&lock, FlockOperation::NonBlockingLockExclusive).ok().map(|()| lock)
}

/// Continues a scrub pass to its end, or until a newer check request restarts it.
async fn run_scrub_pass(daemon: &Daemon, began: Scrub, share: Option<f64>) -> io::Result<()> {
    let store = daemon.store();
    let mut offset = began.offset;
    let mut stored_at = Instant::now();

    let save = async |progress: Scrub| {
        let update = |scrub: &mut Scrub| {
            // If a newer request has restarted the scrub, its position must stay.
            if scrub.requested == began.requested {
                *scrub = progress;
            }
        };
        store.update_scrub(update).await
    };

    // Evict the replica's stamp (its metadata file) from the page cache, so that `scpd` rereads it from the
    // disk and repairs any damage.
    let file = daemon.config.file.clone();
    tokio::task::spawn_blocking(move || file.parent().map(crate::stamp::drop_cached)).await?;

    while offset < store.header().size_bytes {
        if store.header().scrub.requested != began.requested {
            return Ok(());
        }

        let started = Instant::now();
        let (next, bytes) = store.scrub(offset).await?;
        offset = next;
        background::spend(bytes).await;

        if let Some(rate) = background::bytes_per_s()
            && let Some(share) = share
        {
            tokio::time::sleep_until(started + Duration::from_secs_f64(bytes as f64 / (share * rate as f64)))
                .await;
        }
        if stored_at.elapsed() >= SCRUB_STEP {
            stored_at = Instant::now();
            save(Scrub { offset, ..began }).await?;
        }
    }

    // The weekly pass skips the image, which `scpd` scrubs once for all its clones.
    if share.is_none()
        && let Some(image) = daemon.image.as_ref()
    {
        image.check(store, &daemon.config.status).await?;
    }

    let mut step = 0;
    while let Some(bytes) = daemon.replica.scrub_snapshots(step).await? {
        background::spend(bytes).await;
        step += 1;
    }
    save(Scrub { offset: 0, ended_at: now_s(), completed: began.requested, ..began }).await?;
    daemon.publish().await
}
