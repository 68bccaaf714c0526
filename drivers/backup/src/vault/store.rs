//! The files of partner cities' vaults on this server. **The layout is a stored format.**
//!
//! ```text
//! vaults/CITY/UNTIL/OBJECT/pieces/NAME               ciphertext, then its SHA-256
//! vaults/CITY/UNTIL/OBJECT/backups/STORED-AT-PIECES  empty: this backup is complete
//! vaults/CITY/target/                                restic repositories, see partner/store.rs
//! ```
//! Times are milliseconds. The end of the retention is part of every path, so nothing can shorten it. Release 0.3 wrote the
//! pieces and their backups; they are only read and expired.

use std::{
    collections::BTreeMap,
    fs,
    io::{self, ErrorKind},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard, PoisonError},
};

use bytes::Bytes;
use scp_host::file::sync_dir;
use scp_model::backup::vault::protocol::{Listing, Piece, Record, StoredBackup, VaultReply, VaultRequest};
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
            VaultRequest::Get(piece) => {
                let missing = || refused(format!("the piece {} is damaged or missing", piece.name));
                VaultReply::Piece(read(&self.path(city, piece)?)?.ok_or_else(missing)?)
            }
            VaultRequest::Has(_) | VaultRequest::Put(..) | VaultRequest::Commit(_) => {
                return Err(refused("it takes no backups from release 0.3. Upgrade your city"));
            }
        })
    }

    fn dir(&self, city: &Name, until: Timestamp, object: ResourceId) -> PathBuf {
        self.root.join(city.as_str()).join(until.0.to_string()).join(object.to_string())
    }

    fn path(&self, city: &Name, Piece { until, object, name }: &Piece) -> io::Result<PathBuf> {
        let is_plain = name.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
        if !is_plain || !(1..=NAME_BYTES_MAX).contains(&name.len()) {
            return Err(refused("this is no name of a piece"));
        }
        Ok(self.dir(city, *until, *object).join("pieces").join(name))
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
            return Err(refused("the disk of the server with the vault is full"));
        }

        Ok(())
    }

    /// Runs work that changes a vault and updates its size, exclusively. After a disk error, the size is counted again.
    pub(crate) fn change<T>(
        &self,
        city: &Name,
        work: impl FnOnce(&mut u64) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut sizes = self.used();
        let mut used = self.count(&mut sizes, city)?;
        let result = work(&mut used);
        match &result {
            Err(error) if error.raw_os_error().is_some() => sizes.remove(city),
            Ok(_) | Err(_) => sizes.insert(city.clone(), used),
        };

        result
    }

    fn count(&self, sizes: &mut BTreeMap<Name, u64>, city: &Name) -> io::Result<u64> {
        let used = match sizes.get(city) {
            Some(used) => *used,
            None => size_of_tree(&self.root.join(city.as_str()))?,
        };
        sizes.insert(city.clone(), used);
        Ok(used)
    }

    fn list(&self, city: &Name, limits: Limits, to: Option<Timestamp>) -> io::Result<Listing> {
        let mut newest = BTreeMap::<ResourceId, StoredBackup>::new();
        let generations = generations(&self.root.join(city.as_str()))?;
        for (until, dir) in generations.iter().filter(|(until, _)| *until > limits.now) {
            for object in names(dir)?.iter().filter_map(|name| name.parse::<ResourceId>().ok()) {
                let backups = names(&self.dir(city, *until, object).join("backups"))?;
                let backups = backups.iter().filter_map(|name| parse_backup(*until, object, name));
                for backup in backups.filter(|backup| to.is_none_or(|to| backup.stored_at <= to)) {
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
            for (until, dir) in generations(&self.root.join(city))? {
                if until <= now {
                    expired.push(dir);
                }
            }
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

/// Parses the name `STORED-AT-PIECES` of a complete backup's marker.
fn parse_backup(until: Timestamp, object: ResourceId, name: &str) -> Option<StoredBackup> {
    let numbers: Vec<u64> = name.split('-').map(str::parse).collect::<Result<_, _>>().ok()?;
    let [stored_at, at, pieces] = numbers[..] else { return None };
    let record = Record { until, object, at: Timestamp(at), pieces: pieces.try_into().ok()? };
    Some(StoredBackup { record, stored_at: Timestamp(stored_at), count: 0 })
}

fn generations(vault: &Path) -> io::Result<Vec<(Timestamp, PathBuf)>> {
    let entries = names(vault)?.into_iter();
    Ok(entries.filter_map(|name| Some((Timestamp(name.parse().ok()?), vault.join(name)))).collect())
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
        Ok(metadata) if metadata.is_dir() => {
            names(path)?.iter().try_fold(BLOCK_BYTES, |sum, name| Ok(sum + size_of_tree(&path.join(name))?))
        }
        Ok(metadata) => Ok(blocks(metadata.len())),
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
        dir: tempfile::TempDir,
    }

    fn write(path: &Path, bytes: &[u8]) {
        fs::create_dir_all(path.parent().expect("a directory")).expect("writable");
        fs::write(path, [bytes, &Sha256::digest(bytes)[..]].concat()).expect("writable");
    }

    impl Rig {
        fn new() -> Self {
            let dir = tempfile::tempdir().expect("a directory");
            let store = Store { free_bytes_min: 0, ..Store::new(dir.path().join("vaults")) };
            Self { store, city: Name::new("agueda").expect("a name"), dir }
        }

        fn ask(&self, request: &VaultRequest) -> io::Result<VaultReply> {
            self.store.execute(&self.city, LIMITS, request)
        }

        /// Stores a piece as release 0.3 did.
        fn put(&self, piece: &Piece, bytes: &[u8]) {
            write(&self.store.path(&self.city, piece).expect("a name"), bytes);
        }

        /// Completes a backup as release 0.3 did.
        fn commit(&self, record: Record, stored_at: u64) {
            let backups = self.store.dir(&self.city, record.until, record.object).join("backups");
            write(&backups.join(format!("{stored_at}-{}-{}", record.at.0, record.pieces)), &[]);
        }

        fn first_piece(&self) -> io::Result<VaultReply> {
            self.ask(&VaultRequest::Get(RECORD.piece(0)))
        }
    }

    #[test]
    fn a_piece_is_neither_replaced_nor_removed_before_its_date() {
        let rig = Rig::new();
        rig.put(&RECORD.piece(0), b"first");
        let second = VaultRequest::Put(RECORD.piece(0), Bytes::from_static(b"second"));
        for request in [VaultRequest::Has(RECORD.piece(0)), second, VaultRequest::Commit(RECORD)] {
            assert!(
                rig.ask(&request).is_err_and(|error| error.to_string().contains("Upgrade your city")),
                "{request:?}"
            );
        }

        // A piece with the same name and an earlier date is a separate file, which expires alone.
        rig.put(&Piece { until: Timestamp(2000), ..RECORD.piece(0) }, b"third");
        rig.store.remove_expired(Timestamp(UNTIL.0 - 1)).expect("it is removed");
        assert_eq!(rig.first_piece().expect("it stays"), VaultReply::Piece(Bytes::from_static(b"first")));
        rig.store.remove_expired(UNTIL).expect("it is removed");
        assert_eq!(names(&rig.store.root.join("agueda")).expect("readable"), [""; 0]);
    }

    #[test]
    fn a_damaged_piece_is_not_returned() {
        let rig = Rig::new();
        rig.put(&RECORD.piece(0), b"first");

        let path = rig.store.path(&rig.city, &RECORD.piece(0)).expect("a name");
        let whole = fs::read(&path).expect("readable");
        for damaged in [[b"F", &whole[1..]].concat(), whole[..10].to_vec(), Vec::new()] {
            fs::write(&path, damaged).expect("writable");
            assert!(rig.first_piece().is_err_and(|error| error.to_string().contains("damaged")));
        }
    }

    #[test]
    fn a_name_that_is_no_piece_is_refused() {
        let rig = Rig::new();
        for name in ["../a", ""] {
            let request = VaultRequest::Get(Piece { name: name.into(), ..RECORD.piece(0) });
            assert!(rig.ask(&request).is_err_and(|error| error.to_string().contains("no name")), "{name}");
        }
    }

    #[test]
    fn data_beyond_the_quota_or_the_free_space_is_refused_with_its_cause() {
        let mut rig = Rig::new();
        let admit = |rig: &Rig, used| rig.store.admit(&rig.city, LIMITS, used, 1, rig.dir.path());
        admit(&rig, LIMITS.quota_bytes).expect("it fits");
        assert!(
            admit(&rig, LIMITS.quota_bytes + 1)
                .is_err_and(|error| error.to_string().contains("quota of 1 MiB"))
        );

        rig.store.free_bytes_min = u64::MAX;
        assert!(admit(&rig, 1).is_err_and(|error| error.to_string().contains("is full")));
    }

    #[test]
    fn backups_are_selected_by_the_time_at_which_they_arrived() {
        let rig = Rig::new();
        rig.put(&RECORD.piece(0), b"first");

        let dated_back = Record { at: Timestamp(1), ..RECORD };
        rig.commit(RECORD, 1000);
        rig.commit(dated_back, 3000);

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
