//! The raw image under a clone. A qcow2 image is unpacked once for each node, and shared by hard links.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Mutex,
};

use scp_drivers::disk::{close_to_others, make_dir, qcow2_size, sync_dir};
use scp_host::{
    file::{found, ignore_missing},
    lock,
    program::{Limit, blocking},
};
use scp_model::{Digest, image::ImageFormat, op::EnsureReplica};

use crate::{copy::BASE, paths::Paths};

pub(crate) const UNPACKED: &str = "base.raw";

/// Serialises unpacking, because VMs are often created together from one image.
static UNPACKING: Mutex<()> = Mutex::new(());

pub(super) fn shared_dir(paths: &Paths) -> PathBuf {
    paths.data.join("unpacked")
}

/// The image of a replica as a raw file. This blocks while the image is unpacked.
pub(super) fn raw(paths: &Paths, order: &EnsureReplica) -> io::Result<Option<PathBuf>> {
    let dir = paths.copy(order.volume, order.epoch);
    let (base, own) = (dir.join(BASE), dir.join(UNPACKED));
    let digest = match order.base {
        None => return Ok(None),
        Some((ImageFormat::Raw | ImageFormat::Iso, _)) => return Ok(Some(base)),
        Some((ImageFormat::Qcow2, digest)) => digest,
    };
    // Round down, because qemu-img ignores a trailing partial sector.
    let size = qcow2_size(&base)? / 512 * 512;
    let is_complete = |file: &Path| fs::metadata(file).is_ok_and(|file| file.len() == size);
    if is_complete(&own) {
        return Ok(Some(own));
    }
    let _turn = lock(&UNPACKING);
    // Include the inode in the name, because an image that was fetched again after damage has a new inode.
    let shared = shared_dir(paths).join(format!("{digest}-{}.raw", fs::metadata(&base)?.ino()));
    ignore_missing(fs::remove_file(&own))?;
    if !is_complete(&shared) || fs::hard_link(&shared, &own).is_err() {
        unpack(paths, &base, &own)?;
        make_dir(&shared_dir(paths))?;
        ignore_missing(fs::remove_file(&shared))?;
        fs::hard_link(&own, &shared)?;
    }
    sync_dir(&dir)?;
    Ok(Some(own))
}

/// Verifies an image, and opens its disk. This blocks while a qcow2 image is unpacked into a temporary file.
pub(crate) fn open_raw(
    paths: &Paths,
    image: &Path,
    format: ImageFormat,
    digest: Digest,
) -> io::Result<fs::File> {
    if !super::flatten::has_digest(image, digest)? {
        return Err(io::Error::other("the image does not match its digest"));
    }
    if format != ImageFormat::Qcow2 {
        return fs::File::open(image);
    }
    let _turn = lock(&UNPACKING);
    make_dir(&shared_dir(paths))?;
    let raw = shared_dir(paths).join("temporary.raw");
    unpack(paths, image, &raw)?;
    let file = fs::File::open(&raw)?;
    ignore_missing(fs::remove_file(raw))?;
    Ok(file)
}

/// Compares an unpacked copy with its qcow2 image, and repairs it in place. This blocks while it reads.
pub(super) fn repair_unpacked(paths: &Paths, image: &Path, digest: Digest, raw: &Path) -> io::Result<()> {
    let mut compare = scp_host::priority::background("qemu-img");
    compare.args(["compare", "-U", "-f", "qcow2", "-F", "raw"]).args([image, raw]);
    if blocking::output(&mut compare, Limit::PROGRESS)?.status.success() {
        return Ok(());
    }
    tracing::warn!(%digest, "an unpacked image is damaged, and is repaired");
    scp_drivers::images::overwrite_differences(&open_raw(paths, image, ImageFormat::Qcow2, digest)?, raw)
}

/// Verifies and repairs the unpacked copies of the images in the directory `bases`. This blocks while it reads.
pub fn scrub_unpacked(paths: &Paths, bases: &Path) -> io::Result<()> {
    let mut outcome = Ok(());
    for entry in found(fs::read_dir(shared_dir(paths)))?.into_iter().flatten().flatten() {
        let digest = entry.file_name().to_str().and_then(|it| it.split_once('-')?.0.parse::<Digest>().ok());
        let image = digest.map(|it| bases.join(format!("{it}.img"))).filter(|it| it.exists());
        if let Some((image, digest)) = image.zip(digest) {
            outcome = outcome.and(repair_unpacked(paths, &image, digest, &entry.path()));
        }
    }
    outcome
}

fn unpack(paths: &Paths, image: &Path, raw: &Path) -> io::Result<()> {
    let unfinished = raw.with_extension("raw.new");
    // Remove the file first, because a qemu-img started by an earlier `scpd` may still be writing to it.
    ignore_missing(fs::remove_file(&unfinished))?;
    fs::File::create(&unfinished)?;
    close_to_others(&unfinished)?;
    paths.shredder().track(&unfinished)?;
    // Use direct I/O, because gigabytes of dirty pages would stall every other sync on the disk, including
    // the Raft log's.
    let is_direct = rustix::fs::fcntl_setfl(fs::File::open(&unfinished)?, rustix::fs::OFlags::DIRECT).is_ok();
    let mut convert = scp_host::priority::background("qemu-img");
    convert.args(["convert", "-f", "qcow2", "-O", "raw", "-t", if is_direct { "none" } else { "unsafe" }]);
    if let Err(error) = blocking::run(convert.args([image, &unfinished])) {
        fs::remove_file(&unfinished)?;
        return Err(error);
    }
    fs::File::open(&unfinished)?.sync_all()?;
    fs::rename(unfinished, raw)
}

/// Removes the unpacked images that no replica links to.
pub(crate) fn remove_unused(paths: &Paths) -> io::Result<()> {
    for entry in found(fs::read_dir(shared_dir(paths)))?.into_iter().flatten().flatten() {
        // Register the file with the shredder, which release 0.3 did not do. An unused file then has two hard
        // links: this directory's and the shredder's.
        paths.shredder().track(&entry.path())?;
        if entry.metadata().is_ok_and(|file| file.nlink() <= 2) {
            ignore_missing(fs::remove_file(entry.path()))?;
        }
    }
    Ok(())
}
