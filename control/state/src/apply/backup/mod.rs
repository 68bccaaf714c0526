//! Commands for backups, and for restoring from them.

pub mod begin_again;
mod recovery;
mod recreate;
mod report;
pub(super) mod schedule;
pub(super) mod target;
mod vault;
