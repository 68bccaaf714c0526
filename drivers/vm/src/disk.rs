//! The files of guests on a node's disk: their permissions, their caching, and what a disk error means.

use std::{
    fs, io,
    os::unix::fs::{FileExt, MetadataExt, PermissionsExt, chown},
    path::{Path, PathBuf},
};

use scp_host::file::ignore_missing;
pub use scp_host::file::{make_dir, replace, sync_dir};
use scp_model::{Epoch, VmId};

use crate::{DriverError, encrypted::EncryptedFile};

/// File mode of a guest's disk, seed and console log. Only root and QEMU's user, to whom libvirt gives them,
/// have access.
pub const GUEST_FILE_MODE: u32 = 0o600;

/// The group that libvirt runs QEMU as on Debian.
const QEMU_GROUP: &str = "libvirt-qemu";

/// How QEMU reads and writes a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskCache {
    /// Bypass the page cache, so that the guest's data is cached only once, by the guest.
    Direct,
    /// Use the page cache, for file systems without direct I/O. This is equally durable, because flushes are
    /// honoured.
    Writeback,
}

/// Restricts a guest's file to root and QEMU's user. Does nothing if the file is missing.
pub fn close_to_others(path: &Path) -> io::Result<()> {
    ignore_missing(fs::set_permissions(path, fs::Permissions::from_mode(GUEST_FILE_MODE)))
}

/// Makes a base file of several guests readable by root and QEMU's group, and writable by nobody. If that
/// group does not exist, QEMU's user is unknown, and everybody may read the file.
pub fn share_with_qemu(path: &Path) -> io::Result<()> {
    let is_given = give_to_qemu(path);
    let mode = if is_given { 0o440 } else { 0o444 };
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}

/// Lets QEMU create a socket in a directory.
pub fn open_to_qemu(dir: &Path) -> io::Result<()> {
    let is_given = give_to_qemu(dir);
    let mode = if is_given { 0o730 } else { 0o733 };
    fs::set_permissions(dir, fs::Permissions::from_mode(mode))
}

/// Gives the path to QEMU's group, and returns whether that succeeded.
fn give_to_qemu(path: &Path) -> bool {
    let Some(group) = qemu_group_id() else { return false };
    chown(path, None, Some(group)).is_ok()
}

fn qemu_group_id() -> Option<u32> {
    // Each line is `NAME:PASSWORD:ID:MEMBERS`.
    let text = fs::read_to_string("/etc/group").ok()?;
    let mut groups = text.lines().map(|line| line.split(':').collect::<Vec<_>>());
    let fields = groups.find(|fields| fields[0] == QEMU_GROUP)?;
    fields.get(2)?.parse().ok()
}

/// Path of the overlay of a VM whose disk is not a volume, for the epoch of its placement.
pub fn overlay_of(vms: &Path, vm: VmId, epoch: Epoch) -> PathBuf {
    vms.join(vm.to_string()).join(epoch.0.to_string()).join("overlay.qcow2")
}

/// Links the base file next to the overlay. The link is replaced if the image was repaired since, so that the
/// next start uses the intact file.
pub fn link_base(base: &Path, link: &Path) -> io::Result<()> {
    let is_current = match (fs::metadata(base), fs::metadata(link)) {
        (Ok(base), Ok(link)) => (base.dev(), base.ino()) == (link.dev(), link.ino()),
        // The image was removed from this node; the instance has its own link.
        (Err(error), Ok(_)) if error.kind() == io::ErrorKind::NotFound => true,
        (Err(error), _) => return Err(error),
        (Ok(_), Err(_)) => false,
    };

    if is_current {
        return Ok(());
    }
    if let Some(encrypted) = EncryptedFile::at(base) {
        return encrypted.link(link);
    }

    let temporary = link.with_extension("new");
    ignore_missing(fs::remove_file(&temporary))?;
    fs::hard_link(base, &temporary)?;
    fs::rename(&temporary, link)?;
    sync_dir(link.parent().expect("a base link is in a directory"))
}

/// Determines the cache mode that a directory's file system supports.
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

/// Converts a disk failure into an error for the op's caller.
pub fn disk_error(doing: &str, error: &io::Error) -> DriverError {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => DriverError::DiskFull {
            doing: doing.to_owned(),
            why: "the disk of this node is full: free space on it, or drain the node".into(),
        },
        io::ErrorKind::CrossesDevices => DriverError::terminal(
            doing,
            "images and VMs are on different file systems: keep both below one data directory",
        ),
        _ => DriverError::retryable(doing, error),
    }
}
