//! What a [conversion](super::convert) does in addition when it copies the data of the image into the replica's file.
//!
//! The file's header says whether it needs an image. The links to the image are removed when a file that needs none is started,
//! which is after the switch is durable.

use std::{fs, io, path::Path, time::SystemTime};

use scp_host::file::{found, ignore_missing};
use scp_model::op::EnsureReplica;
use scp_vm::disk::sync_dir;
use sha2::{Digest as _, Sha256};

use super::{file_in, header_of, image, image_checksums::CHECKSUMS, is_native};
use crate::{copy::BASE, paths::Paths, stamp::BASE_LENGTH};

/// When a replica's image and its unpacked copy were last written.
pub(super) type ImageTimes = [Option<SystemTime>; 2];

pub(super) fn image_times(dir: &Path) -> ImageTimes {
    [BASE, image::UNPACKED]
        .map(|name| fs::metadata(dir.join(name)).and_then(|metadata| metadata.modified()).ok())
}

/// Fails if the replica's base image was damaged at any time since `before`, because its data would otherwise
/// get valid checksums. An unpacked copy is repaired for the next attempt. This blocks while it reads.
pub(super) fn verify_copied(paths: &Paths, order: &EnsureReplica, before: ImageTimes) -> io::Result<()> {
    let Some((_, digest)) = order.base else { return Ok(()) };

    let dir = paths.copy(order.volume, order.epoch);
    let base = dir.join(BASE);
    let unpacked = dir.join(image::UNPACKED);
    verify_image(&dir, order)?;
    if unpacked.try_exists()? {
        image::repair_unpacked(paths, &base, digest, &unpacked)?;
    }

    match image_times(&dir) == before {
        true => Ok(()),
        false => Err(io::Error::other("the image under the replica was damaged, and has been repaired")),
    }
}

/// Fails if the replica's base image is damaged. This blocks while it reads.
pub(crate) fn verify_image(dir: &Path, order: &EnsureReplica) -> io::Result<()> {
    match order.base {
        Some((_, digest)) if !has_digest(&dir.join(BASE), digest)? => {
            Err(io::Error::other("the image under the replica does not match its digest"))
        }
        Some(_) | None => Ok(()),
    }
}

pub(super) fn has_digest(file: &Path, digest: scp_model::Digest) -> io::Result<bool> {
    let mut hash = Sha256::new();
    let mut image = fs::File::open(file)?;
    let mut piece = vec![0; 1 << 20];
    while let count @ 1.. = io::Read::read(&mut image, &mut piece)? {
        hash.update(&piece[..count]);
        if !scp_replica_file::is_zero(&piece[..count]) {
            scp_host::background::spend_blocking(count as u64);
        }
    }

    Ok(hash.finalize()[..] == digest.0)
}

/// Returns `None` if the replica has no readable file in the platform's format.
fn image_bytes(dir: &Path) -> Option<u64> {
    let file = Some(file_in(dir)).filter(|file| is_native(file))?;
    header_of(&file).ok().map(|header| header.image_bytes)
}

/// Whether the replica's file needs a base image that its volume has released. This happens if the file
/// predates the flattening of the volume.
pub(crate) fn lacks_image(dir: &Path, order: &EnsureReplica) -> bool {
    order.base.is_none() && image_bytes(dir).is_some_and(|bytes| bytes > 0)
}

/// Removes the links to the base image if the replica's file does not need one. Returns whether the image is unneeded.
pub(crate) fn unlink_unused_image(paths: &Paths, dir: &Path) -> io::Result<bool> {
    if image_bytes(dir) != Some(0) {
        return Ok(false);
    }

    // Remove the image's recorded length before the image, because a missing image counts as a defect while that record exists.
    if found(fs::remove_file(dir.join(BASE_LENGTH)))?.is_some() {
        sync_dir(dir)?;
    }
    ignore_missing(fs::remove_file(dir.join(BASE)))?;

    for name in [image::UNPACKED, CHECKSUMS] {
        if found(fs::remove_file(dir.join(name)))?.is_some() {
            image::remove_unused(paths)?;
        }
    }

    Ok(true)
}
