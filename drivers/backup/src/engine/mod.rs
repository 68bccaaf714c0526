//! Backups on a target: a folder, an SFTP server, a bucket or a REST server that holds stock restic repositories.
//!
//! ```text
//! Tree ─▶ FUSE view ─▶ restic backup ─▶ TARGET/projects/ID ─▶ restic mount ─▶ Reader ─▶ Backup
//!                                       TARGET/city
//!                                       TARGET/recovery       has a public password, and identifies the target
//!                                       TARGET/key-…/         has `projects` and `city` after each replacement of the recovery code
//! ```
//!
//! # Guarantees
//! - Only files that differ from the parent snapshot are read. No plain text and no credential is written to a disk.
//! - A read returns the bytes that the [`Manifest`] lists, or fails. Readers take no lock.
//! - Only [`Target::prepare`] initializes an empty location, so an unmounted share is an error.
//!
//! # Failure paths
//! - A source fails: restic is killed before it sees the error, and saves no snapshot.
//! - A run is interrupted at its end: an unreported snapshot may exist. [`Reader::is_complete`] checks it.
//! - A killed restic leaves its lock. The next command that the lock blocks removes it: immediately on the same server, and after
//!   30 minutes on another, or if another program has its pid. Only the exclusive locks of forget, prune and repair
//!   block backups.

mod access;
mod disk_view;
mod error;
mod folder;
mod maintain;
mod manifest;
mod process;
mod read;
mod repository;
mod save;
mod sftp;
mod target;
mod tree;
mod view;

pub use self::{
    access::{Access, Workspace},
    disk_view::{DiskSource, DiskView},
    error::{Error, Result},
    folder::{FolderInfo, Medium, inspect_folder},
    maintain::{CHECK_PARTS, Damage},
    manifest::{Manifest, Part, SEGMENT_BYTES, VolumeMap},
    read::{Backup, Reader},
    repository::{Listing, Repository, Snapshot},
    save::{SaveOptions, Saved},
    sftp::{fetch_host_keys, fingerprint},
    target::{Probe, RECOVERY_PASSWORD, SealedBlob, Target},
    tree::{ByteStream, Tree, VolumeSource},
};

#[cfg(test)]
mod tests;
