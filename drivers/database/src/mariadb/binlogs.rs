//! A member's binlog files: their list, their removal, and their numbers.
//!
//! The list comes from the engine's index, and each closed file is read once. A poll therefore costs the same at any age.
//!
//! # Numbers
//! After `binlog.999999` comes `binlog.1000000`. Semi-synchronous replication compares these names as text, so a primary that
//! passed that point would take every commit for acknowledged. A member that gets near it therefore restarts as a replica, and
//! continues with ten digits, which last for two thousand years at a file a minute.

use std::{
    collections::BTreeSet,
    fs, io,
    ops::Range,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

use tokio::{
    sync::{Mutex, watch},
    task::spawn_blocking,
};

use super::{binlog, client::Client, config};
use crate::engine::Site;

/// If the newest binlog's file number is in this range, the member skips to the end of the range, because semi-synchronous
/// replication breaks at the step from six digits to seven. At one file a minute, it has ten weeks to do so.
const SKIPPED_NUMBERS: Range<u64> = 900_000..1_000_000_000;
/// Maximum number of archived files retained for absent replicas: two days at one file a minute. They are
/// kept no longer than a week.
const FILES_MAX: usize = 2 * 24 * 60;
const AGE_MAX: Duration = Duration::from_secs(7 * 24 * 3600);
/// The file system has one inode per this many bytes, so a smaller file counts as this large.
const BYTES_PER_INODE: u64 = 16 << 10;
/// Maximum number of files per purge, during which the engine cannot start a new file.
const PURGED_AT_ONCE_MAX: usize = 500;

#[derive(Debug, Clone, Copy)]
pub(super) struct Binlog {
    number: u64,
    pub(super) bytes: u64,
    /// The last transaction in the preceding binlog files.
    pub(super) before: u64,
    modified: SystemTime,
}

fn name(number: u64) -> String {
    format!("binlog.{number:06}")
}

impl Binlog {
    pub(super) fn name(&self) -> String {
        name(self.number)
    }
}

#[derive(Clone, Default)]
struct Listing {
    /// The size and modification time of the binlog index file when it was last read.
    index: Option<(u64, SystemTime)>,
    files: Vec<Binlog>,
}

fn size_and_modified(path: &Path) -> io::Result<(u64, SystemTime)> {
    fs::metadata(path).and_then(|file| Ok((file.len(), file.modified()?)))
}

fn indexed_numbers(dir: &Path) -> io::Result<BTreeSet<u64>> {
    let index = fs::read_to_string(dir.join("binlog.index"))?;
    Ok(index.lines().filter_map(|line| line.rsplit_once('.')?.1.parse().ok()).collect())
}

impl Listing {
    fn refreshed(mut self, dir: &Path) -> io::Result<Self> {
        let index = Some(size_and_modified(&dir.join("binlog.index"))?);
        if index == self.index
            && let Some(open) = self.files.last_mut()
        {
            (open.bytes, open.modified) = size_and_modified(&dir.join(open.name()))?;
            return Ok(self);
        }

        // Read the last file again, because it was still open at the previous listing.
        self.files.pop();
        let describe = |number: u64| {
            if let Ok(known) = self.files.binary_search_by_key(&number, |file| file.number) {
                return Ok(self.files[known]);
            }
            let path = dir.join(name(number));
            let (bytes, modified) = size_and_modified(&path)?;
            Ok(Binlog { number, bytes, before: binlog::before(&path)?, modified })
        };
        let files = indexed_numbers(dir)?.into_iter().map(describe).collect::<io::Result<_>>()?;
        Ok(Self { index, files })
    }
}

#[derive(Clone, Copy)]
struct Limits {
    bytes: u64,
    /// The limit on the binlogs' total size while the oldest file is not archived yet.
    unarchived_bytes: u64,
}

/// Returns how many of the oldest files to remove. The open file is never removed.
fn count_excess(files: &[Binlog], archived: u64, limits: Limits, now: SystemTime) -> usize {
    let cost = |file: &Binlog| file.bytes.max(BYTES_PER_INODE);
    let mut total = files.iter().map(cost).sum::<u64>();
    let mut count = 0;
    for (file, next) in files.iter().zip(files.iter().skip(1)) {
        let is_archived = next.before <= archived;
        let is_excess = if is_archived {
            total > limits.bytes || files.len() - count > FILES_MAX || file.modified + AGE_MAX < now
        } else {
            total > limits.bytes.max(limits.unarchived_bytes)
        };
        if !is_excess {
            break;
        }
        total -= cost(file);
        count += 1;
    }

    count
}

pub(super) struct Binlogs {
    dir: PathBuf,
    limits: Limits,
    client: Client,
    /// Files up to this transaction are not needed for backups.
    pub(super) archived: AtomicU64,
    listing: watch::Sender<Listing>,
    /// Held while the index is read, and while a purge rewrites it.
    index_lock: Mutex<()>,
}

impl Binlogs {
    pub(super) fn new(site: &Site, client: Client) -> Arc<Self> {
        let limits = Limits {
            bytes: config::log_bytes_max(site),
            unarchived_bytes: config::unarchived_bytes_max(site),
        };
        Arc::new(Self {
            dir: site.data.join("my"),
            limits,
            client,
            archived: AtomicU64::default(),
            listing: watch::Sender::default(),
            index_lock: Mutex::default(),
        })
    }

    /// Clears the cached listing, because the files may have been replaced by others with the same names.
    pub(super) async fn forget(&self) {
        let _index = self.index_lock.lock().await;
        self.listing.send_replace(Listing::default());
    }

    /// Lists the binlog files, oldest first.
    pub(super) async fn list(&self) -> io::Result<Vec<Binlog>> {
        let _index = self.index_lock.lock().await;
        let known = self.listing.borrow().clone();
        let dir = self.dir.clone();
        let listing = spawn_blocking(move || known.refreshed(&dir)).await??;
        self.listing.send_replace(listing.clone());
        Ok(listing.files)
    }

    /// Removes the oldest files, so that they do not fill the disk.
    pub(super) async fn purge(&self) -> io::Result<()> {
        let files = self.list().await?;
        let archived = self.archived.load(Ordering::Relaxed);
        let count = count_excess(&files, archived, self.limits, SystemTime::now()).min(PURGED_AT_ONCE_MAX);
        if count > 0 {
            let _index = self.index_lock.lock().await;
            self.client.separate().ask(&[format!("PURGE BINARY LOGS TO '{}'", files[count].name())]).await?;
        }

        Ok(())
    }

    /// Size of the unarchived binlogs, as of the last listing.
    pub(super) fn unarchived_bytes(&self) -> u64 {
        let listing = self.listing.borrow();
        let archived = self.archived.load(Ordering::Relaxed);
        let first = listing.files.iter().rposition(|file| file.before <= archived).unwrap_or_default();
        listing.files[first..].iter().map(|file| file.bytes).sum()
    }

    /// Whether the binlog file numbers have reached [`SKIPPED_NUMBERS`] and must skip ahead, as of the last listing.
    pub(super) fn needs_new_numbers(&self) -> bool {
        self.listing.borrow().files.last().is_some_and(|file| SKIPPED_NUMBERS.contains(&file.number))
    }

    /// Skips ahead in the binlog file numbers if that is due. Call it before a start as a replica. The engine
    /// continues after the highest number in its directory, whether or not that file is in the index.
    pub(super) fn skip_numbers_if_due(&self) -> io::Result<()> {
        let last = indexed_numbers(&self.dir).unwrap_or_default().pop_last();
        if last.is_some_and(|number| SKIPPED_NUMBERS.contains(&number)) {
            fs::File::options()
                .create(true)
                .append(true)
                .open(self.dir.join(name(SKIPPED_NUMBERS.end - 1)))?;
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_listed_by_number_and_a_closed_one_is_read_once() {
        let dir = tempfile::tempdir().unwrap();
        let (mut listing, mut index) = (Listing::default(), String::new());
        for (number, before) in [(999_998, 1), (999_999, 4), (1_000_000, 9), (1_000_001, 14)] {
            fs::write(dir.path().join(name(number)), binlog::tests::starting_after(before)).unwrap();
            index += &format!("./{}\n", name(number));
            fs::write(dir.path().join("binlog.index"), &index).unwrap();
            listing = listing.refreshed(dir.path()).unwrap();
            fs::write(dir.path().join(name(number - 1)), "unreadable").unwrap();
        }

        assert_eq!(listing.files.iter().map(|file| file.before).collect::<Vec<_>>(), [1, 4, 9, 14]);
        assert_eq!(config::logs(dir.path(), "binlog").last().unwrap().0, "binlog.1000001");
    }

    #[test]
    fn count_and_age_remove_only_archived_files_and_size_removes_any() {
        let now = SystemTime::UNIX_EPOCH;
        let file = |number| Binlog { number, bytes: 3_300, before: number, modified: now };
        let files: Vec<Binlog> = (0..5_000).map(file).collect();
        let limits = Limits { bytes: 2 << 30, unarchived_bytes: 5 << 30 };
        assert_eq!(count_excess(&files, u64::MAX, limits, now), 5_000 - FILES_MAX);
        assert_eq!(count_excess(&files, u64::MAX, limits, now + AGE_MAX * 2), 4_999);
        assert_eq!(count_excess(&files, 70, limits, now + AGE_MAX * 2), 70);

        let small = Limits { bytes: 0, unarchived_bytes: 4_000 * BYTES_PER_INODE };
        assert_eq!(count_excess(&files, 0, small, now), 1_000);
    }
}
