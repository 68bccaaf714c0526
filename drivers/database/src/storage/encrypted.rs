//! The encrypted disk of a member: ext4 with fscrypt, which encrypts the contents and names of files with AES-256-XTS and CTS.
//!
//! ```text
//!   image ─mount─▶ AT.root ─add the key─▶ bind AT.root/data at AT ─▶ unmount AT.root
//! ```
//! fscrypt cannot encrypt a file system's root, so only a directory of it is mounted. The kernel forgets the key with the last
//! unmount. Sizes, times and owners of files are not encrypted.
//!
//! # Guarantees
//! - A wrong key mounts nothing: the kernel compares it with the directory's policy.
//! - A conversion leaves the old image untouched until one rename replaces it with a complete, synced copy.
//! - A tool outlives a cancelled caller and a crash of `scpd`. Those that write to the image therefore hold its `flock`.

use std::{
    fs, io,
    os::unix::fs::{OpenOptionsExt, chown},
    path::{Path, PathBuf},
    time::Duration,
};

use scp_host::{
    file::{make_dir, replace, sync_dir},
    keys::VolumeKey,
    program::{self, Limit},
};
use tokio::{process::Command, time::sleep};

use super::{Disk, MOUNT_OPTIONS, Mounted, is_mounted, output_of, text, tool, unmount};

/// Options for `mkfs`. With `meta_bg`, nothing is moved when the file system grows. Metadata has checksums,
/// so inode tables need not be zeroed.
const MKFS_OPTIONS: &str = "-q -F -t ext4 -T default -b 4096 -m 0 -O encrypt,metadata_csum,meta_bg,^resize_inode \
                            -E nodiscard,lazy_itable_init=1,lazy_journal_init=1";
/// Content of the resize marker file if the file system could not grow while mounted.
const GROWS_UNMOUNTED: &[u8] = b"unmounted";
/// Space that a conversion leaves free on the server's disk.
const SPARE_BYTES: u64 = 256 << 20;
const DETACH_POLLS: u32 = 50;
const DETACH_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The temporary mount point of the file system's root, which is used until the encrypted directory is bind-mounted at `at`.
pub(super) fn root_of(at: &Path) -> PathBuf {
    at.with_extension("root")
}

/// The mount point of the new disk while an unencrypted disk is converted to an encrypted one.
pub(super) fn copy_of(at: &Path) -> PathBuf {
    at.with_extension("copy")
}

fn unfinished(image: &Path) -> PathBuf {
    image.with_extension("encrypting")
}

pub(super) async fn make(image: &Path) -> io::Result<()> {
    let words: Vec<&str> = MKFS_OPTIONS.split_whitespace().chain([text(image)?]).collect();
    tool("mke2fs", &words).await.map(drop)
}

async fn unlock(dir: &Path, key: &VolumeKey) -> io::Result<()> {
    let dir = dir.to_owned();
    let key = key.clone();
    let unlocked = tokio::task::spawn_blocking(move || scp_host::fscrypt::unlock(&dir, &key)).await?;
    unlocked.map_err(|error| io::Error::other(format!("its disk does not accept the project's key: {error}")))
}

async fn mount(image: &Path, at: &Path, key: &VolumeKey, owner: u32) -> io::Result<()> {
    let root = root_of(at);
    let options = format!("loop,noinit_itable,errors=remount-ro,data_err=abort,{MOUNT_OPTIONS}");
    let image = text(image)?;
    let data = root.join("data");
    make_dir(at)?;
    make_dir(&root)?;
    tool("flock", &[image, "mount", "-t", "ext4", "-o", &options, image, text(&root)?]).await?;

    let bind = async {
        if !data.exists() {
            fs::create_dir(&data)?;
        }
        unlock(&data, key).await?;
        chown(&data, Some(owner), Some(owner))?;
        scp_host::file::make_private_dir(&data)?;
        tool("flock", &[image, "mount", "--bind", text(&data)?, text(at)?]).await
    };

    let bound = bind.await;
    unmount(&root).await?;
    bound.map(drop)
}

pub(super) async fn ensure(disk: &Disk<'_>) -> io::Result<Mounted> {
    let Disk { image, size_mib, at, owner, key } = *disk;
    let growing = image.with_extension("growing");
    if fs::metadata(image)?.len() < size_mib << 20 {
        replace(&growing, b"")?;
        super::extend(image, size_mib << 20)?;
    }
    if !is_mounted(at) {
        // Wait for any tool that an earlier attempt left running, because it may be about to mount the image.
        tool("flock", &[text(image)?, "true"]).await?;
    }

    if !is_mounted(at) {
        let key = key.ok_or_else(|| io::Error::other("its disk is encrypted, and the database is not"))?;
        unmount(&root_of(at)).await?;
        if growing.exists() && detach(image, at).await? {
            grow_unmounted(text(image)?).await?;
            fs::remove_file(&growing)?;
        }
        mount(image, at, key, owner).await?;
    } else if fs::read(&growing).is_ok_and(|marker| marker.is_empty()) {
        match grow_mounted(text(image)?, at).await {
            Ok(()) => fs::remove_file(&growing)?,
            Err(error) => {
                tracing::info!(%error, "a member's disk does not grow while mounted, so the member will restart");
                replace(&growing, GROWS_UNMOUNTED)?;
            }
        }
    }

    Ok(Mounted { is_encrypted: true, needs_remount: growing.exists() })
}

/// Grows a mounted file system. Needs `CAP_SYS_RESOURCE`, which a container may lack.
async fn grow_mounted(image: &str, at: &Path) -> io::Result<()> {
    let device = tool("findmnt", &["-n", "--nofsroot", "-o", "SOURCE", "--mountpoint", text(at)?]).await?;
    tool("losetup", &["--set-capacity", device.trim()]).await?;
    tool("flock", &[image, "resize2fs", device.trim()]).await.map(drop)
}

/// Grows an unmounted file system. It runs e2fsck first, because resize2fs marks the file system as faulty
/// until it has finished, and may have crashed.
async fn grow_unmounted(image: &str) -> io::Result<()> {
    let checked =
        program::output(Command::new("flock").args([image, "e2fsck", "-p", image]), Limit::PROGRESS).await?;
    // Exit code 1 means that e2fsck corrected something.
    if checked.status.code() != Some(1) {
        output_of("e2fsck", &checked)?;
    }
    tool("flock", &[image, "resize2fs", "-f", image]).await.map(drop)
}

/// Unmounts the image in other mount namespaces, such as QEMU's. Returns whether nothing uses it any more.
async fn detach(image: &Path, at: &Path) -> io::Result<bool> {
    super::health::detach(at).await?;
    for _ in 0..DETACH_POLLS {
        if tool("losetup", &["--associated", text(image)?]).await?.is_empty() {
            return Ok(true);
        }
        sleep(DETACH_POLL_INTERVAL).await;
    }

    Ok(false)
}

/// Checks that the server's disk can hold a second copy of the member's files.
pub(crate) fn has_room_to_convert(image: &Path, at: &Path) -> io::Result<()> {
    let inner = rustix::fs::statvfs(at)?;
    let outer = rustix::fs::statvfs(image)?;
    let needed = (inner.f_blocks - inner.f_bfree) * inner.f_frsize + SPARE_BYTES;
    let available = outer.f_bavail * outer.f_frsize;
    if available >= needed || unfinished(image).exists() {
        return Ok(());
    }
    Err(io::Error::other(format!("its server needs {} GiB of free space", needed.div_ceil(1 << 30))))
}

/// Replaces a mounted, unencrypted disk that nobody uses with an encrypted copy, which is not mounted afterwards.
pub(crate) async fn convert(disk: &Disk<'_>) -> io::Result<()> {
    discard_copy(disk).await?;
    let converted = copy_and_replace(disk).await;
    if converted.is_err() {
        discard_copy(disk).await?;
    }
    converted
}

async fn discard_copy(disk: &Disk<'_>) -> io::Result<()> {
    let image = unfinished(disk.image);
    if image.exists() {
        tool("flock", &[text(&image)?, "true"]).await?;
    }
    unmount(&copy_of(disk.at)).await?;
    unmount(&root_of(disk.at)).await?;
    if image.exists() { fs::remove_file(image) } else { Ok(()) }
}

async fn copy_and_replace(disk: &Disk<'_>) -> io::Result<()> {
    let image = unfinished(disk.image);
    let at = copy_of(disk.at);
    let key = match disk.key {
        Some(key) if is_mounted(disk.at) => key,
        _ => return Err(io::Error::other("its disk is not mounted, or has no key")),
    };

    let file = fs::File::options().write(true).create_new(true).mode(0o600).open(&image)?;
    file.set_len(disk.size_mib << 20)?;
    make(&image).await?;
    mount(&image, &at, key, disk.owner).await?;

    let mut copy = Command::from(scp_host::priority::background("cp"));
    copy.args(["--archive", "--no-target-directory"]).arg(disk.at).arg(&at).kill_on_drop(true);
    output_of("cp", &program::output(&mut copy, Limit::PROGRESS).await?)?;

    // Sync explicitly, because an unmount does not report write errors.
    tool("sync", &["--file-system", text(&at)?]).await?;
    unmount(&at).await?;
    tokio::fs::File::from_std(file).sync_all().await?;
    unmount(disk.at).await?;
    fs::rename(&image, disk.image)?;
    disk.image.parent().map_or(Ok(()), sync_dir)
}

#[cfg(test)]
mod tests {
    use std::{os::unix::fs::MetadataExt, process::Stdio};

    use tokio::io::AsyncReadExt;

    use super::*;
    use crate::storage;

    const MARKER: &str = "Maria-da-Silva-1953";
    const OWNER: u32 = 4242;

    /// Runs the test again in a mount namespace of its own: the namespaces of other tests would keep its mounts alive.
    fn has_run_in_own_namespace() -> bool {
        const INSIDE: &str = "SCP_OWN_MOUNTS";

        if std::env::var_os(INSIDE).is_some() {
            return false;
        }

        let mut again = std::process::Command::new("unshare");
        again
            .arg("--mount")
            .arg(std::env::current_exe().unwrap())
            .arg("a_converted_disk_keeps")
            .env(INSIDE, "1");

        let printed = String::from_utf8(again.output().unwrap().stdout).unwrap();
        assert!(printed.contains("ok. 1 passed"), "{printed}");

        true
    }

    /// Whether the image contains the marker. Reads only the parts that were written.
    fn has_marker(image: &Path) -> bool {
        let search = r#"tar --sparse -cf - "$0" 2>/dev/null | grep -qaF "$1""#;
        std::process::Command::new("sh")
            .args(["-c", search])
            .arg(image)
            .arg(MARKER)
            .status()
            .unwrap()
            .success()
    }

    #[tokio::test]
    async fn a_converted_disk_keeps_its_files_grows_and_opens_only_with_its_key() {
        if has_run_in_own_namespace() {
            return;
        }
        let server = tempfile::tempdir().unwrap();
        let (image, at) = (server.path().join("disk.img"), server.path().join("data"));
        let (key, other) =
            (VolumeKey::from_bytes(std::array::from_fn(|at| at as u8)), VolumeKey::from_bytes([2; 64]));
        let plain = Disk { image: &image, size_mib: 300, at: &at, owner: OWNER, key: None };
        let disk = Disk { key: Some(&key), ..plain };
        storage::ensure(&plain).await.unwrap();
        let file = at.join(MARKER);
        fs::write(&file, MARKER).unwrap();
        chown(&file, Some(OWNER), None).unwrap();
        storage::release(&at).await.unwrap();
        assert!(has_marker(&image));

        // Simulate the leftover of an interrupted conversion, and then a conversion that fails because the disk is in use.
        assert!(!storage::ensure(&disk).await.unwrap().is_encrypted);
        fs::write(unfinished(&image), "half").unwrap();
        let in_use = fs::File::open(&file).unwrap();
        assert!(convert(&disk).await.is_err() && !unfinished(&image).exists());
        assert_eq!(io::read_to_string(in_use).unwrap(), MARKER);

        convert(&disk).await.unwrap();
        assert!(!has_marker(&image) && !storage::is_lost(&image, &at).unwrap());
        for wrong in [plain, Disk { key: Some(&other), ..plain }] {
            assert!(storage::ensure(&wrong).await.is_err() && !is_mounted(&at) && !is_mounted(&root_of(&at)));
        }
        assert!(storage::ensure(&disk).await.unwrap().is_encrypted);

        // Another mount namespace holds a copy of the mount, as QEMU's does.
        let mut holder = Command::new("unshare");
        holder.args(["--mount", "sh", "-c", "echo; exec cat"]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut holder = holder.kill_on_drop(true).spawn().unwrap();
        holder.stdout.as_mut().unwrap().read_u8().await.unwrap();
        storage::release(&at).await.unwrap();
        assert!(!storage::ensure(&Disk { size_mib: 400, ..disk }).await.unwrap().needs_remount);

        let larger = Disk { size_mib: 600, ..disk };
        if storage::ensure(&larger).await.unwrap().needs_remount {
            storage::release(&at).await.unwrap();
            assert!(!storage::ensure(&larger).await.unwrap().needs_remount);
        }
        let mounted = rustix::fs::statvfs(&at).unwrap();
        assert!(mounted.f_blocks * mounted.f_frsize > 500 << 20);
        assert_ne!(mounted.f_flag.bits() & storage::ST_NOSYMFOLLOW, 0);
        assert_eq!(
            (fs::read_to_string(&file).unwrap().as_str(), fs::metadata(&file).unwrap().uid()),
            (MARKER, OWNER)
        );

        storage::release(&at).await.unwrap();
        fs::File::options().write(true).open(&image).unwrap().set_len(100 << 20).unwrap();
        assert!(storage::is_lost(&image, &at).unwrap());
    }
}
