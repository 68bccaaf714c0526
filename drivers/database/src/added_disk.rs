//! A member's data on a disk that was added to its node. The member's `Note` and log stay on the system disk.
//!
//! ```text
//! DISKS/ID/mount/copies/database-DATABASE-EPOCH/disk.img
//! DISKS/ID/left/database-DATABASE-EPOCH       the member was removed while the disk was missing
//! ```
//! The volume driver mounts these disks, and deletes what `left` names. `copies` exists only on the disk, so a member whose disk
//! is missing neither writes to the system disk nor takes its data for lost.

use std::{
    fs, io,
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

use scp_host::file::{make_dir, replace, sync_dir};
use scp_model::{DiskId, Epoch, ResourceId};

use crate::{paths::Paths, place::MemberHome};

fn disks(paths: &Paths) -> PathBuf {
    paths.data.with_file_name("disks")
}

pub(crate) fn copies(disk: &Path) -> PathBuf {
    disk.join("mount").join("copies")
}

fn name(database: ResourceId, epoch: Epoch) -> String {
    format!("database-{database}-{}", epoch.0)
}

impl MemberHome {
    fn copies_on(&self, disk: DiskId) -> PathBuf {
        copies(&disks(&self.paths).join(disk.to_string()))
    }

    /// The directory of the member's disk image.
    pub(crate) fn data_dir(&self) -> PathBuf {
        match self.disk {
            Some(disk) => self.copies_on(disk).join(name(self.database, self.epoch)),
            None => self.dir(),
        }
    }

    /// Fails while the member's disk is missing. Otherwise ensures that [`Self::data_dir`] exists, if it is
    /// on an added disk.
    pub(crate) fn require_disk(&self) -> io::Result<()> {
        let Some(disk) = self.disk else { return Ok(()) };

        // Do not create the parents: they exist when the disk is mounted.
        let created = match fs::DirBuilder::new().mode(0o700).create(self.data_dir()) {
            // Check the directory itself, because the kernel's cache still has its name after the file system
            // has failed.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                fs::metadata(self.data_dir()).map(drop)
            }
            created => created.and_then(|()| sync_dir(&self.copies_on(disk))),
        };

        created.map_err(|error| {
            io::Error::other(format!("its disk cannot be used ({error}): scpctl storage list"))
        })
    }
}

/// Deletes a member's data from the added disks: now, or when a missing disk returns.
pub(crate) fn remove(paths: &Paths, database: ResourceId, epoch: Epoch) -> io::Result<()> {
    remove_named(&disks(paths), &name(database, epoch))
}

/// Deletes a named directory in `copies` from the added disks: now, or when a missing disk returns.
pub(crate) fn remove_named(disks: &Path, name: &str) -> io::Result<()> {
    for disk in fs::read_dir(disks).into_iter().flatten().flatten().map(|entry| entry.path()) {
        let is_gone = match fs::remove_dir_all(copies(&disk).join(name)) {
            Ok(()) => sync_dir(&copies(&disk)).is_ok(),
            Err(error) => error.kind() == io::ErrorKind::NotFound && copies(&disk).is_dir(),
        };
        if !is_gone {
            make_dir(&disk.join("left"))?;
            replace(&disk.join("left").join(name), b"")?;
        }
    }
    Ok(())
}
