//! A backup target in a partner city: restic repositories inside the vault that the partner hosts.
//!
//! ```text
//! restic ─▶ relay ─▶ PartnerStorage ── parts of 1 MiB, over the treaty's link ──▶ store, on the partner's disk
//! ```
//! # Guarantees
//! - A file is acknowledged when it is synced and its name is its SHA-256. No request changes an intact file.
//! - A delete only hides a file, for the lock period by the partner's clock. Locks and unused keys are removed immediately.
//! - restic deletes an index before the packs that it names, and hidden files expire in the same order. The current and the hidden
//!   files together are therefore a valid repository, and recovery does not need the time of an attack.
//!
//! # Failure paths
//! - The link fails during an upload: restic sends the file again. Abandoned parts expire after an hour.
//! - The quota is used up: reads, deletes, restic's locks and the index of a prune still work. Hidden files count until they expire.

mod client;
pub mod export;
pub mod retention;
pub(crate) mod store;
#[cfg(test)]
mod tests;

pub use client::PartnerStorage;
