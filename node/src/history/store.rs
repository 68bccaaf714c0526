//! One file of at most 55 KiB for each object: three rings of slots, for the hour, the day and the week.
//!
//! ```text
//! slot:  | step u32 | 11 × (mean f32, samples u8) | 0 | CRC32C u32 |
//! ```
//! A step's slot is its number modulo the ring's length. A slot with another step's number or a wrong checksum is empty, so
//! any damage reads as a gap, and is overwritten in time. Nothing is synced, and nothing is held in memory.

use std::{
    cmp::Reverse,
    fs::{self, DirBuilder, File},
    io::{self, Read},
    os::unix::fs::{DirBuilderExt, FileExt},
    path::{Path, PathBuf},
    time::Duration,
};

use scp_backend::history::{Object, Row};
use scp_client::v1::HistoryRange;

/// Maximum number of objects, whose files then take 224 MiB. The least recently written are deleted first.
pub(super) const OBJECTS_MAX: usize = 4096;
const SLOT_BYTES: usize = 64;
const CHECKED_BYTES: usize = SLOT_BYTES - 4;
const CELL_BYTES: usize = 5;
const CELLS: usize = 11;
const KEPT_FOR: Duration = Duration::from_secs(HistoryRange::Week.step_s() * HistoryRange::Week.steps());
/// Extra slots in the ring buffer, so that the newest samples do not overwrite old ones that a query still
/// covers.
const SPARE_SLOTS: u64 = 2;

/// For each metric, the mean and the number of its samples in one time step.
type Cells = [(f32, u8); CELLS];

pub(super) struct Store {
    dir: PathBuf,
}

impl Store {
    pub(super) fn new(dir: PathBuf) -> Self {
        Self { dir }
    }

    fn path(&self, object: Object) -> PathBuf {
        let (kind, id) = object.label();
        self.dir.join(format!("{kind}-{id}"))
    }

    /// Adds one sample of each object. A failure of one does not keep the others from being written.
    pub(super) fn record(&self, at_s: u64, rows: &[(Object, Row)]) -> io::Result<()> {
        if !self.dir.is_dir() {
            remove(&self.dir);
            DirBuilder::new().mode(0o700).create(&self.dir)?;
        }

        let mut outcome = Ok(());
        for (object, row) in rows {
            let path = self.path(*object);
            let added = add_or_recreate(&path, at_s, row);
            outcome = outcome.and(added);
        }
        outcome
    }

    /// Reads the rows of a range from step `first` on. Returns no rows if the object has no readable file.
    pub(super) fn read(&self, object: Object, range: HistoryRange, first: u64) -> Vec<Row> {
        let mut bytes = Vec::new();
        let length = HistoryRange::ALL.map(ring_bytes).iter().sum();
        let read = File::open(self.path(object)).and_then(|file| file.take(length).read_to_end(&mut bytes));
        if read.is_err() {
            return Vec::new();
        }

        let row = |step: u64| {
            let cells = decode(bytes.get(offset(range, step) as usize..)?.first_chunk()?, step)?;
            Some(cells.iter().map(|(mean, samples)| (*samples > 0).then_some(*mean)).collect())
        };
        (first..first.saturating_add(range.steps())).map(|step| row(step).unwrap_or_default()).collect()
    }

    /// Deletes the files that were not written for a week, and the oldest beyond `objects_max`.
    pub(super) fn prune(&self, objects_max: usize) {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let written = |entry: fs::DirEntry| Some((entry.metadata().ok()?.modified().ok()?, entry.path()));
        let mut files: Vec<_> = entries.filter_map(written).collect();
        files.sort_by_key(|(at, _)| Reverse(*at));

        for (rank, (at, path)) in files.iter().enumerate() {
            if rank >= objects_max || at.elapsed().is_ok_and(|age| age > KEPT_FOR) {
                remove(path);
            }
        }
    }
}

/// Removes whatever is at `path`. Anything that remains makes the next write fail, which is reported.
fn remove(path: &Path) {
    let _ = fs::remove_file(path).or_else(|_| fs::remove_dir_all(path));
}

fn ring_bytes(range: HistoryRange) -> u64 {
    (range.steps() + SPARE_SLOTS) * SLOT_BYTES as u64
}

fn offset(range: HistoryRange, step: u64) -> u64 {
    let start: u64 = HistoryRange::ALL.into_iter().take_while(|other| *other != range).map(ring_bytes).sum();
    start + step % (range.steps() + SPARE_SLOTS) * SLOT_BYTES as u64
}

/// Adds a sample, and recreates the file if it has become unreadable. A full disk is no reason for that.
fn add_or_recreate(path: &Path, at_s: u64, row: &Row) -> io::Result<()> {
    let Err(error) = add(path, at_s, row) else { return Ok(()) };
    let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    if is_full || (path.is_file() && fs::read(path).is_ok()) {
        return Err(error);
    }

    remove(path);
    add(path, at_s, row)
}

fn add(path: &Path, at_s: u64, row: &Row) -> io::Result<()> {
    let file = File::options().read(true).write(true).create(true).truncate(false).open(path)?;
    for range in HistoryRange::ALL {
        let step = at_s / range.step_s();
        let mut slot = [0; SLOT_BYTES];
        let is_complete = file.read_at(&mut slot, offset(range, step))? == SLOT_BYTES;
        let stored = if is_complete { decode(&slot, step) } else { None };
        let mut cells = stored.unwrap_or_default();
        for ((mean, samples), value) in cells.iter_mut().zip(row) {
            let Some(value) = value else { continue };
            *samples = samples.saturating_add(1);
            *mean += (value - *mean) / f32::from(*samples);
        }
        file.write_all_at(&encode(&cells, step), offset(range, step))?;
    }

    Ok(())
}

fn encode(cells: &Cells, step: u64) -> [u8; SLOT_BYTES] {
    let mut slot = [0; SLOT_BYTES];
    slot[..4].copy_from_slice(&(step as u32).to_le_bytes());

    for (bytes, (mean, samples)) in slot[4..].as_chunks_mut::<CELL_BYTES>().0.iter_mut().zip(cells) {
        bytes[..4].copy_from_slice(&mean.to_le_bytes());
        bytes[4] = *samples;
    }

    let checksum = crc32c::crc32c(&slot[..CHECKED_BYTES]);
    slot[CHECKED_BYTES..].copy_from_slice(&checksum.to_le_bytes());
    slot
}

fn decode(slot: &[u8; SLOT_BYTES], step: u64) -> Option<Cells> {
    let (checked, checksum) = slot.split_at(CHECKED_BYTES);
    if checked[..4] != (step as u32).to_le_bytes() || *checksum != crc32c::crc32c(checked).to_le_bytes() {
        return None;
    }

    let mut cells = Cells::default();
    for (cell, bytes) in cells.iter_mut().zip(checked[4..].as_chunks::<CELL_BYTES>().0) {
        *cell = (f32::from_le_bytes(*bytes.first_chunk()?), bytes[4]);
    }
    Some(cells)
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use scp_backend::history::measures;
    use scp_client::v1::HistoryKind;
    use scp_model::NodeId;

    use super::*;

    const NODE: Object = Object::Node(NodeId(1));
    /// A time that is a multiple of the time step of every history range (hour, day and week).
    const START_S: u64 = 1_800_000_000;

    fn store() -> (tempfile::TempDir, Store) {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::new(dir.path().join("history"));
        (dir, store)
    }

    fn values(store: &Store, range: HistoryRange, from_s: u64) -> Vec<Option<f32>> {
        let rows = store.read(NODE, range, from_s / range.step_s());
        rows.iter().map(|row| row.first().copied().flatten()).collect()
    }

    #[test]
    fn longer_ranges_have_the_means_and_a_file_stops_growing() {
        assert!(measures(HistoryKind::Node).len() <= CELLS);
        let (_dir, store) = store();
        for sample in 0..40_u16 {
            let row = vec![(sample != 39).then(|| f32::from(sample))];
            store.record(START_S + 15 * u64::from(sample), &[(NODE, row)]).unwrap();
        }
        assert_eq!(values(&store, HistoryRange::Hour, START_S)[37..41], [Some(37.0), Some(38.0), None, None]);
        assert_eq!(values(&store, HistoryRange::Day, START_S)[..3], [Some(9.5), Some(29.0), None]);
        assert_eq!(values(&store, HistoryRange::Week, START_S)[..2], [Some(19.0), None]);

        for step in 1..700 {
            store.record(START_S + 1800 * step, &[(NODE, vec![Some(1.0)])]).unwrap();
        }
        assert!(values(&store, HistoryRange::Week, START_S).iter().all(Option::is_none));
        assert_eq!(values(&store, HistoryRange::Week, START_S + 1800 * 364), [Some(1.0); 336]);
        assert!(store.path(NODE).metadata().unwrap().len() <= 55 << 10);
    }

    #[test]
    fn damage_reads_as_a_gap_and_is_overwritten() {
        let (_dir, store) = store();
        let record = || store.record(START_S, &[(NODE, vec![Some(7.0)])]).unwrap();
        let first = || values(&store, HistoryRange::Hour, START_S).first().copied().flatten();
        let (path, at) = (store.path(NODE), offset(HistoryRange::Hour, START_S / 15) as usize);
        record();

        let whole = fs::read(&path).unwrap();
        let flipped = (at..at + SLOT_BYTES).map(|at| {
            let mut bytes = whole.clone();
            bytes[at] ^= 1;
            bytes
        });

        for damaged in flipped.chain([whole[..at + 9].to_vec(), Vec::new(), vec![0xff; 1 << 20]]) {
            fs::write(&path, damaged).unwrap();
            assert_eq!(first(), None);
            record();
            assert_eq!(first(), Some(7.0));
        }

        remove(&path);
        fs::create_dir(&path).unwrap();
        record();
        assert_eq!(first(), Some(7.0));

        remove(&store.dir);
        fs::write(&store.dir, "not a directory").unwrap();
        record();
        assert_eq!(first(), Some(7.0));
    }

    #[test]
    fn files_of_a_week_ago_and_the_oldest_beyond_the_limit_are_deleted() {
        let (_dir, store) = store();
        let objects = [0, 1, 2, 8].map(|days| {
            let object = Object::Node(NodeId(days));
            store.record(START_S, &[(object, vec![Some(1.0)])]).unwrap();
            let written = SystemTime::now() - Duration::from_secs(days * 86_400);
            File::open(store.path(object)).unwrap().set_modified(written).unwrap();
            object
        });

        let kept = || objects.map(|object| store.path(object).exists());
        store.prune(OBJECTS_MAX);
        assert_eq!(kept(), [true, true, true, false]);

        store.prune(2);
        assert_eq!(kept(), [true, true, false, false]);
    }
}
