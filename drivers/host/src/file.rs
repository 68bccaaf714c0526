//! Atomic, durable file writes: after a crash or a power cut, a file has its old content or its new content.
//! Also helpers for files and directories that may not exist.

use std::{
    fs::{self, File, Permissions},
    io::{self, Write},
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::Path,
    str::FromStr,
};

use tokio::runtime::{Handle, RuntimeFlavor};

/// Mode that lets other users, such as QEMU's, traverse a directory but not list it.
const DIR_MODE: u32 = 0o711;

/// Who can read a file. Only its owner can write it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readers {
    Owner,
    Everybody,
}

impl Readers {
    fn mode(self) -> u32 {
        match self {
            Self::Owner => 0o600,
            Self::Everybody => 0o644,
        }
    }
}

/// Runs work that blocks on a disk. A worker thread of `scpd`'s runtime first hands its other tasks to a new
/// thread; otherwise, on two cores, two syncs on a hung disk would make the node unresponsive.
fn wait_for_disk<T>(work: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(work),
        Ok(_) | Err(_) => work(),
    }
}

/// Turns the error for a missing file into `None`.
pub fn found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Treats a missing file as success, for removals.
pub fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    found(result).map(drop)
}

/// The names in a directory, or an empty list if it does not exist.
pub fn names(dir: &Path) -> io::Result<Vec<String>> {
    let entries = found(fs::read_dir(dir))?.into_iter().flatten();
    entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
}

/// The ids or numbers that name a directory's entries. Entries with other names, and unreadable ones, are skipped.
pub fn parsed_names<T: FromStr>(dir: &Path) -> io::Result<Vec<T>> {
    let entries = found(fs::read_dir(dir))?.into_iter().flatten().flatten();
    Ok(entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect())
}

/// Creates a directory that other users can pass through.
pub fn make_dir(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    fs::set_permissions(dir, Permissions::from_mode(DIR_MODE))
}

/// Creates a directory that only its owner can enter.
pub fn make_private_dir(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    fs::set_permissions(dir, Permissions::from_mode(0o700))
}

/// [`File::create`] for a file that only its owner reads.
pub fn create_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(Readers::Owner.mode()).open(path)
}

/// [`fs::write`] for a file that only its owner reads. It is neither atomic nor durable.
pub fn write_private(path: impl AsRef<Path>, content: impl AsRef<[u8]>) -> io::Result<()> {
    create_private(path.as_ref())?.write_all(content.as_ref())
}

/// [`make_dir`] for a directory that must survive a power cut. Its parent is durable already.
pub fn make_durable_dir(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    make_dir(dir)?;
    sync_dir(&dir.join(".."))
}

/// Makes the creation, renaming and removal of a directory's entries durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    wait_for_disk(|| File::open(dir)?.sync_all())
}

/// Replaces a small file that only its owner reads.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    replace_with(path, Readers::Owner, |file| file.write_all(content))
}

/// Replaces a small file that processes of other users read.
pub fn replace_public(path: &Path, content: &[u8]) -> io::Result<()> {
    replace_with(path, Readers::Everybody, |file| file.write_all(content))
}

/// Atomically replaces a file with what `write` writes. `write` gets a temporary file with the extension
/// `new`, which is then renamed, so the final file has the same inode.
pub fn replace_with(
    path: &Path,
    readers: Readers,
    write: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<()> {
    let temporary = path.with_extension("new");
    let replace = || {
        // Remove any temporary file that a crash left. Never open it, because in a tenant's directory it
        // could be a symlink.
        ignore_missing(fs::remove_file(&temporary))?;
        let mut file = File::options().write(true).create_new(true).mode(readers.mode()).open(&temporary)?;
        // The umask may have removed permissions.
        file.set_permissions(Permissions::from_mode(readers.mode()))?;
        write(&mut file)?;
        file.sync_all()?;
        fs::rename(&temporary, path)
    };

    wait_for_disk(|| replace().inspect_err(|_| drop(fs::remove_file(&temporary))))?;

    // The parent of a bare file name is the empty path, which cannot be opened.
    let parent = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    sync_dir(parent.unwrap_or(Path::new(".")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_write_keeps_the_old_content_and_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("settings");
        replace(&path, b"old").unwrap();

        let failed = replace_with(&path, Readers::Owner, |file| {
            file.write_all(b"half")?;
            Err(io::ErrorKind::StorageFull.into())
        });
        assert_eq!(failed.unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(fs::read(&path).unwrap(), b"old");
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_run_while_a_write_waits_for_its_disk() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("settings");
        let write = tokio::spawn(async move {
            replace_with(&path, Readers::Owner, |_| {
                let (release, hang) = std::sync::mpsc::channel();
                tokio::spawn(async move { release.send(()) });
                hang.recv_timeout(std::time::Duration::from_secs(60)).map_err(io::Error::other)
            })
        });
        write.await.unwrap().unwrap();
    }

    #[test]
    fn a_link_at_the_temporary_name_is_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let [path, other] = ["settings", "other"].map(|name| dir.path().join(name));
        fs::write(&other, b"untouched").unwrap();

        std::os::unix::fs::symlink(&other, path.with_extension("new")).unwrap();
        replace_public(&path, b"new").unwrap();
        assert_eq!(
            (fs::read(&path).unwrap(), fs::read(&other).unwrap()),
            (b"new".into(), b"untouched".into())
        );
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o644);
    }
}
