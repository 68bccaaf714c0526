//! The files of guests on a node's disk: their permissions, their caching, and what a disk error means.

use std::{
    fs, io,
    os::unix::fs::{FileExt, MetadataExt, PermissionsExt, chown},
    path::{Path, PathBuf},
};

use scp_host::file::ignore_missing;
pub use scp_host::file::{make_dir, replace, sync_dir};
use scp_model::{Epoch, VmId};

use crate::DriverError;

/// A guest's disk, its seed and its console log are for root, and for QEMU's user, to whom libvirt gives them.
pub const GUEST_FILE_MODE: u32 = 0o600;

/// What libvirt runs QEMU as on Debian.
const QEMU_GROUP: &str = "libvirt-qemu";

/// How QEMU reads and writes a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskCache {
    /// Past the page cache: the guest's data is cached once, by the guest.
    Direct,
    /// Through it, for file systems that cannot go past. As durable: flushes are obeyed.
    Writeback,
}

/// Has root and QEMU's user alone open a guest's file; none is there: nothing is done.
pub fn close_to_others(path: &Path) -> io::Result<()> {
    ignore_missing(fs::set_permissions(path, fs::Permissions::from_mode(GUEST_FILE_MODE)))
}

/// Has root and QEMU's group read what several guests start from, and nobody write it. Where there is no such group QEMU
/// runs as somebody we do not know, and everybody may read it.
pub fn share_with_qemu(path: &Path) -> io::Result<()> {
    fs::set_permissions(path, fs::Permissions::from_mode(if give_to_qemu(path) { 0o440 } else { 0o444 }))
}

/// Lets QEMU create a socket in a directory.
pub fn open_to_qemu(dir: &Path) -> io::Result<()> {
    fs::set_permissions(dir, fs::Permissions::from_mode(if give_to_qemu(dir) { 0o730 } else { 0o733 }))
}

/// Returns whether it has QEMU's group now.
fn give_to_qemu(path: &Path) -> bool {
    let known = fs::read_to_string("/etc/group").unwrap_or_default();
    let mut groups = known.lines().map(|line| line.split(':').collect::<Vec<_>>());
    let group = groups.find(|words| words[0] == QEMU_GROUP).and_then(|words| words.get(2)?.parse().ok());
    group.is_some() && chown(path, None, group).is_ok()
}

/// The file that a VM writes to whose disk is no volume, by the grant by which it is here.
pub fn overlay_of(vms: &Path, vm: VmId, epoch: Epoch) -> PathBuf {
    vms.join(vm.to_string()).join(epoch.0.to_string()).join("overlay.qcow2")
}

/// Links the base file beside the overlay; again when the image was fixed since, so that a next start
/// stands on the sound one.
pub fn link_base(base: &Path, link: &Path) -> io::Result<()> {
    let present = match (fs::metadata(base), fs::metadata(link)) {
        (Ok(base), Ok(link)) => base.ino() == link.ino(),
        // The image was removed from this node; the instance has its own link.
        (Err(error), Ok(_)) if error.kind() == io::ErrorKind::NotFound => true,
        (Err(error), _) => return Err(error),
        (Ok(_), Err(_)) => false,
    };
    if present {
        return Ok(());
    }
    let half = link.with_extension("new");
    ignore_missing(fs::remove_file(&half))?;
    fs::hard_link(base, &half)?;
    fs::rename(&half, link)?;
    sync_dir(link.parent().expect("a base link is in a directory"))
}

/// How the files of a directory can be used.
pub fn cache_of(dir: &Path) -> io::Result<DiskCache> {
    let path = dir.join(".direct");
    fs::write(&path, b"")?;
    let opened = rustix::fs::open(
        &path,
        rustix::fs::OFlags::RDONLY | rustix::fs::OFlags::DIRECT | rustix::fs::OFlags::CLOEXEC,
        rustix::fs::Mode::empty(),
    );
    fs::remove_file(&path)?;
    Ok(if opened.is_ok() { DiskCache::Direct } else { DiskCache::Writeback })
}

/// The size of the disk that a guest sees in a qcow2 file, from the file's header.
pub fn qcow2_size(file: &Path) -> io::Result<u64> {
    const SIZE_AT: u64 = 24;
    let mut size = [0; size_of::<u64>()];
    fs::File::open(file)?.read_exact_at(&mut size, SIZE_AT)?;
    Ok(u64::from_be_bytes(size))
}

/// What a failure of the disk means for who gave the order.
pub fn disk_error(doing: &str, error: &io::Error) -> DriverError {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => DriverError::DiskFull {
            doing: doing.to_owned(),
            why: "the disk of this node is full: free space on it, or drain the node".to_owned(),
        },
        io::ErrorKind::CrossesDevices => DriverError::terminal(
            doing,
            "images and VMs are on different file systems: keep both below one data directory",
        ),
        _ => DriverError::retryable(doing, error),
    }
}
