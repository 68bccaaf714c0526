//! Directories that ext4 encrypts (fscrypt): the contents and names of files, with AES-256-XTS and CTS. Sizes, times and owners
//! are not encrypted. The kernel forgets a key with the last unmount of its file system.
//!
//! A *temporary disk* is for files that need not survive a reboot. Its key is random and stored nowhere, and its image has no name.
//! Nothing of it can be read after its last unmount or a power cut, and its space is then free.
//!
//! All functions block, and need root.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::fd::AsRawFd,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use rustix::{
    io::Errno,
    mount::{MountPropagationFlags, UnmountFlags, mount_bind, mount_change},
};

use crate::{
    file::{create_private, ignore_missing, make_private_dir},
    keys::VolumeKey,
    program::{Limit, blocking},
};

/// The fscrypt policy: version 2, AES-256-XTS, AES-256-CTS, and names padded to 32 bytes. This is a stored
/// format.
const POLICY: &str = "-v 2 -c 1 -n 4 -f 3";
/// A temporary disk has no journal, because nothing on it has to survive a crash.
const MKFS_OPTIONS: &str = "-q -F -t ext4 -b 4096 -i 8192 -I 256 -m 0 \
                            -O encrypt,metadata_csum,sparse_super2,^has_journal,^resize_inode \
                            -E lazy_itable_init=1,nodiscard,num_backup_sb=0";
/// With `discard`, the space of a deleted file returns to the server.
const MOUNT_OPTIONS: &str =
    "loop,nosuid,nodev,noatime,nobarrier,noinit_itable,no_prefetch_block_bitmaps,discard";
/// Free space that the metadata of a new disk needs.
const METADATA_BYTES: u64 = 8 << 20;

/// Adds a key to the directory's file system, and encrypts an empty directory with it. Fails if the directory has another key.
pub fn unlock(dir: &Path, key: &VolumeKey) -> io::Result<()> {
    let mut add = Command::new("xfs_io");
    add.args(["-c", "add_enckey"]).arg(dir).env("LC_ALL", "C");
    let mut add = add.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    let written = add.stdin.take().expect("its input is a pipe").write_all(key.bytes());
    let added = blocking::wait(add, Limit::PROGRESS)?;
    if !added.status.success() {
        return Err(io::Error::other(format!("xfs_io: {}", String::from_utf8_lossy(&added.stderr).trim())));
    }
    written?;

    let printed = String::from_utf8_lossy(&added.stdout);
    let identifier = printed.split_whitespace().last().unwrap_or_default();
    let set_policy = format!("set_encpolicy {POLICY} {identifier}");
    blocking::run(Command::new("xfs_io").args(["-c", &set_policy]).arg(dir)).map(drop)
}

/// The free space of the file system that has this path.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(path)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Mounts a new temporary disk at `at`, which it creates. `image` is the name that its sparse file has until then.
pub fn mount_temporary(image: &Path, at: &Path, size_mib: u64) -> io::Result<()> {
    ignore_missing(fs::remove_file(image))?;
    let mounted = format_and_mount(image, at, size_mib).and_then(|()| encrypt_mounted(at));
    let unnamed = ignore_missing(fs::remove_file(image));
    if mounted.is_err() {
        unmount(at)?;
    }
    mounted.and(unnamed)
}

fn format_and_mount(image: &Path, at: &Path, size_mib: u64) -> io::Result<()> {
    create_private(image)?.set_len(size_mib << 20)?;
    if free_bytes(image)? < METADATA_BYTES {
        return Err(Errno::NOSPC.into());
    }
    blocking::run(Command::new("mke2fs").args(MKFS_OPTIONS.split_whitespace()).arg(image))?;
    make_private_dir(at)?;
    blocking::run(Command::new("mount").args(["-t", "ext4", "-o", MOUNT_OPTIONS]).arg(image).arg(at))?;
    Ok(mount_change(at, MountPropagationFlags::PRIVATE)?)
}

/// Covers the root of the file system, which fscrypt cannot encrypt, with an encrypted directory.
fn encrypt_mounted(at: &Path) -> io::Result<()> {
    let encrypted = at.join("data");
    fs::create_dir(&encrypted)?;
    fs::set_permissions(&encrypted, fs::metadata(at)?.permissions())?;
    unlock(&encrypted, &VolumeKey::generate())?;
    Ok(mount_bind(&encrypted, at)?)
}

/// Detaches all that is mounted at `at` or below it, and removes that directory. A disk ends when its last file is closed.
pub fn unmount(at: &Path) -> io::Result<()> {
    loop {
        match rustix::mount::unmount(at, UnmountFlags::DETACH) {
            Ok(()) => {}
            Err(Errno::INVAL | Errno::NOENT) => return ignore_missing(fs::remove_dir(at)),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Writes a disk's files to its image. The image is sparse, so only this shows whether the server had space for them.
pub fn flush(dir: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(File::open(dir)?)?)
}

/// A temporary disk that is mounted nowhere. It ends when this value and its files are closed, also by a crash.
#[derive(Debug)]
pub struct TemporaryDisk(File);

impl TemporaryDisk {
    /// `name` is an unused path on the file system that provides the space.
    pub fn create(name: &Path, size_mib: u64) -> io::Result<Self> {
        mount_temporary(&name.with_extension("img"), name, size_mib)?;
        let root = File::open(name);
        unmount(name)?;
        root.map(Self)
    }

    /// The path of its directory, for this process and for others of root.
    pub fn path(&self) -> PathBuf {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd()).into()
    }
}
