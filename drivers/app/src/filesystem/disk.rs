//! An instance's own disk, which is encrypted and [temporary](scp_host::fscrypt), and the overlays whose writes go to it.

use std::{
    ffi::CString,
    fs::{self, File},
    io,
    os::unix::fs::chown,
    path::{Path, PathBuf},
};

use rustix::mount::{MountFlags, mount};
use scp_host::{context::Context, file::ignore_missing, fscrypt};
use scp_model::app::order::Work;
use tokio::task::spawn_blocking;

use crate::{
    layout::{Paths, Spec},
    tree::through,
};

pub(super) async fn create(spec: &Spec) -> io::Result<()> {
    let paths = spec.paths();
    let limits = &spec.config.limits;
    let mib = if matches!(spec.order.work, Work::Build(_)) {
        // A pull also holds the live release's layers.
        let releases = if spec.inputs.base.is_some() { 2 } else { 1 };
        releases * spec.build_mib(limits.build_disk_mib)
    } else {
        limits.disk_mib
    };
    mount_temporary(paths.new_image(), paths.disk(), mib).await
}

pub(crate) async fn mount_temporary(image: PathBuf, at: PathBuf, size_mib: u64) -> io::Result<()> {
    spawn_blocking(move || fscrypt::mount_temporary(&image, &at, size_mib)).await?
}

/// Fails if the server had no space for the files of a temporary disk.
pub(crate) async fn flush(at: PathBuf) -> io::Result<()> {
    spawn_blocking(move || fscrypt::flush(&at)).await?
}

/// Detaches a temporary disk with all nested mounts. It does not block on an unresponsive share.
pub(crate) async fn unmount(at: PathBuf) -> io::Result<()> {
    // Use a blocking thread, because unmounting writes to the disk's image, and frees many blocks.
    spawn_blocking(move || fscrypt::unmount(&at)).await?
}

/// Whether the instance's disk has lost writes, and the server has space for a new one. The image is sparse, so a full server
/// fails writes that ext4 has already accepted: those files later read as zeros.
pub(crate) fn needs_new_disk(paths: &Paths) -> bool {
    const FREE_BYTES_MIN: u64 = 64 << 20;

    if has_ext4_problems(&paths.disk()) != Some(true) {
        return false;
    }
    rustix::fs::statvfs(&paths.data)
        .is_ok_and(|stats| stats.f_bavail.saturating_mul(stats.f_frsize) >= FREE_BYTES_MIN)
}

/// Whether the file system at `mount_point` has counted an error or a warning. `None` if its device is not found.
pub(super) fn has_ext4_problems(mount_point: &Path) -> Option<bool> {
    let device = rustix::fs::stat(mount_point).ok()?.st_dev;
    let major = rustix::fs::major(device);
    let minor = rustix::fs::minor(device);
    let device_dir = fs::read_link(format!("/sys/dev/block/{major}:{minor}")).ok()?;
    let counters = Path::new("/sys/fs/ext4").join(device_dir.file_name()?);

    // Check ext4's warning counter too, because it counts a failed write of file data as a warning and not as an error.
    let is_raised = |name| fs::read_to_string(counters.join(name)).is_ok_and(|count| count.trim() != "0");
    Some(is_raised("errors_count") || is_raised("warning_count"))
}

/// Mounts a writable view of `lower`, whose top directory belongs to `owner`.
pub(super) fn overlay(paths: &Paths, lower: &Path, at: &Path, owner: u32) -> io::Result<()> {
    let layers = (0..).map(|number| paths.layers(number)).find(|dir| !dir.exists());
    let layers = layers.expect("there are more numbers than directories");
    let upper = layers.join("upper");
    let work = layers.join("work");
    fs::create_dir_all(&upper)?;
    fs::create_dir(&work)?;
    chown(&upper, Some(owner), Some(owner))?;
    mount_overlay([File::open(lower)?, File::open(upper)?, File::open(work)?], at)
}

/// Mounts an overlay. `dirs` are the lower, upper and work directories.
pub(super) fn mount_overlay(dirs: [File; 3], at: &Path) -> io::Result<()> {
    // Refer to the directories by descriptor, because a comma or colon in a path would be parsed as a
    // separator in the mount options.
    let [lower, upper, work] = dirs.each_ref().map(|dir| through(dir).display().to_string());

    // Without `redirect_dir`, the package's directories could not be renamed.
    // With `index` or `metacopy`, an upper directory would be tied to one node's copy of the lower one.
    let features = "redirect_dir=on,index=off,metacopy=off";
    let options = CString::new(format!("lowerdir={lower},upperdir={upper},workdir={work},{features}"))?;
    mount("overlay", at, "overlay", MountFlags::NOSUID | MountFlags::NODEV, options.as_c_str())
        .context("cannot mount an overlay file system")
}

/// Kills the sandbox, and removes its mounts and its disk. After it, only a build's result is mounted below the instance's
/// directories.
pub(crate) async fn release(paths: &Paths) -> io::Result<()> {
    for service in paths.services()? {
        scp_host::process::kill(&service.pid()).await?;
        release_one(&service).await?;
    }
    release_one(paths).await
}

async fn release_one(paths: &Paths) -> io::Result<()> {
    paths.sandboxes.remove(&paths.sandbox).await?;
    unmount(paths.disk()).await.context("cannot unmount an instance's disk")?;
    let [plain_disk, _] = paths.plain_files();
    ignore_missing(tokio::fs::remove_file(plain_disk).await)
}
