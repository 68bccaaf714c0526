//! Backups of databases: everything once a day, and the log of what is written once a minute, on other servers.
//!
//! ```text
//!  primary ─▶ engine's own tools ─▶ zstd ─▶ sealed ─▶ vault of one server ─▶ vault of another
//!  a new database ◀─ engine's own recovery, up to a moment ◀─ opened ◀─ any vault that has it
//! ```
//!
//! # Guarantees
//! - What is kept is whole, or is not there.
//! - Servers keep what they cannot read.
//! - Each is restored on trial once a week.
//! - Where a part of the log is missing, everything is backed up anew.
//! - What a former primary had alone is beside them, and is restored on request.

pub(crate) mod aside;
mod keep;
mod remote;
mod restore;
pub mod sealed;
mod trial;
pub(crate) mod vault;

pub(crate) use keep::{Keeper, Wanted};
pub(crate) use remote::{BackupNodes, Vaults};
pub(crate) use restore::restore;
