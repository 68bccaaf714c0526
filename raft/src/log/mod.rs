//! The segmented Raft log: votes, entries, truncations and purges in one sequence, each durable before openraft
//! is notified.
//!
//! ```text
//! openraft ──append, vote──▶ Log ──jobs (bounded)──▶ writer: drain ─▶ one group ─▶ write, sync ─▶ answers
//!                             │ memory: all entries that are not purged
//! openraft ◀──reads───────────┘
//! ```
//!
//! # Guarantees
//! - A request is acknowledged (flushed callback, returned future) after its records and all earlier ones are
//!   synced: after a power loss the log holds a prefix of the requests that includes all acknowledged ones.
//! - Reads return only data that was written: every group carries a checksum over the segment's random salt.
//! - Torn tails are truncated, and corrupt synced data is an error: see [`recover`](self::recover) for the rule.
//!
//! # Decisions
//! - *The vote is a record*, not a separate file: it is ordered with the other writes, costs one
//!   sync instead of three, and needs no new space, so that elections continue when the disk is full.
//! - *Truncation and purge are records* too. Within a segment only a seal or a torn tail is ever
//!   overwritten; segments are freed as a whole.
//! - *Entries stay in memory* until they are purged. The log's size triggers snapshots, so memory use is
//!   bounded, and neither replication nor apply ever waits for the disk.
//! - *There is always a spare segment.* If the disk is too full to create one, the node becomes
//!   read-only, with the rest of the current segment as reserve (see `keeper`).
//! - *Some old segments are recycled*; see [`spares`].
//!
//! # Assumptions
//! - The device writes 512-byte sectors atomically, and retains synced data.

#[cfg(test)]
mod crash_test;
#[cfg(test)]
mod damage_test;
mod format;
pub(crate) mod fuzz;
#[cfg(test)]
mod golden_test;
pub(crate) mod record;
pub(crate) mod recover;
mod spares;
mod store;
pub(crate) mod writer;
mod writer_loop;

use crate::disk::DiskError;

pub(crate) use store::{Log, entry_bytes};

/// Why the log cannot be opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LogError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Synced data was altered. Nothing is truncated: replace the disk and let the node join again.
    #[error("log file {file} is damaged at byte {offset}: {why}")]
    Corrupt { file: String, offset: u64, why: String },
    /// The file was written by a newer release.
    #[error("log file {file} has format {found}, this release reads up to {supported}")]
    Version { file: String, found: u16, supported: u16 },
}
