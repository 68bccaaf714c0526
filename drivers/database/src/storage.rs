//! A member's storage: its own file system in an image file on the node, so a tenant can fill only that one. The file system is
//! XFS, which can grow while mounted.
//!
//! The engine owns the files, and `scpd` reads and writes some of them as root. The mount therefore has `nosymfollow`: the kernel
//! follows no symbolic link in it.

use std::{
    fs, io,
    os::unix::fs::{FileExt, MetadataExt, PermissionsExt, chown},
    path::Path,
};

use scp_host::file::make_dir;
use tokio::process::Command;

const MOUNT_OPTIONS: &str = "nosuid,nodev,noatime,nosymfollow";
/// The flag by which `statvfs` shows `nosymfollow`.
const ST_NOSYMFOLLOW: u64 = 0x2000;

async fn tool(program: &str, words: &[&str]) -> io::Result<String> {
    let done = Command::new(program).args(words).output().await?;
    if done.status.success() {
        return Ok(String::from_utf8_lossy(&done.stdout).into_owned());
    }
    let said = String::from_utf8_lossy(&done.stderr);
    Err(io::Error::other(format!("{program}: {}", said.lines().last().unwrap_or("it failed").trim())))
}

fn text(path: &Path) -> io::Result<&str> {
    path.to_str().ok_or_else(|| io::Error::other("a path is no text"))
}

fn is_mounted(at: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).map(|meta| meta.dev()).ok();
    let above = at.parent().and_then(device);
    device(at).is_some_and(|own| Some(own) != above)
}

/// Whether an image that is not mounted at `at` is missing, has no file system, or is shorter than its file system.
pub(crate) fn is_lost(image: &Path, at: &Path) -> io::Result<bool> {
    if is_mounted(at) {
        return Ok(false);
    }
    let (mut magic, mut block_bytes, mut blocks) = ([0; 4], [0; 4], [0; 8]);
    let read_superblock = fs::File::open(image).and_then(|file| {
        file.read_exact_at(&mut magic, 0)?;
        file.read_exact_at(&mut block_bytes, 4)?;
        file.read_exact_at(&mut blocks, 8)?;
        Ok(file.metadata()?.len())
    });
    let size = u64::from_be_bytes(blocks).saturating_mul(u32::from_be_bytes(block_bytes).into());
    match read_superblock {
        Ok(length) => Ok(magic != *b"XFSB" || length < size),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) => {
            Ok(true)
        }
        Err(error) => Err(error),
    }
}

/// Makes way for a new image. The damaged one may be all that is left, so it stays until [`discard_damaged`].
pub(crate) fn keep_damaged(image: &Path) -> io::Result<()> {
    if image.exists() { fs::rename(image, image.with_extension("damaged")) } else { Ok(()) }
}

pub(crate) fn discard_damaged(image: &Path) -> io::Result<()> {
    let damaged = image.with_extension("damaged");
    if damaged.exists() { fs::remove_file(damaged) } else { Ok(()) }
}

/// Has it there, of that size, mounted and owned by that user.
pub(crate) async fn ensure(image: &Path, size_mib: u64, at: &Path, owner: u32) -> io::Result<()> {
    let size = size_mib << 20;
    if !image.exists() {
        let half = image.with_extension("half");
        fs::File::create(&half)?.set_len(size)?;
        tool("mkfs.xfs", &["-q", text(&half)?]).await?;
        fs::rename(&half, image)?;
    }
    if fs::metadata(image)?.mode() & 0o077 != 0 {
        // Also one that release 0.2 created.
        fs::set_permissions(image, fs::Permissions::from_mode(0o600))?;
    }
    if !is_mounted(at) {
        make_dir(at)?;
        tool("mount", &["-o", &format!("loop,{MOUNT_OPTIONS}"), text(image)?, text(at)?]).await?;
        chown(at, Some(owner), Some(owner))?;
    }
    if rustix::fs::statvfs(at)?.f_flag.bits() & ST_NOSYMFOLLOW == 0 {
        // Release 0.2 mounted it.
        tool("mount", &["-o", &format!("remount,bind,{MOUNT_OPTIONS}"), text(at)?]).await?;
    }
    let growing = image.with_extension("growing");
    if growing.exists() || fs::metadata(image)?.len() < size {
        // A growth that is broken off is begun again.
        fs::File::create(&growing)?;
        fs::File::options().write(true).open(image)?.set_len(size)?;
        let device = tool("findmnt", &["-n", "-o", "SOURCE", "--mountpoint", text(at)?]).await?;
        tool("losetup", &["--set-capacity", device.trim()]).await?;
        tool("xfs_growfs", &[text(at)?]).await?;
        fs::remove_file(growing)?;
    }
    Ok(())
}

/// Whether it is there or not, it is not mounted afterwards.
pub(crate) async fn release(at: &Path) -> io::Result<()> {
    if is_mounted(at) {
        tool("umount", &[text(at)?]).await?;
    }
    Ok(())
}
