//! The engine interface that backups and restores use.

use std::{io, process::Stdio};

use async_trait::async_trait;
use scp_model::Timestamp;

use crate::engine::{Log, Site};

/// Size of unarchived log that counts as a backlog: a sixteenth of the member's disk, and at least 48 MiB.
/// The engine retains up to a quarter of the disk.
pub(crate) fn backlog_bytes(site: &Site) -> u64 {
    (site.resources.disk_mib / 16).max(48) << 20
}

/// How much of a member's disk is in use. Neither a full backup nor its restored data is larger.
pub(super) fn used_bytes(site: &Site) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(&site.data)?;
    Ok((disk.f_blocks - disk.f_bavail) * disk.f_frsize)
}

#[async_trait]
pub(crate) trait BackupSource: Send + Sync {
    /// Writes a full backup while the engine keeps running.
    async fn full(&self, to: Stdio) -> io::Result<()>;
    /// Closes the current WAL or binlog file unless it is empty, and returns the closed files. A PostgreSQL
    /// replica cannot close its current file, and returns only the earlier ones.
    async fn close_logs(&self) -> io::Result<ClosedLogs>;
    /// Retains the log after position `number` for the archive, using up to a quarter of the disk.
    async fn retain_logs_after(&self, number: u64) -> io::Result<()>;
    /// Whether more than [`backlog_bytes`] are retained for the archive.
    async fn has_backlog(&self) -> io::Result<bool>;
    /// Stores a number, at most `i32::MAX`, by which a test restore tells which moment it has reached.
    async fn write_marker(&self, value: u32) -> io::Result<()>;
    /// Replaces the data with a full backup.
    async fn unpack(&self, from: Stdio) -> io::Result<()>;
    /// Starts on the unpacked data, applies the logs in `/data/restore`, and stops. There is no time limit.
    async fn recover(&self, how: &Recovery) -> io::Result<()>;
    /// Checks all data with the engine's own tools, and returns the value that [`Self::write_marker`] stored.
    /// The engine is not running before or afterwards.
    async fn check(&self) -> io::Result<Option<u32>>;
}

pub(crate) struct ClosedLogs {
    /// The logs that are still on the member's disk, oldest first.
    pub(crate) logs: Vec<Log>,
    /// A log position that covers everything committed before the logs were closed.
    pub(crate) end: u64,
}

#[derive(Debug, Clone)]
pub(crate) struct Recovery {
    /// Recovery target time; `None` recovers everything.
    pub(crate) to: Option<Timestamp>,
    /// A log position that is known to include everything requested. If replay ends before it, or it is
    /// `None`, the engine must find a transaction later than `to`, or fail with [`ended_early`].
    pub(crate) complete_at: Option<u64>,
    /// Logs with a former primary's diverged transactions, if those are to be restored.
    pub(crate) aside: Vec<String>,
    /// The new password of the platform's own user.
    pub(crate) password: String,
}

#[derive(Debug)]
struct EndedEarly;

impl std::fmt::Display for EndedEarly {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the archived log ends before the requested moment")
    }
}

impl std::error::Error for EndedEarly {}

pub(crate) fn ended_early() -> io::Error {
    io::Error::other(EndedEarly)
}

pub(super) fn has_ended_early(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<EndedEarly>())
}
