//! Replaces a replica's file with its converted one, so that a crash at any step leaves one of them with a valid stamp.
//!
//! ```text
//!  write stamp.next ─▶ rename disk.raw.new to disk.raw ─▶ link it, stamp it, delete the qcow2 file ─▶ delete stamp.next
//! ```

use std::{fs, io, os::unix::fs::MetadataExt};

use scp_host::file::{found, ignore_missing};
use scp_vm::disk::sync_dir;

use super::{ReplicaFiles, read_stamp, write_stamp};
use crate::{
    copy::DISK,
    disks::place,
    native::{FILE, UNFINISHED, header_of},
    snapshots,
};

const NEXT: &str = "stamp.next";

impl ReplicaFiles {
    /// Prepares the switch to the converted file. That file must be durable and have all writes of the old
    /// one, and the old file's process must still be running.
    pub(crate) fn prepare_switch(&self) -> io::Result<()> {
        let place = place::dir_of_file(&self.dir);
        write_stamp(&place.join(NEXT), &place.join(UNFINISHED), self.proof()?.mark)
    }

    /// Switches to the converted file, after the old file's process has exited.
    pub(crate) fn switch(&self) -> io::Result<()> {
        let place = place::dir_of_file(&self.dir);
        fs::rename(place.join(UNFINISHED), place.join(FILE))?;
        self.finish_switch()
    }

    /// Completes an interrupted switch to the converted file, if that was already renamed into place.
    /// Otherwise deletes the conversion's leftovers.
    pub(crate) fn finish_switch(&self) -> io::Result<()> {
        let place = place::dir_of_file(&self.dir);
        let file = place.join(FILE);
        let next = read_stamp(&place.join(NEXT))?;
        let inode = found(fs::metadata(&file))?.map(|file| file.ino());
        if let Some(next) = next.filter(|next| Some(next.inode) == inode) {
            sync_dir(&place)?;
            place::link(&place, &self.dir)?;
            sync_dir(&self.dir)?;
            write_stamp(&self.stamp_path(), &file, next.mark)?;
            for old in [self.dir.join(DISK), place.join(DISK)] {
                ignore_missing(fs::remove_file(old))?;
            }
        }

        // Remove `stamp.next` durably. If it reappeared after a crash, it would set the stored flush number
        // back, or match a later file with the same inode.
        if found(fs::remove_file(place.join(NEXT)))?.is_some() {
            sync_dir(&place)?;
        }
        if let Ok(header) = header_of(&place.join(UNFINISHED)) {
            ignore_missing(fs::remove_file(snapshots::files::path(&place, header.snapshot_file)))?;
        }

        ignore_missing(fs::remove_file(place.join(UNFINISHED)))
    }
}
