//! Backups of databases: a full backup once a day, and the engine's log once a minute, on other servers.
//!
//! ```text
//!  primary ─▶ engine's own tools ─▶ zstd ─▶ sealed ─▶ store of one server ─▶ store of another
//!  a new database ◀─ engine's own recovery, up to a moment ◀─ opened ◀─ any store that has it
//! ```
//!
//! # Guarantees
//! - A stored file is complete, and servers cannot read what they store.
//! - A restore gives the state of the requested moment or is refused; it never gives an older one.
//! - Logs are archived whatever else goes on. Where a part of the log is missing, a new full backup is made.
//! - Holders are synced by union. Files are removed by age alone, and never the newest full backup or those of a kept moment.
//! - Once a week a random moment is restored and checked.
//! - What a former primary had alone is beside the backups, and is restored on request.

mod archive;
pub(crate) mod aside;
pub(crate) mod backup_store;
mod catalog;
mod catch_up;
mod chain;
mod folders;
mod keep;
mod listing;
mod maintain;
mod rehearsal;
mod remote;
mod restore;
pub mod sealed;
pub(crate) mod source;
mod standby;
mod test_restore;
mod transfer;
mod verify;

pub(crate) use archive::request_archive;
pub(crate) use catch_up::catch_up;
pub use chain::{Chain, ChainFile, ChainRange, OutOfRange};
pub use folders::BackupFolders;
pub(crate) use folders::evacuate;
pub(crate) use keep::{BackupSpec, Keeper, now};
pub use listing::ArchiveListing;
pub(crate) use rehearsal::Rehearsal;
pub(crate) use remote::{BackupNodes, BackupStores};
pub(crate) use restore::{Unrestorable, restore, restore_obstacle};
pub(crate) use standby::Standby;
pub(crate) use test_restore::remove_remains;
pub use transfer::FetchedBackup;
pub(crate) use transfer::has_backup;
