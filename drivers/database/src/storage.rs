//! What a member keeps: a file system of its own in a file of the node. A tenant fills that one and no other. It is XFS, which
//! grows while it is used.

use std::{
    fs, io,
    os::unix::fs::{MetadataExt, chown},
    path::Path,
};

use scp_host::file::make_dir;
use tokio::process::Command;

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

/// Has it there, of that size, mounted and owned by that user.
pub(crate) async fn ensure(image: &Path, size_mib: u64, (at, owner): (&Path, u32)) -> io::Result<()> {
    let size = size_mib << 20;
    if !image.exists() {
        let half = image.with_extension("half");
        fs::File::create(&half)?.set_len(size)?;
        tool("mkfs.xfs", &["-q", text(&half)?]).await?;
        fs::rename(&half, image)?;
    }
    if !is_mounted(at) {
        make_dir(at)?;
        tool("mount", &["-o", "loop,nosuid,nodev,noatime", text(image)?, text(at)?]).await?;
        chown(at, Some(owner), Some(owner))?;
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
