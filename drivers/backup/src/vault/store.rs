//! The files of partner cities' vaults on this server. **The layout is a stored format.**
//!
//! ```text
//! vaults/CITY/UNTIL/OBJECT/pieces/NAME               ciphertext, then its SHA-256
//! vaults/CITY/UNTIL/OBJECT/backups/STORED-AT-PIECES  empty: this backup is complete
//! vaults/CITY/target/                                restic repositories, see partner/store.rs
//! ```
//! Times are milliseconds. The end of the retention is part of every path, so nothing can shorten it.

use std::{
    collections::BTreeMap,
    fs::{self, DirBuilder},
    io::{self, ErrorKind, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use scp_host::file::{Readers, replace_with, sync_dir};
use scp_model::vault::protocol::{
    Listing, PIECE_BYTES_MAX, Piece, Record, StoredBackup, VaultReply, VaultRequest,
};
use scp_model::{Name, ResourceId, Timestamp};
use sha2::{Digest as _, Sha256};

use crate::partner::store::HostedTarget;

const CHECKSUM_BYTES: usize = 32;
const NAME_BYTES_MAX: usize = 64;
/// Block size for accounting. Files and directories count in whole blocks, so that many small ones cannot
/// fill the disk within the quota.
pub(crate) const BLOCK_BYTES: u64 = 4096;
/// Free disk space that partners' backups must leave for the hosting city's own use.
const FREE_BYTES_MIN: u64 = 2 << 30;
/// Tolerated skew between the clocks of two cities.
const CLOCKS_MS: u64 = 10 * 60 * 1000;

/// The limits that the hosting city's administrator has set for a vault, and the current time by that city's clock.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub quota_bytes: u64,
    pub keep_s_max: u64,
    pub now: Timestamp,
}

pub struct Store {
    pub(crate) root: PathBuf,
    pub(crate) free_bytes_min: u64,
    /// The size of each vault, counted at its first use. Held while a file is written.
    used: Mutex<BTreeMap<Name, u64>>,
}

pub(crate) fn refused(why: impl Into<String>) -> io::Error {
    io::Error::other(why.into())
}

fn full() -> io::Error {
    refused("the disk of the server with the vault is full")
}

impl Store {
    pub fn new(root: PathBuf) -> Self {
        Self { root, free_bytes_min: FREE_BYTES_MIN, used: Mutex::default() }
    }

    pub(crate) fn used(&self) -> MutexGuard<'_, BTreeMap<Name, u64>> {
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn execute(&self, city: &Name, limits: Limits, request: &VaultRequest) -> io::Result<VaultReply> {
        Ok(match request {
            VaultRequest::List { to } => VaultReply::Listing(self.list(city, limits, *to)?),
            VaultRequest::Repository(request) => {
                VaultReply::Repository(HostedTarget::new(self, city, limits).execute(request)?)
            }
            VaultRequest::Has(piece) => VaultReply::Has(read(&self.path(city, piece)?)?.is_some()),
            VaultRequest::Get(piece) => {
                let missing = || refused(format!("the piece {} is damaged or missing", piece.name));
                VaultReply::Piece(read(&self.path(city, piece)?)?.ok_or_else(missing)?)
            }
            VaultRequest::Put(piece, bytes) => {
                if bytes.len() > PIECE_BYTES_MAX {
                    return Err(refused(format!("a piece has at most {PIECE_BYTES_MAX} bytes")));
                }
                self.add(city, limits, piece.until, &self.path(city, piece)?, bytes)?;
                VaultReply::Stored
            }
            VaultRequest::Commit(record) => {
                let dir = self.dir(city, record.until, record.object);
                // Sync the directory, because a piece written before a crash may be visible without being
                // durable.
                sync_dir(&dir.join("pieces"))?;
                let name = format!("{}-{}-{}", limits.now.0, record.at.0, record.pieces);
                self.add(city, limits, record.until, &dir.join("backups").join(name), &[])?;
                VaultReply::Stored
            }
        })
    }

    fn dir(&self, city: &Name, until: Timestamp, object: ResourceId) -> PathBuf {
        self.root.join(city.as_str()).join(until.0.to_string()).join(object.to_string())
    }

    fn path(&self, city: &Name, Piece { until, object, name }: &Piece) -> io::Result<PathBuf> {
        let is_plain = name.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
        match is_plain && (1..=NAME_BYTES_MAX).contains(&name.len()) {
            true => Ok(self.dir(city, *until, *object).join("pieces").join(name)),
            false => Err(refused("this is no name of a piece")),
        }
    }

    /// Stores a file durably, unless an intact copy already exists.
    fn add(
        &self,
        city: &Name,
        limits: Limits,
        until: Timestamp,
        path: &Path,
        bytes: &[u8],
    ) -> io::Result<()> {
        if until <= limits.now {
            return Err(refused("the retention of this backup has ended before it was complete"));
        }
        // Accept an expiry time of up to 1.5 times the maximum retention period from now, because a
        // generation of backups is stored for that long.
        if until.since_ms(limits.now) > limits.keep_s_max * 1500 + CLOCKS_MS {
            return Err(refused(format!("it keeps backups for at most {} s", limits.keep_s_max)));
        }
        let mut all = self.used();
        let dir = path.parent().expect("a piece is in a directory");
        if read(path)?.is_some() {
            return sync_dir(dir);
        }
        let new_dirs: Vec<&Path> = dir.ancestors().take_while(|it| !it.exists()).collect();
        let replaced = fs::metadata(path).map_or(0, |it| blocks(it.len()));
        let charged_dirs = new_dirs.iter().filter(|it| **it != self.root).count() as u64;
        let added = blocks((bytes.len() + CHECKSUM_BYTES) as u64) + charged_dirs * BLOCK_BYTES;
        let used = self.count(&mut all, city)?.saturating_sub(replaced) + added;
        self.admit(city, limits, used, added, dir.ancestors().nth(new_dirs.len()).unwrap_or(dir))?;
        let written = write(path, &new_dirs, bytes);
        match written {
            Ok(()) => all.insert(city.clone(), used),
            Err(_) => all.remove(city),
        };
        written.map_err(|error| if error.kind() == ErrorKind::StorageFull { full() } else { error })
    }

    /// Checks the quota, and the free space at `dir`. `used` includes the `added` bytes.
    pub(crate) fn admit(
        &self,
        city: &Name,
        limits: Limits,
        used: u64,
        added: u64,
        dir: &Path,
    ) -> io::Result<()> {
        if used > limits.quota_bytes {
            return Err(refused(format!(
                "the quota of {} MiB is used up. Its administrator raises it: scpctl backup vault host {city} --quota SIZE",
                limits.quota_bytes >> 20
            )));
        }
        let disk = rustix::fs::statvfs(dir)?;
        if (disk.f_bavail * disk.f_frsize).saturating_sub(added) < self.free_bytes_min {
            return Err(full());
        }
        Ok(())
    }

    /// Runs work that changes a vault and updates its size, exclusively. After a disk error, the size is counted again.
    pub(crate) fn change<T>(
        &self,
        city: &Name,
        work: impl FnOnce(&mut u64) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut all = self.used();
        let mut used = self.count(&mut all, city)?;
        let result = work(&mut used);
        match &result {
            Err(error) if error.raw_os_error().is_some() => all.remove(city),
            Ok(_) | Err(_) => all.insert(city.clone(), used),
        };
        result
    }

    fn count(&self, all: &mut BTreeMap<Name, u64>, city: &Name) -> io::Result<u64> {
        let used = match all.get(city) {
            Some(used) => *used,
            None => size_of_tree(&self.root.join(city.as_str()))?,
        };
        all.insert(city.clone(), used);
        Ok(used)
    }

    fn list(&self, city: &Name, limits: Limits, to: Option<Timestamp>) -> io::Result<Listing> {
        let mut newest = BTreeMap::<ResourceId, StoredBackup>::new();
        let generations = generations(&self.root.join(city.as_str()))?;
        for (until, dir) in generations.iter().filter(|(until, _)| *until > limits.now) {
            for object in names(dir)?.iter().filter_map(|name| name.parse::<ResourceId>().ok()) {
                let backups = names(&self.dir(city, *until, object).join("backups"))?;
                let backups = backups.iter().filter_map(|name| stored(*until, object, name));
                for backup in backups.filter(|it| to.is_none_or(|to| it.stored_at <= to)) {
                    let known = newest.entry(object).or_insert(backup);
                    let later = if backup.stored_at > known.stored_at { backup } else { *known };
                    *known = StoredBackup { count: known.count + 1, ..later };
                }
            }
        }
        let oldest = generations.iter().map(|(until, _)| *until).min();
        Ok(Listing {
            used_bytes: self.count(&mut self.used(), city)?,
            quota_bytes: limits.quota_bytes,
            removed_before: oldest.map_or(limits.now, |oldest| oldest.min(limits.now)),
            newest: newest.into_values().collect(),
        })
    }

    /// The directories of the backup generations whose retention has ended.
    pub fn expired(&self, now: Timestamp) -> io::Result<Vec<PathBuf>> {
        let mut expired = Vec::new();
        for city in names(&self.root)? {
            let all = generations(&self.root.join(city))?.into_iter();
            expired.extend(all.filter(|(until, _)| *until <= now).map(|(_, dir)| dir));
        }
        Ok(expired)
    }

    pub fn remove_expired(&self, now: Timestamp) -> io::Result<()> {
        for dir in self.expired(now)? {
            let removed = fs::remove_dir_all(&dir);
            self.used().clear();
            removed.and_then(|()| sync_dir(dir.parent().expect("a generation is in a vault")))?;
        }
        Ok(())
    }
}

fn write(path: &Path, new_dirs: &[&Path], bytes: &[u8]) -> io::Result<()> {
    for dir in new_dirs.iter().rev() {
        DirBuilder::new().mode(0o700).create(dir)?;
        sync_dir(dir.parent().unwrap_or(dir))?;
    }
    replace_with(path, Readers::Owner, |file| {
        file.write_all(bytes)?;
        file.write_all(&Sha256::digest(bytes))
    })
}

/// Reads a stored file. Returns `None` if it is missing, or does not match its checksum.
fn read(path: &Path) -> io::Result<Option<Bytes>> {
    let mut bytes = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        read => Bytes::from(read?),
    };
    let checksum = bytes.split_off(bytes.len().saturating_sub(CHECKSUM_BYTES));
    if checksum[..] != Sha256::digest(&bytes)[..] {
        tracing::warn!(path = %path.display(), "a file in a partner's vault is damaged");
        return Ok(None);
    }
    Ok(Some(bytes))
}

fn stored(until: Timestamp, object: ResourceId, name: &str) -> Option<StoredBackup> {
    let numbers: Vec<u64> = name.split('-').map(str::parse).collect::<Result<_, _>>().ok()?;
    let [stored_at, at, pieces] = numbers[..] else { return None };
    let record = Record { until, object, at: Timestamp(at), pieces: pieces.try_into().ok()? };
    Some(StoredBackup { record, stored_at: Timestamp(stored_at), count: 0 })
}

fn generations(vault: &Path) -> io::Result<Vec<(Timestamp, PathBuf)>> {
    let all = names(vault)?.into_iter();
    Ok(all.filter_map(|name| Some((Timestamp(name.parse().ok()?), vault.join(name)))).collect())
}

fn names(dir: &Path) -> io::Result<Vec<String>> {
    match fs::read_dir(dir) {
        Ok(entries) => entries.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect(),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(Vec::new())
        }
        Err(error) => Err(error),
    }
}

pub(crate) fn blocks(bytes: u64) -> u64 {
    bytes.max(1).next_multiple_of(BLOCK_BYTES)
}

pub(crate) fn size_of_tree(path: &Path) -> io::Result<u64> {
    match fs::symlink_metadata(path) {
        Ok(it) if it.is_dir() => {
            names(path)?.iter().try_fold(BLOCK_BYTES, |sum, name| Ok(sum + size_of_tree(&path.join(name))?))
        }
        Ok(it) => Ok(blocks(it.len())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNTIL: Timestamp = Timestamp(100_000);
    const LIMITS: Limits = Limits { quota_bytes: 1 << 20, keep_s_max: 100, now: Timestamp(1000) };
    const RECORD: Record =
        Record { until: UNTIL, object: ResourceId::from_u128(1), at: Timestamp(5), pieces: 1 };

    struct Rig {
        store: Store,
        city: Name,
        _dir: tempfile::TempDir,
    }

    impl Rig {
        fn new() -> Self {
            let dir = tempfile::tempdir().expect("a directory");
            let store = Store { free_bytes_min: 0, ..Store::new(dir.path().join("vaults")) };
            Self { store, city: Name::new("agueda").expect("a name"), _dir: dir }
        }

        fn ask(&self, limits: Limits, request: &VaultRequest) -> Result<VaultReply, String> {
            self.store.execute(&self.city, limits, request).map_err(|error| error.to_string())
        }

        fn put(&self, piece: Piece, bytes: &[u8]) -> Result<VaultReply, String> {
            self.ask(LIMITS, &VaultRequest::Put(piece, Bytes::copy_from_slice(bytes)))
        }

        fn first_piece(&self) -> Result<VaultReply, String> {
            self.ask(LIMITS, &VaultRequest::Get(RECORD.piece(0)))
        }
    }

    #[test]
    fn a_piece_is_neither_replaced_nor_removed_before_its_date() {
        let rig = Rig::new();
        for bytes in [&b"first"[..], b"second", b""] {
            assert_eq!(rig.put(RECORD.piece(0), bytes), Ok(VaultReply::Stored));
        }
        // A piece with the same name and an earlier expiry time is a separate file, so it cannot shorten the
        // original's retention.
        rig.put(Piece { until: Timestamp(2000), ..RECORD.piece(0) }, b"third").expect("it is stored");
        rig.store.remove_expired(Timestamp(UNTIL.0 - 1)).expect("it is removed");
        assert_eq!(rig.first_piece(), Ok(VaultReply::Piece(Bytes::from_static(b"first"))));
        rig.store.remove_expired(UNTIL).expect("it is removed");
        assert_eq!(names(&rig.store.root.join("agueda")).expect("readable"), [""; 0]);
    }

    #[test]
    fn a_damaged_piece_is_not_returned_and_is_stored_again() {
        let rig = Rig::new();
        rig.put(RECORD.piece(0), b"first").expect("it is stored");
        let path = rig.store.path(&rig.city, &RECORD.piece(0)).expect("a name");
        let whole = fs::read(&path).expect("readable");
        for damaged in [[b"F", &whole[1..]].concat(), whole[..10].to_vec(), Vec::new()] {
            fs::write(&path, damaged).expect("writable");
            assert!(rig.first_piece().is_err_and(|why| why.contains("damaged")));
            assert_eq!(rig.ask(LIMITS, &VaultRequest::Has(RECORD.piece(0))), Ok(VaultReply::Has(false)));
            rig.put(RECORD.piece(0), b"first").expect("it is stored");
            assert_eq!(rig.first_piece(), Ok(VaultReply::Piece(Bytes::from_static(b"first"))));
        }
    }

    #[test]
    fn what_exceeds_a_limit_is_refused_with_its_cause() {
        let mut rig = Rig::new();
        let named = |name: &str| Piece { name: name.into(), ..RECORD.piece(0) };
        let until = |ms| Piece { until: Timestamp(ms), ..RECORD.piece(0) };
        let cases = [
            (named("../a"), 1, "no name"),
            (named(""), 1, "no name"),
            (until(1000), 1, "has ended"),
            (until(10_000_000), 1, "at most 100 s"),
            (named("a"), PIECE_BYTES_MAX + 1, "at most"),
            (named("a"), 1 << 20, "quota of 1 MiB"),
        ];
        for (piece, length, cause) in cases {
            assert!(rig.put(piece, &vec![0; length]).is_err_and(|why| why.contains(cause)), "{cause}");
        }
        rig.store.free_bytes_min = u64::MAX;
        assert!(rig.put(named("a"), b"a").is_err_and(|why| why.contains("is full")));
        assert!(!rig.store.root.exists());
    }

    #[test]
    fn backups_are_selected_by_the_time_at_which_they_arrived() {
        let rig = Rig::new();
        rig.put(RECORD.piece(0), b"first").expect("it is stored");
        let dated_back = Record { at: Timestamp(1), ..RECORD };
        for (now, record) in [(1000, RECORD), (3000, dated_back)] {
            rig.ask(Limits { now: Timestamp(now), ..LIMITS }, &VaultRequest::Commit(record))
                .expect("it is stored");
        }
        let newest = |to| {
            let listing = rig.store.list(&rig.city, LIMITS, to).expect("readable");
            assert_eq!(listing.used_bytes, size_of_tree(&rig.store.root.join("agueda")).expect("readable"));
            listing.newest.iter().map(|it| (it.record, it.count)).collect::<Vec<_>>()
        };
        assert_eq!(newest(None), [(dated_back, 2)]);
        assert_eq!(newest(Some(Timestamp(2000))), [(RECORD, 1)]);
        assert_eq!(newest(Some(Timestamp(999))), []);
    }
}
