//! The raw image under a clone. A qcow2 image is unpacked once for each node, and shared by hard links. The copy of an
//! [encrypted](scp_vm::encrypted) image is encrypted too.

use std::{
    collections::BTreeMap,
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Mutex,
};

use scp_host::{
    file::{found, ignore_missing, parsed_names},
    lock,
    program::{Limit, blocking},
};
use scp_model::{Digest, Epoch, image::ImageFormat, op::EnsureReplica};
use scp_vm::{
    disk::{close_to_others, link_base, make_dir, qcow2_size, sync_dir},
    encrypted::EncryptedFile,
};

use crate::{
    copy::BASE,
    paths::{Paths, volumes_in},
};

pub(crate) const UNPACKED: &str = "base.raw";

/// Serialises unpacking, because VMs are often created together from one image.
static UNPACKING: Mutex<()> = Mutex::new(());

pub(super) fn shared_dir(paths: &Paths) -> PathBuf {
    paths.data.join("unpacked")
}

/// The image of a replica as a raw file. This blocks while the image is unpacked.
pub(super) fn raw(paths: &Paths, order: &EnsureReplica) -> io::Result<Option<PathBuf>> {
    let dir = paths.copy(order.volume, order.epoch);
    let base = dir.join(BASE);
    let own = dir.join(UNPACKED);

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

    if !is_complete(&shared) || link_base(&shared, &own).is_err() {
        unpack(paths, &base, &own)?;
        make_dir(&shared_dir(paths))?;
        ignore_missing(fs::remove_file(&shared))?;
        link_base(&own, &shared)?;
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
    scp_vm::images::overwrite_differences(&open_raw(paths, image, ImageFormat::Qcow2, digest)?, raw)
}

/// Verifies and repairs the unpacked copies of the images in the directory `bases`. This blocks while it reads.
pub fn scrub_unpacked(paths: &Paths, bases: &Path) -> io::Result<()> {
    let mut outcome = Ok(());
    for entry in found(fs::read_dir(shared_dir(paths)))?.into_iter().flatten().flatten() {
        let name = entry.file_name();
        let Some((digest, _)) = name.to_str().and_then(|name| name.split_once('-')) else { continue };
        let Ok(digest) = digest.parse::<Digest>() else { continue };

        let image = bases.join(format!("{digest}.img"));
        if image.exists() {
            outcome = outcome.and(repair_unpacked(paths, &image, digest, &entry.path()));
        }
    }
    outcome
}

/// Unpacks a qcow2 image, and replaces what is at `raw`.
fn unpack(paths: &Paths, image: &Path, raw: &Path) -> io::Result<()> {
    if let Some(encrypted) = EncryptedFile::at(image) {
        let unfinished = encrypted.create_derived(qcow2_size(image)?)?;
        unfinished.require_space(fs::metadata(image)?.blocks() * 512)?;
        convert(image, unfinished.path())?;
        return unfinished.place(raw);
    }

    let unfinished = raw.with_extension("raw.new");
    // Remove the file first, because a qemu-img started by an earlier `scpd` may still be writing to it.
    ignore_missing(fs::remove_file(&unfinished))?;
    fs::File::create(&unfinished)?;
    close_to_others(&unfinished)?;
    paths.shredder().track(&unfinished)?;
    if let Err(error) = convert(image, &unfinished) {
        fs::remove_file(&unfinished)?;
        return Err(error);
    }
    fs::File::open(&unfinished)?.sync_all()?;
    fs::rename(unfinished, raw)
}

fn convert(image: &Path, raw: &Path) -> io::Result<()> {
    // Use direct I/O, because gigabytes of dirty pages would stall every other sync on the disk, including
    // the Raft log's.
    let is_direct = rustix::fs::fcntl_setfl(fs::File::open(raw)?, rustix::fs::OFlags::DIRECT).is_ok();
    let mut convert = scp_host::priority::background("qemu-img");
    convert.args(["convert", "-f", "qcow2", "-O", "raw", "-t", if is_direct { "none" } else { "unsafe" }]);
    blocking::run(convert.args([image, raw])).map(drop)
}

/// Replaces the plain unpacked copies of encrypted images while their replicas run, and removes the copies that nothing uses.
/// This blocks while it unpacks.
pub fn encrypt_unpacked(paths: &Paths) -> io::Result<()> {
    // By the inode of a plain copy, a path of the copy that has replaced it.
    let mut replaced: BTreeMap<u64, PathBuf> = BTreeMap::new();
    for volume in volumes_in(&paths.data)? {
        for epoch in parsed_names(&paths.volume(volume))? {
            let dir = paths.copy(volume, Epoch(epoch));
            let base = dir.join(BASE);
            let own = dir.join(UNPACKED);
            let Some(plain) = found(fs::symlink_metadata(&own))?.filter(fs::Metadata::is_file) else {
                continue;
            };
            if EncryptedFile::at(&base).is_none() {
                continue;
            }

            paths.shredder().track(&own)?;
            match replaced.get(&plain.ino()) {
                Some(encrypted) => link_base(encrypted, &own)?,
                None => unpack(paths, &base, &own)?,
            }
            replaced.insert(plain.ino(), own);
        }
    }

    // An image that is being unpacked looks unused.
    let Ok(_turn) = UNPACKING.try_lock() else { return Ok(()) };
    remove_unused(paths)
}

/// Removes the unpacked images that no replica links to.
pub(crate) fn remove_unused(paths: &Paths) -> io::Result<()> {
    for entry in found(fs::read_dir(shared_dir(paths)))?.into_iter().flatten().flatten() {
        // Register the file with the shredder, which release 0.3 did not do. An unused file then has two hard
        // links: this directory's and the shredder's.
        match EncryptedFile::at(&entry.path()) {
            Some(encrypted) => encrypted.track()?,
            None => paths.shredder().track(&entry.path())?,
        }
        if fs::metadata(entry.path()).is_ok_and(|file| file.nlink() <= 2) {
            ignore_missing(fs::remove_file(entry.path()))?;
        }
    }
    Ok(())
}
