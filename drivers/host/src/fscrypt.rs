//! Directories that ext4 encrypts (fscrypt): the contents and names of files, with AES-256-XTS and CTS. Sizes, times and owners
//! are not encrypted. The kernel forgets a key with the last unmount of its file system.
//!
//! A *temporary disk* is for files that need not survive a reboot. Its key is random and stored nowhere, and its image has no name.
//! Nothing of it can be read after its last unmount or a power cut, and its space is then free.
//!
//! All functions block, and need root.

use std::{
    fs::{self, File},
    io,
    os::fd::AsRawFd,
    path::{Path, PathBuf},
    process::Command,
};

use rustix::{
    io::Errno,
    mount::{MountPropagationFlags, UnmountFlags, mount_bind, mount_change},
};
use zeroize::Zeroize;

use crate::{
    file::{create_private, ignore_missing, make_private_dir},
    keys::VolumeKey,
    program::blocking,
};

/// Requests of `linux/fscrypt.h`.
const FS_IOC_ADD_ENCRYPTION_KEY: libc::Ioctl = 0xc050_6617;
const FS_IOC_SET_ENCRYPTION_POLICY: libc::Ioctl = 0x800c_6613;
const FSCRYPT_KEY_SPEC_TYPE_IDENTIFIER: u32 = 2;
/// The start of a policy: version 2, AES-256-XTS, AES-256-CTS, and names padded to 32 bytes. This is a stored format.
const POLICY: [u8; 8] = [2, 1, 4, 3, 0, 0, 0, 0];
/// A temporary disk has no journal, because nothing on it has to survive a crash.
const MKFS_OPTIONS: &str = "-q -F -t ext4 -b 4096 -i 8192 -I 256 -m 0 \
                            -O encrypt,metadata_csum,sparse_super2,^has_journal,^resize_inode \
                            -E lazy_itable_init=1,nodiscard,num_backup_sb=0";
/// With `discard`, the space of a deleted file returns to the server.
const MOUNT_OPTIONS: &str =
    "loop,nosuid,nodev,noatime,nobarrier,noinit_itable,no_prefetch_block_bitmaps,discard";
/// Free space that the metadata of a new disk needs.
const METADATA_BYTES: u64 = 8 << 20;

/// `struct fscrypt_add_key_arg`, followed by its key.
#[repr(C)]
struct AddKey {
    key_type: u32,
    reserved: u32,
    /// The kernel writes it.
    identifier: [u8; 16],
    rest_of_specifier: [u8; 16],
    key_bytes: u32,
    options: [u32; 9],
    key: [u8; 64],
}

/// `struct fscrypt_policy_v2`.
#[repr(C)]
struct Policy {
    modes: [u8; 8],
    identifier: [u8; 16],
}

/// Adds a key to the directory's file system, and encrypts an empty directory with it. Fails if the directory has another key.
///
/// `xfs_io` can do this too, but it first inspects every mount of the server, and so hangs with any share that does not answer.
#[allow(unsafe_code, reason = "no safe wrapper has fscrypt's requests")]
pub fn unlock(dir: &Path, key: &VolumeKey) -> io::Result<()> {
    let dir = File::open(dir)?;
    let checked = |result: libc::c_int| if result < 0 { Err(io::Error::last_os_error()) } else { Ok(()) };

    let mut request = AddKey {
        key_type: FSCRYPT_KEY_SPEC_TYPE_IDENTIFIER,
        reserved: 0,
        identifier: [0; 16],
        rest_of_specifier: [0; 16],
        key_bytes: 64,
        options: [0; 9],
        key: *key.bytes(),
    };
    // SAFETY: the descriptor is open, and the request has the kernel's layout, with as many bytes of key as it states.
    let added = checked(unsafe { libc::ioctl(dir.as_raw_fd(), FS_IOC_ADD_ENCRYPTION_KEY, &raw mut request) });
    request.key.zeroize();
    added?;

    let policy = Policy { modes: POLICY, identifier: request.identifier };
    // SAFETY: the descriptor is open, and the policy has the kernel's layout for its version.
    checked(unsafe { libc::ioctl(dir.as_raw_fd(), FS_IOC_SET_ENCRYPTION_POLICY, &raw const policy) })
}

/// The free space of the file system that has this path.
pub fn free_bytes(path: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(path)?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// The space that the files of a temporary disk take.
pub fn used_bytes(at: &Path) -> io::Result<u64> {
    let disk = rustix::fs::statvfs(at)?;
    Ok(disk.f_blocks.saturating_sub(disk.f_bfree).saturating_mul(disk.f_frsize))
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
