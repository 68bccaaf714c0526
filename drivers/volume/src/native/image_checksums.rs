//! Writes the block checksums of the image under a clone, and repairs that image in place. Checksums are computed in the
//! background for a node's first clone of an image; later clones share them by hard links.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use rustix::fs::{Advice, fadvise};
use scp_host::{
    background,
    file::{Readers, ignore_missing, make_dir, replace_with, write_private},
};
use scp_model::{Digest, Epoch, ResourceId};
use scp_replica_file::VerifiedImage;
use serde::{Deserialize, Serialize};

use super::{
    FILE,
    flatten::{has_digest, image_times},
    image::{UNPACKED, repair_unpacked, shared_dir},
};
use crate::{copy::BASE, paths::Paths, stamp::write_volatile};

/// Name of the file with the base image's block checksums, in a replica's directory. It is empty if the image
/// was found damaged before they were computed.
pub(crate) const CHECKSUMS: &str = "image.sums";
/// Name of the file that says whether the base image matched its digest. It is written next to the replica's
/// status file if the block checksums cannot be written.
pub(crate) const VERDICT: &str = "image.verdict";

/// What a replica's process needs `scpd` to do for its image. The more urgent variant is first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ImageNeed {
    Repair,
    Checksums,
}

fn raw_name(dir: &Path) -> &'static str {
    if dir.join(UNPACKED).exists() { UNPACKED } else { BASE }
}

fn shared_path(paths: &Paths, dir: &Path, digest: Digest) -> PathBuf {
    shared_dir(paths).join(format!("{digest}.{}.sums", raw_name(dir)))
}

/// Hard-links the image checksums of an earlier clone of the same image into the replica's directory. Returns
/// whether the replica then has a checksum file.
pub(super) fn link(paths: &Paths, dir: &Path, digest: Digest) -> bool {
    let own = dir.join(CHECKSUMS);
    own.exists() || fs::hard_link(shared_path(paths, dir, digest), own).is_ok()
}

/// Makes the image under a volume's replica intact, and gives it checksums. A repair needs an intact image in the replica's
/// directory or in `bases`. `digest` must be that of the replica with this epoch. This blocks while it reads.
pub fn maintain_image(
    paths: &Paths,
    bases: &Path,
    volume: ResourceId,
    epoch: Epoch,
    digest: Digest,
    need: ImageNeed,
) -> io::Result<()> {
    let dir = paths.copy(volume, epoch);
    // The replica may be unfinished, or be removed or flattened meanwhile.
    let is_clone = || dir.join(BASE).exists() && dir.join(FILE).exists();
    if !is_clone() {
        return Ok(());
    }
    if need == ImageNeed::Checksums && link(paths, &dir, digest) {
        return Ok(());
    }

    let repaired = if need == ImageNeed::Repair { repair(paths, bases, &dir, digest) } else { Ok(()) };
    let Err(error) = repaired.and_then(|()| write(paths, bases, &dir, digest)) else { return Ok(()) };
    if !is_clone() {
        return Ok(());
    }

    if !dir.join(CHECKSUMS).exists() {
        let is_intact = repair(paths, bases, &dir, digest).is_ok();
        write_volatile(&paths.running(volume).join(VERDICT), &is_intact)?;
    }
    Err(error)
}

fn write(paths: &Paths, bases: &Path, dir: &Path, digest: Digest) -> io::Result<()> {
    let own = dir.join(CHECKSUMS);
    let shared = shared_path(paths, dir, digest);
    let before = image_times(dir);
    replace_with(&own, Readers::Owner, |file| {
        let image = fs::File::open(dir.join(raw_name(dir)))?;
        VerifiedImage::write_checksums(&image, file, background::spend_blocking)?;
        // Verify the image's digest after computing its block checksums, so that damaged data never ends up with valid checksums.
        repair(paths, bases, dir, digest)?;
        if image_times(dir) != before {
            return Err(io::Error::other("the image was repaired while its checksums were computed"));
        }
        Ok(())
    })?;

    make_dir(&shared_dir(paths))?;
    ignore_missing(fs::remove_file(&shared))?;
    fs::hard_link(own, shared)
}

fn repair(paths: &Paths, bases: &Path, dir: &Path, digest: Digest) -> io::Result<()> {
    let base = dir.join(BASE);
    let unpacked = dir.join(UNPACKED);
    let stored = bases.join(format!("{digest}.img"));

    // Drop the image from the page cache first. Replicas use direct I/O, so cached pages could hide the damage that they see.
    fadvise(fs::File::open(dir.join(raw_name(dir)))?, 0, None, Advice::DontNeed)?;
    if !has_digest(&base, digest).unwrap_or(false) {
        if !has_digest(&stored, digest).unwrap_or(false) {
            if !dir.join(CHECKSUMS).exists() {
                write_private(dir.join(CHECKSUMS), "")?;
            }
            return Err(io::Error::other("the image is damaged, and this server has no intact copy yet"));
        }
        scp_vm::images::overwrite_differences(&fs::File::open(stored)?, &base)?;
    }

    if unpacked.try_exists()? { repair_unpacked(paths, &base, digest, &unpacked) } else { Ok(()) }
}
