//! Keeps a member's disk mounted, and does what needs a stopped engine: the conversion to an encrypted disk, and some growth.
//!
//! ```text
//!   needs a restart ─▶ its turn (one member at a time) ─▶ engine stops ─▶ files are copied ─▶ engine starts, catches up
//! ```
//! A primary with replicas is not converted: the scheduler hands over from it when it is the last. After a failed conversion
//! the member continues on its old disk.

use std::{io, time::Duration};

use scp_host::process;
use scp_model::op::{EnsureMember, Role};
use scp_sandbox::USER;
use tokio::{sync::watch, time::Instant};

use super::RunningMember;
use crate::{
    secrets::Secrets,
    storage::{self, Disk, Mounted, encrypted, health},
    texts,
};

/// Delay before a failed encryption or resize of the disk is retried. It is long, because each attempt stops
/// the engine. A change of the database, such as a restart, ends the delay.
const RETRY_AFTER: Duration = Duration::from_secs(3600);

#[derive(Default)]
pub(super) struct DiskState {
    pub(super) secrets: watch::Sender<Secrets>,
    pub(super) mounted: Mounted,
    /// Why the disk could not be encrypted or grown.
    pub(super) error: Option<String>,
    /// The database's generation at the last failed attempt, and its time.
    failed: Option<(u64, Instant)>,
    is_conversion_due: bool,
    is_growth_due: bool,
    /// A write has failed since the disk was mounted. The kernel reports that only once.
    has_lost_writes: bool,
}

impl DiskState {
    pub(super) fn needs_restart(&self) -> bool {
        self.is_growth_due || self.is_conversion_due
    }

    fn has_failed_recently(&self, order: &EnsureMember) -> bool {
        self.failed
            .is_some_and(|(generation, at)| generation == order.generation && at.elapsed() < RETRY_AFTER)
    }

    fn report(&mut self, order: &EnsureMember, cause: &io::Error) {
        let error = Some(format!("its disk is not encrypted yet: {cause}"));
        if self.error != error {
            tracing::warn!(database = %order.database, error = %cause, "a member's disk is not encrypted yet");
        }
        self.error = error;
    }
}

impl RunningMember {
    /// Syncs the member's disk. After a failure, the next iteration of the member's loop remounts the disk.
    pub(super) async fn sync_disk(&mut self) -> io::Result<()> {
        let synced = health::sync(&self.place.paths.mounted(self.place.database)).await;
        self.disk.has_lost_writes |= synced.is_err();
        synced.map_err(|error| io::Error::other(texts::disk_write_failed_error(&error)))
    }

    /// Kills the engine and unmounts a file system that has failed. To the database that is a power cut.
    pub(super) async fn release_failed_disk(&mut self) -> io::Result<()> {
        let at = self.place.paths.mounted(self.place.database);
        if !self.disk.has_lost_writes && health::check(&at).is_ok() {
            return Ok(());
        }

        tracing::warn!(database = %self.place.database, "a member's file system has failed, and is mounted again");
        self.disk.has_lost_writes = true;
        self.place.admit("write", false)?;
        self.place.admit("follow", false)?;
        self.keeper = None;
        self.standby = None;
        self.watchdog = None;
        self.outage = None;

        self.place.sandboxes.remove(&self.place.sandbox()).await?;
        self.sequence.finish_writing().await;
        health::detach(&at).await?;
        self.disk.has_lost_writes = false;
        Ok(())
    }

    pub(super) async fn prepare_disk(&mut self, order: &EnsureMember) -> io::Result<()> {
        let secrets = Secrets::of(&self.place.keys, order).map_err(io::Error::other)?;
        self.disk.secrets.send_replace(secrets.clone());

        let image = self.place.image();
        let at = self.place.paths.mounted(order.database);
        let size_mib = order.resources.disk_mib;
        let owner = self.note().first_id + USER;
        let disk = Disk { image: &image, size_mib, at: &at, owner, key: secrets.disk.as_ref() };
        self.disk.mounted = storage::ensure(&disk).await?;
        self.disk.is_conversion_due = self.is_conversion_due(order, &disk);
        self.disk.is_growth_due = self.disk.mounted.needs_remount && !self.disk.has_failed_recently(order);

        let converts = self.disk.is_conversion_due && order.may_restart;
        let is_stopped = process::find(&self.place.running().join("engine.pid")).is_none();
        let has_work = converts || self.disk.is_growth_due;
        if !is_stopped || !has_work {
            return Ok(());
        }

        // Stop everything that writes to the disk before it is copied. If the copy missed a write of the
        // member's sequence number, its data would count as stale.
        self.keeper = None;
        self.standby = None;
        self.sequence.finish_writing().await;
        self.place.sandboxes.remove(&self.place.sandbox()).await?;
        self.disk.error = None;

        if !converts {
            storage::release(&at).await?;
        } else if let Err(error) = encrypted::convert(&disk).await {
            self.disk.failed = Some((order.generation, Instant::now()));
            self.disk.report(order, &error);
        } else {
            tracing::info!(database = %order.database, "a member's disk is encrypted");
        }

        self.disk.is_conversion_due = false;
        self.disk.is_growth_due = false;
        self.disk.mounted = storage::ensure(&disk).await?;

        if self.disk.mounted.needs_remount {
            self.disk.failed = Some((order.generation, Instant::now()));
            self.disk.error = Some("its disk has not grown, because another process has it mounted".into());
        }

        Ok(())
    }

    fn is_conversion_due(&mut self, order: &EnsureMember, disk: &Disk<'_>) -> bool {
        let may_pause = match order.role {
            Role::Replica { .. } => true,
            Role::Primary { .. } => order.peers.is_empty(),
            Role::Halted | Role::Dormant => false,
        };

        if disk.key.is_none()
            || self.disk.mounted.is_encrypted
            || !may_pause
            || self.disk.has_failed_recently(order)
        {
            return false;
        }

        if let Err(error) = encrypted::has_room_to_convert(disk.image, disk.at) {
            self.disk.report(order, &error);
            return false;
        }
        true
    }
}
