//! A member's storage: its own file system in an image file on the node, so a tenant can fill only that one. The file system is
//! XFS, which can grow while mounted, or ext4 if it is [`encrypted`].
//!
//! The engine owns the files, and `scpd` reads and writes some of them as root. The mount therefore has `nosymfollow`: the kernel
//! follows no symbolic link in it.

pub(crate) mod encrypted;
pub(crate) mod health;

use std::{
    fs, io,
    os::unix::fs::{FileExt, MetadataExt, PermissionsExt, chown},
    path::Path,
    process::Output,
};

use scp_host::{
    file::{make_dir, sync_dir},
    keys::VolumeKey,
    program::{self, Limit},
};
use tokio::process::Command;

const MOUNT_OPTIONS: &str = "nosuid,nodev,noatime,nosymfollow";
/// The flag by which `statvfs` shows `nosymfollow`.
const ST_NOSYMFOLLOW: u64 = 0x2000;

/// The magic number in ext4's superblock, which `statfs` also reports.
const EXT4_MAGIC: u16 = 0xef53;

/// The desired configuration of a member's disk.
#[derive(Clone, Copy)]
pub(crate) struct Disk<'a> {
    pub(crate) image: &'a Path,
    pub(crate) size_mib: u64,
    pub(crate) at: &'a Path,
    pub(crate) owner: u32,
    /// With a key, a new image is encrypted. An existing one stays as it is.
    pub(crate) key: Option<&'a VolumeKey>,
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Mounted {
    pub(crate) is_encrypted: bool,
    /// Whether the disk must be remounted to get its new size.
    pub(crate) needs_remount: bool,
}

async fn tool(program: &str, words: &[&str]) -> io::Result<String> {
    output_of(program, &program::output(Command::new(program).args(words), Limit::PROGRESS).await?)
}

fn output_of(program: &str, done: &Output) -> io::Result<String> {
    if done.status.success() {
        return Ok(String::from_utf8_lossy(&done.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&done.stderr);
    Err(io::Error::other(format!("{program}: {}", stderr.lines().last().unwrap_or("it failed").trim())))
}

fn text(path: &Path) -> io::Result<&str> {
    path.to_str().ok_or_else(|| io::Error::other("a path is no text"))
}

fn is_mounted(at: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).map(|meta| meta.dev()).ok();
    let above = at.parent().and_then(device);
    device(at).is_some_and(|own| Some(own) != above)
}

struct Superblock {
    is_ext4: bool,
    size_bytes: u64,
}

impl Superblock {
    /// Reads the image's superblock. Returns `None` if the image has neither XFS nor ext4.
    fn read(image: &Path) -> io::Result<Option<Self>> {
        let mut start = [0; 2048];
        fs::File::open(image)?.read_exact_at(&mut start, 0)?;

        let digit = |number: u64, byte: &u8| number << 8 | u64::from(*byte);
        let xfs = |at: usize, bytes: usize| start[at..at + bytes].iter().fold(0, digit);
        let ext4 = |at: usize, bytes: usize| start[1024 + at..][..bytes].iter().rev().fold(0, digit);

        // XFS's superblock is big-endian, at the start. That of ext4 is little-endian, and 1 KiB further.
        if start.starts_with(b"XFSB") {
            let block_bytes = xfs(4, 4);
            let blocks = xfs(8, 8);
            return Ok(Some(Self { is_ext4: false, size_bytes: blocks.saturating_mul(block_bytes) }));
        }

        let magic = ext4(0x38, 2);
        if magic != u64::from(EXT4_MAGIC) {
            return Ok(None);
        }
        let blocks_low = ext4(0x4, 4);
        let blocks_high = ext4(0x150, 4);
        let blocks = blocks_high << 32 | blocks_low;
        Ok(Some(Self { is_ext4: true, size_bytes: blocks.saturating_mul(4096) }))
    }
}

fn is_encrypted(image: &Path, at: &Path) -> io::Result<bool> {
    if is_mounted(at) {
        return Ok(rustix::fs::statfs(at)?.f_type == rustix::fs::FsWord::from(EXT4_MAGIC));
    }
    Ok(Superblock::read(image)?.is_some_and(|superblock| superblock.is_ext4))
}

/// Whether an image that is not mounted at `at` is missing, has no file system, or is shorter than its file system.
pub(crate) fn is_lost(image: &Path, at: &Path) -> io::Result<bool> {
    if is_mounted(at) {
        return Ok(false);
    }

    match Superblock::read(image) {
        Ok(None) => Ok(true),
        Ok(Some(superblock)) => Ok(fs::metadata(image)?.len() < superblock.size_bytes),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) => {
            Ok(true)
        }
        Err(error) => Err(error),
    }
}

/// Moves a damaged image aside to make way for a new one. It may be the only remaining copy of the data, so
/// it is kept until [`discard_damaged`].
pub(crate) fn keep_damaged(image: &Path) -> io::Result<()> {
    if image.exists() { fs::rename(image, image.with_extension("damaged")) } else { Ok(()) }
}

pub(crate) fn discard_damaged(image: &Path) -> io::Result<()> {
    let damaged = image.with_extension("damaged");
    if damaged.exists() { fs::remove_file(damaged) } else { Ok(()) }
}

/// Ensures that the disk exists, has the given size and owner, and is mounted.
pub(crate) async fn ensure(disk: &Disk<'_>) -> io::Result<Mounted> {
    let Disk { image, size_mib, at, owner, key } = *disk;
    let size = size_mib << 20;
    let dir = image.parent().unwrap_or(image);
    if !is_mounted(at) {
        health::require_space(dir)?;
    }

    if !image.exists() {
        let half = image.with_extension("half");
        scp_host::file::create_private(&half)?.set_len(size)?;
        match key {
            Some(_) => encrypted::make(&half).await?,
            None => drop(tool("mkfs.xfs", &["-q", text(&half)?]).await?),
        }
        fs::rename(&half, image)?;
        sync_dir(dir)?;
    }

    if fs::metadata(image)?.mode() & 0o077 != 0 {
        // Set the mode each time, to cover images that release 0.2 created.
        fs::set_permissions(image, fs::Permissions::from_mode(0o600))?;
    }

    if is_encrypted(image, at)? {
        return encrypted::ensure(disk).await;
    }

    if !is_mounted(at) {
        make_dir(at)?;
        tool("mount", &["-o", &format!("loop,{MOUNT_OPTIONS}"), text(image)?, text(at)?]).await?;
        chown(at, Some(owner), Some(owner))?;
        scp_host::file::make_private_dir(at)?;
    }

    if rustix::fs::statvfs(at)?.f_flag.bits() & ST_NOSYMFOLLOW == 0 {
        // Remount with `nosymfollow`, which a disk that release 0.2 mounted lacks.
        tool("mount", &["-o", &format!("remount,bind,{MOUNT_OPTIONS}"), text(at)?]).await?;
    }

    let growing = image.with_extension("growing");
    if growing.exists() || fs::metadata(image)?.len() < size {
        // Write a marker first, so that an interrupted resize is retried.
        scp_host::file::replace(&growing, b"")?;
        extend(image, size)?;
        let device = tool("findmnt", &["-n", "-o", "SOURCE", "--mountpoint", text(at)?]).await?;
        tool("losetup", &["--set-capacity", device.trim()]).await?;
        tool("xfs_growfs", &[text(at)?]).await?;
        fs::remove_file(growing)?;
    }

    Ok(Mounted::default())
}

/// Extends an image and syncs it, because an image that is shorter than its file system counts as lost.
fn extend(image: &Path, size_bytes: u64) -> io::Result<()> {
    let file = fs::File::options().write(true).open(image)?;
    file.set_len(size_bytes)?;
    file.sync_all()
}

/// Unmounts the disk if it is mounted.
pub(crate) async fn release(at: &Path) -> io::Result<()> {
    unmount(&encrypted::copy_of(at)).await?;
    unmount(&encrypted::root_of(at)).await?;
    unmount(at).await
}

async fn unmount(at: &Path) -> io::Result<()> {
    // XFS that has shut down after an I/O error fails every `stat`.
    let has_failed = matches!(rustix::fs::stat(at), Err(rustix::io::Errno::IO));
    if has_failed || is_mounted(at) {
        tool("umount", &[text(at)?]).await?;
    }
    Ok(())
}
