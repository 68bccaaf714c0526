//! One file of at most 103 KiB for each object, with a ring of slots for each range. A file of release 0.4 ends after the week's ring.
//!
//! ```text
//! slot:  | step u32 | 11 × (mean f32, samples u8) | 0 | CRC32C u32 |
//! ```
//! A step's slot is its number modulo the ring's length. A slot with another step's number or a wrong checksum is empty, so
//! any damage reads as a gap, and is overwritten in time. Nothing is synced, and nothing is held in memory.
//!
//! A row of more than eleven values, which is a histogram, continues in further files.
//!
//! Samples go into the hour, the day and the week. Every five minutes the month is derived from the week, and the year from the month.
//! The same directory has the services' [journals](super::journal), and the [replicas](super::replicas) of other nodes' directories.

use std::{
    cmp::Reverse,
    fs::{self, DirBuilder, File},
    io::{self, Read, Seek, SeekFrom},
    os::unix::fs::{DirBuilderExt, FileExt},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use scp_backend::{
    availability::{Condition, Span},
    history::{Object, Row, measures},
};
use scp_client::v1::HistoryRange;
use scp_host::file::{ignore_missing, names, parsed_names};
use scp_model::NodeId;

use super::{
    journal,
    replicas::{ChangedContent, ChangedFile, Changes},
};

/// Maximum number of files of one origin, which then take at most 512 MiB. The least recently written are deleted first.
pub(super) const OBJECTS_MAX: usize = 4096;
pub(super) const SLOT_BYTES: usize = 64;
pub(super) const CHECKED_BYTES: usize = SLOT_BYTES - 4;
const CELL_BYTES: usize = 5;
const CELLS: usize = 11;
const KEPT_FOR: Duration = Duration::from_secs(HistoryRange::Year.step_s() * HistoryRange::Year.steps());
/// Extra slots in the ring buffer, so that the newest samples do not overwrite old ones that a query still
/// covers.
const SPARE_SLOTS: u64 = 2;
const SAMPLED: [HistoryRange; 3] = [HistoryRange::Hour, HistoryRange::Day, HistoryRange::Week];
const REPLICAS: &str = "replicas";
/// A page of changes ends after this many slots, which take about 1 MiB.
const PAGE_SLOTS: usize = 16 << 10;

pub(super) type Slot = [u8; SLOT_BYTES];

/// For each metric, the mean and the number of its samples in one time step.
type Cells = [(f32, u8); CELLS];

pub(super) struct Store {
    dir: PathBuf,
}

impl Store {
    pub(super) fn new(dir: PathBuf) -> Self {
        Self { dir }
    }

    /// An object's files: `KIND-ID` for its first [`CELLS`] measures, `KIND1-ID` for the next, and so on.
    fn paths(&self, object: Object) -> Vec<PathBuf> {
        let (kind, id) = object.label();
        let name =
            |part: usize| if part == 0 { format!("{kind}-{id}") } else { format!("{kind}{part}-{id}") };
        let parts = measures(object.kind()).len().div_ceil(CELLS);
        (0..parts).map(|part| self.dir.join(name(part))).collect()
    }

    /// The store for this node's replica of another node's files.
    pub(super) fn replica(&self, origin: NodeId) -> Self {
        Self::new(self.dir.join(REPLICAS).join(origin.to_string()))
    }

    /// The nodes of which there is a replica.
    pub(super) fn origins(&self) -> Vec<NodeId> {
        parsed_names(&self.dir.join(REPLICAS)).unwrap_or_default()
    }

    fn make_dir(&self) -> io::Result<()> {
        if self.dir.is_dir() {
            return Ok(());
        }

        // Another thread may have just created the directory, so remove only a file.
        let _ = fs::remove_file(&self.dir);
        DirBuilder::new().recursive(true).mode(0o700).create(&self.dir)
    }

    /// The path of a file whose name another node has sent.
    fn path_named(&self, name: &str) -> Option<PathBuf> {
        let is_plain = name.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_".contains(letter));
        (is_plain && name.contains('-')).then(|| self.dir.join(name))
    }

    /// Records a service's verdict.
    pub(super) fn observe(
        &self,
        service: &str,
        at_s: u64,
        condition: Condition,
        cause: &str,
    ) -> io::Result<()> {
        self.make_dir()?;
        journal::observe(&self.dir.join(format!("{}{service}", journal::PREFIX)), at_s, condition, cause)
    }

    pub(super) fn spans(&self, service: &str) -> Vec<Span> {
        let path = self.path_named(&format!("{}{service}", journal::PREFIX));
        path.map(|path| journal::read(&path)).unwrap_or_default()
    }

    /// A page of what was written from `since_s` to `now_s`, in the files whose names follow `after`.
    pub(super) fn changes(&self, since_s: u64, now_s: u64, after: &str) -> Changes {
        let mut names = names(&self.dir).unwrap_or_default();
        names.retain(|name| name.as_str() > after && name != REPLICAS);
        names.sort();

        let mut files = Vec::new();
        let mut slots = 0;
        for name in names {
            if slots >= PAGE_SLOTS {
                return Changes { files, has_more: true };
            }

            let path = self.dir.join(&name);
            let Ok(written) = fs::metadata(&path).and_then(|metadata| metadata.modified()) else { continue };
            let age_s = written.elapsed().unwrap_or_default().as_secs();
            if age_s > now_s.saturating_sub(since_s) {
                continue;
            }

            let content = if name.starts_with(journal::PREFIX) {
                let mut spans = journal::read(&path);
                spans.retain(|span| span.to_s >= since_s);
                ChangedContent::Spans(spans)
            } else {
                let Ok(file) = File::open(&path) else { continue };
                changed_slots(&file, since_s, now_s)
            };
            slots += match &content {
                ChangedContent::Slots { offsets, .. } => offsets.len(),
                ChangedContent::Spans(spans) => spans.len(),
            };
            files.push(ChangedFile { name, age_s, content });
        }
        Changes { files, has_more: false }
    }

    /// Writes an origin's changes to its replica.
    pub(super) fn apply(&self, files: Vec<ChangedFile>) -> io::Result<()> {
        self.make_dir()?;
        for ChangedFile { name, age_s, content } in files {
            let Some(path) = self.path_named(&name) else { continue };
            let file = open_to_write(&path)?;
            match content {
                ChangedContent::Slots { offsets, slots } => {
                    for (offset, slot) in offsets.into_iter().zip(slots.as_chunks::<SLOT_BYTES>().0) {
                        file.write_all_at(slot, offset.into())?;
                    }
                }
                ChangedContent::Spans(spans) => journal::add(&file, spans)?,
            }
            file.set_modified(SystemTime::now() - Duration::from_secs(age_s).min(KEPT_FOR))?;
        }
        Ok(())
    }

    /// Adds one sample of each object. A failure of one does not keep the others from being written.
    pub(super) fn record(&self, at_s: u64, rows: &[(Object, Row)]) -> io::Result<()> {
        self.make_dir()?;

        let mut outcome = Ok(());
        for (object, row) in rows {
            let mut parts = row.chunks(CELLS);
            for path in self.paths(*object) {
                let added = add_or_recreate(&path, at_s, parts.next().unwrap_or_default());
                outcome = outcome.and(added);
            }
        }
        outcome
    }

    /// Reads the rows of a range from step `first` on. Returns no rows if the object has no readable file.
    pub(super) fn read(&self, object: Object, range: HistoryRange, first: u64) -> Vec<Row> {
        let parts = self.paths(object).into_iter().map(|path| read_rows(&path, range, first));
        parts.reduce(join_rows).unwrap_or_default()
    }

    /// Deletes the files whose names are obsolete, also in each replica.
    pub(super) fn delete(&self, is_obsolete: &dyn Fn(&str) -> bool) -> io::Result<()> {
        for origin in self.origins() {
            self.replica(origin).delete(is_obsolete)?;
        }

        let names = names(&self.dir).unwrap_or_default().into_iter();
        names
            .filter(|name| is_obsolete(name))
            .try_for_each(|name| ignore_missing(fs::remove_file(self.dir.join(name))))
    }

    /// Deletes the files that were not written for 400 days, and the oldest beyond `objects_max`. The same goes for each replica.
    pub(super) fn prune(&self, objects_max: usize) {
        for origin in self.origins() {
            let replica = self.replica(origin);
            replica.prune(objects_max);
            // This fails unless the replica is empty.
            let _ = fs::remove_dir(&replica.dir);
        }

        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let entries = entries.filter(|entry| entry.file_name() != REPLICAS);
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

fn read_rows(path: &Path, range: HistoryRange, first: u64) -> Vec<Row> {
    let mut bytes = Vec::new();
    let start = offset(range, 0);
    let read = File::open(path).and_then(|mut file| {
        file.seek(SeekFrom::Start(start))?;
        file.take(ring_bytes(range)).read_to_end(&mut bytes)
    });
    if read.is_err() {
        return Vec::new();
    }

    let row = |step: u64| {
        let cells = decode(bytes.get((offset(range, step) - start) as usize..)?.first_chunk()?, step)?;
        Some(cells.iter().map(|(mean, samples)| (*samples > 0).then_some(*mean)).collect())
    };
    (first..first.saturating_add(range.steps())).map(|step| row(step).unwrap_or_default()).collect()
}

/// Joins the rows of two files. A step that one of them lacks is a gap, because a part of a histogram has wrong percentiles.
fn join_rows(left: Vec<Row>, right: Vec<Row>) -> Vec<Row> {
    let mut rows = Vec::new();
    for (start, end) in left.into_iter().zip(right) {
        rows.push(if start.is_empty() || end.is_empty() { Row::new() } else { [start, end].concat() });
    }
    rows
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
fn add_or_recreate(path: &Path, at_s: u64, row: &[Option<f32>]) -> io::Result<()> {
    let Err(error) = add(path, at_s, row) else { return Ok(()) };
    let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    if is_full || (path.is_file() && fs::read(path).is_ok()) {
        return Err(error);
    }

    remove(path);
    add(path, at_s, row)
}

fn add(path: &Path, at_s: u64, row: &[Option<f32>]) -> io::Result<()> {
    let file = open_to_write(path)?;
    let mut starts_step_of_day = false;
    for range in SAMPLED {
        let step = at_s / range.step_s();
        let stored = read_cells(&file, range, step)?;
        starts_step_of_day |= range == HistoryRange::Day && stored.is_none();
        let mut cells = stored.unwrap_or_default();
        for ((mean, samples), value) in cells.iter_mut().zip(row) {
            let Some(value) = value else { continue };
            *samples = samples.saturating_add(1);
            *mean += (value - *mean) / f32::from(*samples);
        }
        file.write_all_at(&encode(&cells, step), offset(range, step))?;
    }

    // Start one step of the day earlier, to complete the step of the month that may have ended meanwhile.
    if file.metadata()?.len() <= offset(HistoryRange::Month, 0) {
        roll_up(&file, at_s.saturating_sub(HistoryRange::Week.step_s() * HistoryRange::Week.steps()), at_s)
    } else if starts_step_of_day {
        roll_up(&file, at_s.saturating_sub(HistoryRange::Day.step_s()), at_s)
    } else {
        Ok(())
    }
}

/// Derives the steps of the month and of the year that lie between two times. Their cells count half hours instead of samples.
fn roll_up(file: &File, from_s: u64, to_s: u64) -> io::Result<()> {
    for (fine, coarse) in
        [(HistoryRange::Week, HistoryRange::Month), (HistoryRange::Month, HistoryRange::Year)]
    {
        let parts = coarse.step_s() / fine.step_s();
        for step in from_s / coarse.step_s()..=to_s / coarse.step_s() {
            let mut cells: Option<Cells> = None;
            for part in step * parts..(step + 1) * parts {
                let Some(of_part) = read_cells(file, fine, part)? else { continue };
                for ((mean, count), (value, samples)) in cells.get_or_insert_default().iter_mut().zip(of_part)
                {
                    let weight = if fine == HistoryRange::Week { samples.min(1) } else { samples };
                    *count = count.saturating_add(weight);
                    *mean += (value - *mean) * f32::from(weight) / f32::from((*count).max(1));
                }
            }

            if let Some(cells) = cells {
                file.write_all_at(&encode(&cells, step), offset(coarse, step))?;
            }
        }
    }
    Ok(())
}

/// The slots of all steps between two times, and of the step before, which may have been completed later.
fn changed_slots(file: &File, since_s: u64, now_s: u64) -> ChangedContent {
    let mut offsets = Vec::new();
    let mut slots = Vec::new();
    for range in HistoryRange::ALL {
        let last = now_s / range.step_s();
        let first = (since_s / range.step_s()).saturating_sub(1).max(last.saturating_sub(range.steps()));
        for step in first..=last {
            if let Ok(Some(cells)) = read_cells(file, range, step) {
                offsets.push(offset(range, step) as u32);
                slots.extend_from_slice(&encode(&cells, step));
            }
        }
    }
    ChangedContent::Slots { offsets, slots: slots.into() }
}

pub(super) fn open_to_write(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create(true).truncate(false).open(path)
}

fn read_cells(file: &File, range: HistoryRange, step: u64) -> io::Result<Option<Cells>> {
    let mut slot = [0; SLOT_BYTES];
    let is_complete = file.read_at(&mut slot, offset(range, step))? == SLOT_BYTES;
    Ok(if is_complete { decode(&slot, step) } else { None })
}

fn encode(cells: &Cells, step: u64) -> Slot {
    let mut slot = [0; SLOT_BYTES];
    slot[..4].copy_from_slice(&(step as u32).to_le_bytes());

    for (bytes, (mean, samples)) in slot[4..].as_chunks_mut::<CELL_BYTES>().0.iter_mut().zip(cells) {
        bytes[..4].copy_from_slice(&mean.to_le_bytes());
        bytes[4] = *samples;
    }

    with_checksum(slot)
}

pub(super) fn with_checksum(mut slot: Slot) -> Slot {
    let checksum = crc32c::crc32c(&slot[..CHECKED_BYTES]);
    slot[CHECKED_BYTES..].copy_from_slice(&checksum.to_le_bytes());
    slot
}

pub(super) fn is_intact(slot: &Slot) -> bool {
    with_checksum(*slot) == *slot
}

fn decode(slot: &Slot, step: u64) -> Option<Cells> {
    if slot[..4] != (step as u32).to_le_bytes() || !is_intact(slot) {
        return None;
    }

    let mut cells = Cells::default();
    for (cell, bytes) in cells.iter_mut().zip(slot[4..CHECKED_BYTES].as_chunks::<CELL_BYTES>().0) {
        *cell = (f32::from_le_bytes(*bytes.first_chunk()?), bytes[4]);
    }
    Some(cells)
}

#[cfg(test)]
mod tests;
