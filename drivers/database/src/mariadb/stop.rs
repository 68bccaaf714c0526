//! Shuts MariaDB down cleanly, however long that takes, unless commits wait for a replica that does not answer.

use std::{io, sync::atomic::Ordering, time::Duration};

use tokio::time::sleep;

use super::{MariaDb, client::column};

/// Number of attempts to make the engine read-only. Each waits three seconds for the statements that write.
const READ_ONLY_ATTEMPTS: u32 = 20;
/// Number of dirty pages at which flushing before a shutdown stops. That is 16 MiB, which the shutdown itself writes quickly.
const DIRTY_PAGES_MAX: u64 = 1_024;
/// A shutdown without a disk request for this long has stalled. The kill that follows loses no acknowledged commit.
const SHUTDOWN_STALLED_AFTER: Duration = Duration::from_secs(30);
const FLUSH_POLL: Duration = Duration::from_secs(2);

impl MariaDb {
    pub(super) async fn stop_engine(&self) -> io::Result<()> {
        *self.copies() = None;
        *self.advisor() = None;
        if !self.site.is_running() {
            return Ok(());
        }

        // Stop writes, unless the shutdown has already begun in an earlier call that a role change
        // interrupted. The engine then answers no queries.
        if !self.is_shutting_down.load(Ordering::Relaxed) && self.end_writes().await.is_ok() {
            self.is_shutting_down.store(true, Ordering::Relaxed);
            let is_accepted = self.run(&["SHUTDOWN WAIT FOR ALL SLAVES"]).await.is_ok();
            self.is_shutting_down.store(is_accepted, Ordering::Relaxed);
        }

        if self.is_shutting_down.load(Ordering::Relaxed) && self.has_shut_down().await {
            return Ok(());
        }

        self.site.end(&[]).await
    }

    /// Waits for the shutdown while it uses the disk. MariaDB waits without a limit for a replica that is gone,
    /// and on a busy server its idle threads wait for a processor, which looks like work.
    async fn has_shut_down(&self) -> bool {
        let vitals = self.site.vitals();
        tokio::select! {
            has_ended = self.site.has_ended() => has_ended,
            () = vitals.until_disk_is_idle(SHUTDOWN_STALLED_AFTER) => {
                tracing::warn!(database = %self.site.database, "an engine's shutdown has stalled, and it is killed");
                false
            }
        }
    }

    /// Stops writes before a shutdown. Fails if commits keep waiting for a replica, because a shutdown would
    /// complete them, whereas after a kill they are rolled back.
    async fn end_writes(&self) -> io::Result<()> {
        for _ in 0..READ_ONLY_ATTEMPTS {
            let before = self.applied().await?;
            let Err(error) = self.run(&["SET GLOBAL read_only = 1"]).await else { return Ok(()) };
            if !self.is_any_commit_waiting().await? {
                self.end_sessions(r"User NOT IN ('scp', 'system user') AND User NOT LIKE 'scp\_%'").await?;
                continue;
            }

            sleep(self.slack()).await;
            if self.applied().await? == before {
                return self
                    .run(&["SET STATEMENT lock_wait_timeout = 0 FOR SET GLOBAL read_only = 1"])
                    .await
                    .or(Err(error));
            }
        }
        Err(io::Error::other("statements that write do not end"))
    }

    /// Flushes InnoDB's dirty pages for as long as their number keeps falling.
    pub(super) async fn flush_pages(&self) -> io::Result<()> {
        let mut before = u64::MAX;
        loop {
            let status = self.here.one("SHOW GLOBAL STATUS LIKE 'Innodb_buffer_pool_pages_dirty'").await?;
            let dirty: u64 = column(&status, "Value").parse().map_err(io::Error::other)?;
            if dirty <= DIRTY_PAGES_MAX || dirty >= before {
                return Ok(());
            }
            // The setting stays in effect until the restart.
            self.run(&["SET GLOBAL innodb_max_dirty_pages_pct_lwm = 0.001"]).await?;
            before = dirty;
            sleep(FLUSH_POLL).await;
        }
    }
}
