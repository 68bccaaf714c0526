//! Rotates an engine's log without losing a line, because PostgreSQL's [guard](crate::postgres::ack_guard) depends on them.
//!
//! The engine appends to the file and notices nothing. Space beyond the file's end is reserved, so lines are written while the
//! disk is full, too.
//!
//! Errors quote rows. The log of an encrypted member is therefore a link to a file in memory, and only its end is stored, encrypted.
//! The member's own disk is no place for it: the log is needed most when that disk is full or fails.

use std::{
    fs,
    io::{self, Seek},
    os::unix::fs::{MetadataExt, PermissionsExt, symlink},
    path::{Path, PathBuf},
};

use rustix::fs::{FallocateFlags, fallocate};
use scp_host::{
    file::{create_private, write_private},
    keys::Keyring,
};
use scp_model::encryption::keys::{KeyName, Wrapped};

use crate::engine::{after_hole, read_end};

const BYTES_MAX: u64 = 16 << 20;
/// Space reserved for the log. At least half of it is available when the disk fills up: some ten thousand
/// lines.
const RESERVED_BYTES: u64 = 8 << 20;
/// With less space than this, a log may have lost a line.
const SPACE_BYTES_MIN: u64 = 1 << 20;
/// The unit of `st_blocks`.
const SECTOR_BYTES: u64 = 512;

/// How much of a log is retained in memory. The sandbox is charged for it.
const IN_MEMORY_BYTES: u64 = 1 << 20;
/// How much of the log survives a reboot.
const STORED_BYTES: u64 = 64 << 10;

/// The log of an encrypted member.
pub(crate) struct Private<'a> {
    pub(crate) log: PathBuf,
    pub(crate) keys: &'a Keyring,
    pub(crate) key: KeyName,
}

impl Private<'_> {
    fn stored(&self) -> PathBuf {
        self.log.with_extension("log.sealed")
    }

    /// Redirects the engine's log to the in-memory file `memory`, carrying over its last lines. The engine must be stopped.
    pub(crate) fn move_to(&self, memory: &Path) -> io::Result<()> {
        if self.log.is_symlink() && self.log.exists() {
            return Ok(());
        }

        let read_stored = || self.keys.open(self.key, &Wrapped(fs::read(self.stored()).ok()?)).ok()?;
        let last_lines = read_end(&self.log, STORED_BYTES).ok().or_else(read_stored).unwrap_or_default();
        write_private(memory, last_lines)?;

        if !self.log.is_symlink() {
            let link = self.log.with_extension("link");
            let _ = fs::remove_file(&link);
            let _ = fs::remove_file(self.log.with_extension("log.1"));
            symlink(memory, &link)?;
            fs::rename(link, &self.log)?;
        }

        Ok(())
    }

    /// Stores the end of the log if it has changed. It is not synced: a slow disk must not delay the member.
    pub(crate) fn store(&self) -> io::Result<()> {
        let changed_at = |path: &Path| fs::metadata(path).and_then(|metadata| metadata.modified()).ok();
        if !self.log.is_symlink() || changed_at(&self.log) < changed_at(&self.stored()) {
            return Ok(());
        }

        let sealed =
            self.keys.wrap(self.key, &read_end(&self.log, STORED_BYTES)?).map_err(io::Error::other)?;
        let new = self.log.with_extension("log.new");
        write_private(&new, sealed.0)?;
        fs::rename(new, self.stored())
    }
}

/// Frees the start of a log by punching a hole. The file's length is unchanged, so readers' offsets stay valid.
fn punch_start(log: &fs::File, length: u64) -> io::Result<()> {
    let bytes = length.saturating_sub(IN_MEMORY_BYTES).max(1);
    Ok(fallocate(log, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 0, bytes)?)
}

/// Rotates a large log to `NAME.log.1`, and preallocates disk space for the next lines.
pub(crate) fn maintain(log: &Path) -> io::Result<()> {
    let Ok(metadata) = fs::metadata(log) else { return Ok(()) };

    // Make the log private: error messages quote tenants' rows, and release 0.3 left it world-readable.
    if metadata.mode() & 0o077 != 0 {
        let private = |path: &Path| fs::set_permissions(path, fs::Permissions::from_mode(0o600));
        let _ = private(&log.with_extension("log.1"));
        private(log)?;
    }

    let mut file = fs::File::options().read(true).write(true).open(log)?;
    if log.is_symlink() {
        let is_large = metadata.blocks() * SECTOR_BYTES > 2 * IN_MEMORY_BYTES;
        return if is_large { punch_start(&file, metadata.len()) } else { Ok(()) };
    }

    let start = after_hole(&file, 0);
    let bytes = metadata.len().saturating_sub(start);
    if bytes > BYTES_MAX {
        file.seek(io::SeekFrom::Start(start))?;
        let end = start + io::copy(&mut file, &mut create_private(&log.with_extension("log.1"))?)?;
        // Cut off the start of the file, which only ext4 and XFS support. Truncating the file would lose the
        // lines that were appended since it was copied.
        let whole_blocks_bytes = (end - 1) / metadata.blksize() * metadata.blksize();
        fallocate(&file, FallocateFlags::COLLAPSE_RANGE, 0, whole_blocks_bytes)
            .or_else(|_| punch_start(&file, end))?;
    } else if metadata.blocks() * SECTOR_BYTES < bytes + RESERVED_BYTES / 2 {
        // Ignore errors: on a full disk, the space that is already reserved remains.
        let _ = fallocate(file, FallocateFlags::KEEP_SIZE, metadata.len(), RESERVED_BYTES);
    }

    Ok(())
}

/// Whether the engine can append to a log, in its reserve or in free space.
pub(crate) fn has_space(log: &fs::File, metadata: &fs::Metadata) -> io::Result<bool> {
    if metadata.blocks() * SECTOR_BYTES >= metadata.len() + SPACE_BYTES_MIN {
        return Ok(true);
    }
    let disk = rustix::fs::fstatvfs(log)?;
    // A file system in memory that has no limit reports no blocks.
    Ok(disk.f_blocks == 0 || disk.f_bavail * disk.f_frsize >= SPACE_BYTES_MIN)
}

#[cfg(test)]
pub(crate) mod tests {
    use std::{io::Write, process::Command};

    use super::*;

    /// Runs the test on a small ext4 file system.
    pub(crate) fn on_ext4(test: impl FnOnce(&Path)) {
        let dir = tempfile::tempdir().unwrap();
        let script = "mkdir root && mke2fs -q -t ext4 -m 0 -b 4096 image 64M && mount -o loop image root";
        assert!(Command::new("sh").args(["-c", script]).current_dir(&dir).status().unwrap().success());

        // The open directory keeps the lazily unmounted file system alive only until the test ends.
        let root = fs::File::open(dir.path().join("root")).unwrap();
        assert!(
            Command::new("umount").arg("--lazy").arg(dir.path().join("root")).status().unwrap().success()
        );
        test(Path::new(&format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&root))));
    }

    #[test]
    fn a_private_log_is_stored_encrypted_and_outlasts_a_reboot() {
        let (disk, run, keys) =
            (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap(), Keyring::for_tests());
        let key = KeyName { project: Default::default(), resource: Default::default() };
        let (log, memory) =
            (Private { log: disk.path().join("engine.log"), keys: &keys, key }, run.path().join("out"));
        fs::write(&log.log, "Failing row contains (Ana)").unwrap();
        fs::write(disk.path().join("engine.log.1"), "Ana").unwrap();
        log.move_to(&memory).and_then(|()| log.store()).unwrap();
        fs::remove_file(&memory).unwrap();
        for file in fs::read_dir(disk.path()).unwrap() {
            assert!(!fs::read(file.unwrap().path()).unwrap_or_default().windows(3).any(|it| it == b"Ana"));
        }
        log.move_to(&memory).unwrap();
        assert_eq!(fs::read_to_string(&log.log).unwrap(), "Failing row contains (Ana)");

        fs::write(&memory, vec![b'x'; 3 << 20]).unwrap();
        maintain(&log.log).unwrap();
        assert!(fs::metadata(&memory).unwrap().blocks() * SECTOR_BYTES < 2 * IN_MEMORY_BYTES);
        assert_eq!(read_end(&log.log, u64::MAX).unwrap(), vec![b'x'; IN_MEMORY_BYTES as usize]);
    }

    #[test]
    fn lines_survive_a_rotation_and_a_full_disk() {
        on_ext4(|root| {
            let path = root.join("engine.log");
            let mut engine = fs::File::options().create(true).append(true).open(&path).unwrap();
            engine.write_all(&vec![b'x'; BYTES_MAX as usize]).unwrap();
            engine.write_all(b"\nlast line\n").unwrap();
            maintain(&path).unwrap();
            assert_eq!(fs::read(&path).unwrap(), b"\nlast line\n");
            assert!(fs::metadata(root.join("engine.log.1")).unwrap().len() > BYTES_MAX);

            maintain(&path).unwrap();
            let mut other = fs::File::create(root.join("other")).unwrap();
            while other.write_all(&[0; 4096]).is_ok() {}
            maintain(&path).unwrap();
            engine.write_all(&vec![b'y'; 1 << 20]).unwrap();
            engine.sync_all().unwrap();
        });
    }
}
