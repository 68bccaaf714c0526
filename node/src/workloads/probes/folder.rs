//! Finds out whether a backup folder is outside this server. The mount table answers that without a request to a NAS, which
//! may be asleep or hung.

use std::{
    io,
    path::{Path, PathBuf},
};

use scp_backend::probe::FolderPlace;
use scp_model::Digest;

use crate::backups::schedules::folders::inspect_here;

const NETWORK_FILE_SYSTEMS: [&str; 10] = [
    "nfs",
    "nfs4",
    "cifs",
    "smb3",
    "ceph",
    "fuse.ceph-fuse",
    "fuse.glusterfs",
    "fuse.sshfs",
    "fuse.rclone",
    "fuse.s3fs",
];

pub(super) async fn place(folder: &str, repository: Digest) -> io::Result<FolderPlace> {
    let path = PathBuf::from(folder);
    let is_outside = tokio::task::spawn_blocking(move || {
        let mounts = String::from_utf8_lossy(&std::fs::read("/proc/self/mounts")?).into_owned();
        io::Result::Ok(
            is_outside(&mounts, &path) || path.canonicalize().is_ok_and(|real| is_outside(&mounts, &real)),
        )
    });

    Ok(if is_outside.await?? {
        FolderPlace::Outside
    } else if inspect_here(folder).await.flatten() == Some(repository) {
        FolderPlace::OwnDisk
    } else {
        FolderPlace::Absent
    })
}

fn is_outside(mounts: &str, path: &Path) -> bool {
    let above = mounts.lines().filter_map(|line| {
        let mut fields = line.split(' ');
        let source = fields.next()?;
        let point = fields.next()?.replace("\\040", " ");
        let kind = fields.next()?;
        path.starts_with(&point).then_some((point.len(), source, kind))
    });

    // Pick the deepest mount point above the folder. If it has several mounts, `max_by_key` returns the last,
    // which is the visible one.
    let Some((length, source, kind)) = above.max_by_key(|(length, ..)| *length) else { return false };
    let device =
        || Some(Path::new("/sys/class/block").join(Path::new(source).canonicalize().ok()?.file_name()?));
    let is_system_disk = length == "/".len();
    !is_system_disk
        && (NETWORK_FILE_SYSTEMS.contains(&kind) || device().is_some_and(|device| is_external(&device)))
}

/// Whether a block device in sysfs is attached by USB or iSCSI, directly or below LUKS or LVM.
fn is_external(device: &Path) -> bool {
    let real = device.canonicalize().unwrap_or_default();
    let mut lower = device.join("slaves").read_dir().into_iter().flatten().flatten().peekable();
    match lower.peek() {
        Some(_) => lower.all(|entry| is_external(&entry.path())),
        None => ["/usb", "/session"].iter().any(|bus| real.to_string_lossy().contains(bus)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_folder_below_a_mounted_nas_is_outside() {
        let mounts = "root / ext4 rw 0 0\nsystemd-1 /mnt/nas autofs rw 0 0\nnas:/a /mnt/nas nfs4 rw 0 0\n\
                      tmpfs /mnt/nas/local tmpfs rw 0 0\n//nas/b /mnt/town\\040hall cifs rw 0 0\n";
        for folder in ["/mnt/nas", "/mnt/nas/city", "/mnt/town hall/city"] {
            assert!(is_outside(mounts, Path::new(folder)), "{folder}");
        }

        for folder in ["/var/lib/scp/backups", "/mnt/nas2", "/mnt/nas/local/city"] {
            assert!(!is_outside(mounts, Path::new(folder)), "{folder}");
        }
    }
}
