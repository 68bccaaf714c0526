//! Archives a primary's closed logs once a minute, and reports up to when the database can be restored.

use std::{fs, io, path::Path, sync::Arc, time::Duration};

use scp_model::{
    ResourceId, Timestamp,
    database::{Backup, LOG_NOT_ARCHIVED},
};
use tokio::time::{sleep, timeout};

use super::{
    BackupStores,
    catalog::{CHECKPOINT, name, time_of},
    keep::{Archived, INTERVAL, Keeping, RETRY_AFTER, now},
    remote::{Kept, union},
    source::ClosedLogs,
};
use crate::{
    engine::{Engine, Log, Site},
    paths::running,
};

pub(super) const BACKLOG_POLL: Duration = Duration::from_secs(2);
/// Name of the file that requests archiving. A file is used because requests arrive in another process, the
/// gateway.
const REQUEST: &str = "archive";

/// Makes a primary on this node archive its log within [`BACKLOG_POLL`]. Fails if the node has no member.
pub(crate) fn request_archive(run: &Path, database: ResourceId) -> io::Result<()> {
    scp_host::file::write_private(running(run, database).join(REQUEST), "")
}

async fn until_requested(site: &Site) {
    loop {
        sleep(BACKLOG_POLL).await;
        if fs::remove_file(running(&site.run, site.database).join(REQUEST)).is_ok() {
            return;
        }
    }
}

/// Waits until a member has so much unarchived log that waiting for the next minute risks a gap in the
/// archive.
pub(super) async fn until_backlog(engine: &dyn Engine) {
    loop {
        sleep(BACKLOG_POLL).await;
        if engine.has_backlog().await.unwrap_or(false) {
            return;
        }
    }
}

/// Stores a log file on the servers that hold the backups, and returns its name there.
pub(super) async fn store_log(
    backup_stores: &BackupStores,
    site: &Site,
    holders: &[Kept],
    log: &Log,
) -> io::Result<String> {
    let name = format!("{}-{}", name("log", now(), log.to), log.name);
    let put = |place| backup_stores.put_log(place, site.database, site.backup_keys(), &name, &log.path);
    match Keeping::put_everywhere(holders, put).await {
        Err(_) if !log.path.exists() => Err(io::Error::other(
            "the log grows faster than it is archived, and the engine has removed a part of it",
        )),
        stored => stored.map(|()| name),
    }
}

/// Rounds the backups' size up, in steps of 64 MiB or about an eighth of the size. The steps are coarse
/// because each change of the result costs a Raft entry, and the slack leaves space for the next files.
fn rounded_mib(bytes: u64) -> u64 {
    let mib = bytes.div_ceil(1 << 20);
    mib.next_multiple_of((mib.next_power_of_two() / 8).max(64))
}

impl Keeping {
    pub(super) async fn run_archive(&self) {
        let mut start = None;
        loop {
            let error = self.archive(&mut start).await.err();
            let has_failed = error.is_some();
            let pause = if has_failed { RETRY_AFTER } else { INTERVAL };

            let error = error.map(|error| {
                tracing::warn!(database = %self.site.database, %error, "logs were not archived");
                format!("{LOG_NOT_ARCHIVED}: {error}")
            });
            self.report.send_modify(|report| report.archive_error = error);

            tokio::select! {
                _ = timeout(pause, self.archive_now.notified()) => {}
                () = until_backlog(&*self.engine), if !has_failed => {}
                () = until_requested(&self.site), if !has_failed => {}
            }
        }
    }

    /// Archives the closed WAL or binlog files, and stores a checkpoint: a record that everything committed before its time is
    /// archived. Returns that time. `start` is the log position at the first call; no full backup by this task starts earlier.
    pub(super) async fn archive(&self, start: &mut Option<u64>) -> io::Result<Timestamp> {
        let id = self.site.database;
        let started_at = now();
        let ClosedLogs { logs, end } = self.engine.close_logs().await?;
        let _uploading = self.uploads.lock().await;

        let holders = self.holders().await?;
        let mut catalog = union(&holders).within(self.site.period);
        let start = *start.get_or_insert(end);
        for log in catalog.unarchived(&logs, start) {
            let stored_name = store_log(&self.backup_stores, &self.site, &holders, log).await?;
            catalog.names.insert(stored_name);
        }

        let checkpoint = name("done", started_at, end) + CHECKPOINT;
        Self::put_everywhere(&holders, |place| self.put_name(place, &checkpoint)).await?;
        catalog.names.insert(checkpoint);
        self.engine.retain_logs_after(end).await?;

        // Also report the servers that are barred from holding the backups, until their copies are removed.
        let barred = self.backup_stores.barred(id).await?;
        let full = catalog.newest_full();
        let backup = Backup {
            full_at: full.map(time_of).unwrap_or_default(),
            until: full.map(|full| catalog.complete_until(full)).unwrap_or_default(),
            checked_at: catalog.checked_at(),
            aside: catalog.aside(),
            size_mib: rounded_mib(self.backup_stores.size_bytes(id, &holders).await),
            holders: holders.iter().chain(&barred).map(|kept| kept.place.node).collect(),
        };

        self.report.send_modify(|report| report.backup = backup);
        self.archived.send_replace(Some(Arc::new(Archived { catalog, end })));
        Ok(started_at)
    }
}
