//! Locates a replica's file. The replica's directory, with its base image, is always on the system disk; an added disk holds
//! only the data written to the replica:
//!
//! ```text
//! VOLUME/EPOCH/disk.raw ──▶ DISKS/ID/mount/copies/VOLUME-EPOCH/disk.raw
//! ```
//! The link is created last. While its target disk is missing, the replica is neither checked nor recreated.

use std::{
    fs, io,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use scp_host::file::ignore_missing;
use scp_model::{DiskId, Epoch, ResourceId};
use scp_vm::{
    disk::{make_dir, sync_dir},
    process,
};

use super::{added, copies_dir, leave_behind};
use crate::{
    copy::epochs,
    native::file_in,
    paths::{Paths, volumes_in},
};

fn name(volume: ResourceId, epoch: Epoch) -> String {
    format!("{volume}-{}", epoch.0)
}

/// Creates and returns the directory for a new replica's file.
pub(crate) fn prepare(
    paths: &Paths,
    volume: ResourceId,
    epoch: Epoch,
    disk: Option<DiskId>,
) -> io::Result<PathBuf> {
    let Some(disk) = disk else { return Ok(paths.copy(volume, epoch)) };
    let copies = copies_dir(&paths.disks(), disk);
    if !copies.is_dir() {
        return Err(io::Error::other(format!("disk {disk} is missing: scpctl storage list")));
    }

    // Do not create the parents: they exist when the disk is mounted.
    let dir = copies.join(name(volume, epoch));
    match fs::create_dir(&dir) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
        Ok(()) | Err(_) => make_dir(&dir)?,
    }
    Ok(dir)
}

/// Links the replica's own directory to the replica that was created in `place`.
pub(crate) fn link(place: &Path, dir: &Path) -> io::Result<()> {
    if place == dir {
        return Ok(());
    }

    sync_dir(place.parent().expect("a copy is in a directory of its disk"))?;
    let half = dir.join("half.link");
    let file = file_in(place);
    ignore_missing(fs::remove_file(&half))?;
    symlink(&file, &half)?;
    fs::rename(&half, dir.join(file.file_name().expect("a file has a name")))
}

/// Ensures that the replica's directory links to its file, if that is on an added disk, because the link is
/// lost when the system disk is restored. Fails while the added disk is missing.
pub(crate) fn locate(
    paths: &Paths,
    volume: ResourceId,
    epoch: Epoch,
    disk: Option<DiskId>,
) -> io::Result<()> {
    let dir = paths.copy(volume, epoch);
    if file_in(&dir).exists() {
        return Ok(());
    }

    for level in [&paths.data, &paths.volume(volume), &dir] {
        scp_host::file::make_durable_dir(level)?;
    }

    let place = prepare(paths, volume, epoch, disk)?;
    if file_in(&place).exists() {
        link(&place, &dir)?;
        sync_dir(&dir)?;
    }

    Ok(())
}

/// The actual directory of a replica's file.
pub(crate) fn dir_of_file(dir: &Path) -> PathBuf {
    let leads_to = fs::read_link(file_in(dir)).ok();
    leads_to.and_then(|file| Some(file.parent()?.to_owned())).unwrap_or_else(|| dir.to_owned())
}

/// The added disk that a replica is on.
pub(crate) fn disk_of(paths: &Paths, dir: &Path) -> Option<DiskId> {
    let file = fs::read_link(file_in(dir)).ok()?;
    file.strip_prefix(paths.disks()).ok()?.iter().next()?.to_str()?.parse().ok()
}

/// Removes a replica and its file. If the file's disk is unavailable, the file is removed when the disk
/// returns.
pub(crate) fn remove(paths: &Paths, volume: ResourceId, epoch: Epoch) -> io::Result<()> {
    let dir = paths.copy(volume, epoch);
    let disks = paths.disks();
    let own = disk_of(paths, &dir);
    let name = name(volume, epoch);
    for disk in added(&disks) {
        let copies = copies_dir(&disks, disk);
        let gone = fs::remove_dir_all(copies.join(&name));
        let is_missing = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
        match gone {
            Ok(()) => {}
            Err(error) if is_missing(&error) && (copies.is_dir() || own != Some(disk)) => {}
            Err(_) => leave_behind(&disks, disk, &name)?,
        }
    }

    fs::remove_dir_all(dir)
}

/// Kills the processes that have replicas on a disk open. Their heads continue with other replicas, or wait.
pub(crate) async fn end_users(paths: &Paths, disk: DiskId) {
    for volume in volumes_in(&paths.data).unwrap_or_default() {
        let epochs = epochs(paths, volume).unwrap_or_default();
        if epochs.iter().any(|epoch| disk_of(paths, &paths.copy(volume, *epoch)) == Some(disk))
            && let Err(error) = process::kill(&paths.running(volume).join("copy.pid")).await
        {
            tracing::warn!(%volume, %error, "a copy on a disk that failed does not end");
        }
    }
}
