//! The records of a snapshot file in memory, and the rule by which a snapshot finds its chunks. No I/O.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use super::{SnapshotInfo, SnapshotSpec, UNKNOWN_DIGEST};
use crate::CHUNK_BYTES;

pub(super) const RECORD_NUMBERS: usize = 5;
pub(super) const SECTOR_RECORDS: usize = 12;
pub(super) const PAGE_RECORDS: usize = 8 * SECTOR_RECORDS;
/// Serial number of the first snapshot. It leaves room on both sides: snapshots taken later get higher
/// serials, and received ones get lower serials.
const FIRST_SERIAL: u64 = 1 << 48;

// The first number of a record has its kind and flags in the lowest byte, and its serial above that.
const SERIAL_SHIFT: u32 = 8;
const KIND_MASK: u64 = 0b11;
const KIND_FREE: u64 = 0;
const KIND_VERSION: u64 = 1;
const KIND_POINT: u64 = 2;
const FLAG_COMPLETE: u64 = 1 << 2;
const FLAG_VERIFIED: u64 = 1 << 3;

/// The earlier contents of one chunk.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Version {
    pub(super) chunk: u64,
    pub(super) serial: u64,
    /// Checksum of the data in this version's slot; 0 if there is none.
    pub(super) checksum: u64,
    /// The chunk's digest: see [`Store::chunk_digests`](crate::Store::chunk_digests). [`UNKNOWN_DIGEST`]
    /// means that the contents are lost.
    pub(super) digest: u64,
}

#[derive(Clone, Copy)]
pub(super) struct Point {
    pub(super) spec: SnapshotSpec,
    /// The snapshot's serial number, which is always even. Chunk versions received for this snapshot are
    /// stored under `serial`, and those saved before a write under `serial + 1`.
    pub(super) serial: u64,
    pub(super) is_complete: bool,
    /// Whether the store had no unverified block (one left in doubt by a crash) when the snapshot was taken.
    /// If so, a block that later becomes unverified in a chunk that was not written must be damaged.
    pub(super) is_verified: bool,
}

#[derive(Clone, Copy)]
pub(super) enum Record {
    Free,
    Version(Version),
    Point(Point),
}

impl Record {
    pub(super) fn encode(self) -> [u64; RECORD_NUMBERS] {
        match self {
            Self::Free => [0; RECORD_NUMBERS],
            Self::Version(version) => {
                let first = (version.serial << SERIAL_SHIFT) | KIND_VERSION;
                [first, version.chunk, version.checksum, version.digest, 0]
            }
            Self::Point(Point { spec, serial, is_complete, is_verified }) => {
                let complete = if is_complete { FLAG_COMPLETE } else { 0 };
                let verified = if is_verified { FLAG_VERIFIED } else { 0 };
                let first = (serial << SERIAL_SHIFT) | verified | complete | KIND_POINT;
                [first, (spec.id >> 64) as u64, spec.id as u64, spec.index, spec.size_bytes]
            }
        }
    }

    pub(super) fn decode(numbers: &[u64]) -> Self {
        let flags = numbers[0];
        let serial = numbers[0] >> SERIAL_SHIFT;
        match flags & KIND_MASK {
            KIND_FREE => Self::Free,
            KIND_VERSION => {
                Self::Version(Version { chunk: numbers[1], serial, checksum: numbers[2], digest: numbers[3] })
            }
            _ => {
                let id = (u128::from(numbers[1]) << 64) | u128::from(numbers[2]);
                let spec = SnapshotSpec { id, index: numbers[3], size_bytes: numbers[4] };
                let is_complete = flags & FLAG_COMPLETE != 0;
                let is_verified = flags & FLAG_VERIFIED != 0;
                Self::Point(Point { spec, serial, is_complete, is_verified })
            }
        }
    }
}

pub(super) struct Table {
    /// Records by slot, as the next commit will write them.
    pub(super) records: Vec<Record>,
    pub(super) changed_pages: BTreeSet<usize>,
    /// Slots whose records are durably free.
    pub(super) free: BTreeSet<usize>,
    /// The snapshots and their slots, by serial.
    pub(super) points: BTreeMap<u64, (usize, Point)>,
    /// Range that contains the serials of all records. Both ends are even.
    pub(super) serials: Range<u64>,
    /// The slot of each saved chunk version, keyed by chunk number and serial.
    versions: BTreeMap<(u64, u64), usize>,
    /// The number of versions with data, by serial.
    counts: BTreeMap<u64, u64>,
    /// Chunks of which a saved version was marked as lost at some time.
    lost: BTreeSet<u64>,
}

impl Table {
    pub(super) fn new() -> Self {
        Self {
            records: Vec::new(),
            changed_pages: BTreeSet::new(),
            free: BTreeSet::new(),
            points: BTreeMap::new(),
            serials: FIRST_SERIAL..FIRST_SERIAL,
            versions: BTreeMap::new(),
            counts: BTreeMap::new(),
            lost: BTreeSet::new(),
        }
    }

    /// Appends a record that is on the disk.
    pub(super) fn push(&mut self, record: Record) {
        self.records.push(record);
        self.activate(self.records.len() - 1, record);
    }

    /// Stages a record for the next commit, without making it visible to readers and writers.
    pub(super) fn stage(&mut self, slot: usize, record: Record) {
        self.records[slot] = record;
        self.changed_pages.insert(slot / PAGE_RECORDS);
    }

    /// Makes a record visible to readers and writers.
    pub(super) fn activate(&mut self, slot: usize, record: Record) {
        let serial = match record {
            Record::Free => {
                self.free.insert(slot);
                return;
            }
            Record::Point(point) => {
                self.points.insert(point.serial, (slot, point));
                point.serial
            }
            Record::Version(version) => {
                let previous_slot = self.versions.insert((version.chunk, version.serial), slot);
                if previous_slot.is_none() {
                    *self.counts.entry(version.serial).or_default() += u64::from(version.checksum != 0);
                }
                if version.digest == UNKNOWN_DIGEST {
                    self.lost.insert(version.chunk);
                }
                // Round down to the serial of the version's snapshot.
                version.serial & !1
            }
        };
        self.serials = self.serials.start.min(serial)..self.serials.end.max(serial + 2);
    }

    pub(super) fn set_version(&mut self, slot: usize, version: Version) {
        self.stage(slot, Record::Version(version));
        self.activate(slot, Record::Version(version));
    }

    pub(super) fn version_in(&self, slot: usize) -> Option<Version> {
        if let Some(Record::Version(version)) = self.records.get(slot) { Some(*version) } else { None }
    }

    /// The version that the snapshot with this serial reads, and its slot. `None` if it reads the store.
    pub(super) fn find(&self, chunk: u64, serial: u64) -> Option<(usize, Version)> {
        let (_, &slot) = self.versions.range((chunk, serial)..(chunk + 1, 0)).next()?;
        Some((slot, self.version_in(slot)?))
    }

    pub(super) fn last(&self) -> Option<Point> {
        self.points.last_key_value().map(|(_, (_, point))| *point)
    }

    /// The size of the largest snapshot. No snapshot has a byte from this offset on.
    pub(super) fn size_bytes(&self) -> u64 {
        self.points.values().map(|(_, point)| point.spec.size_bytes).max().unwrap_or(0)
    }

    /// Hides the versions that no snapshot reads, and returns their slots in ascending order.
    pub(super) fn take_garbage(&mut self) -> Vec<usize> {
        let mut garbage = Vec::new();
        let mut previous_chunk = u64::MAX;
        let mut previous_serial = 0_u64;
        let points = &self.points;
        self.versions.retain(|&(chunk, serial), slot| {
            // A version is read by the snapshots above the chunk's previous version, up to its own serial.
            let first = if previous_chunk == chunk { previous_serial + 1 } else { 0 };
            previous_chunk = chunk;
            previous_serial = serial;
            let is_read = points.range(first..=serial).next().is_some();
            if !is_read {
                garbage.push(*slot);
            }
            is_read
        });

        for slot in &garbage {
            if let Some(version) = self.version_in(*slot) {
                *self.counts.entry(version.serial).or_default() -= u64::from(version.checksum != 0);
            }
        }

        garbage.sort_unstable();
        garbage
    }

    pub(super) fn describe(&self, point: Point) -> SnapshotInfo {
        let next = self.points.range(point.serial + 1..).next().map_or(u64::MAX, |(serial, _)| *serial);
        let chunks: u64 = self.counts.range(point.serial..next).map(|(_, count)| *count).sum();
        let is_lost = |chunk: &u64| {
            self.find(*chunk, point.serial).is_some_and(|(_, version)| version.digest == UNKNOWN_DIGEST)
        };

        SnapshotInfo {
            spec: point.spec,
            is_complete: point.is_complete,
            is_damaged: self.lost.range(..point.spec.size_bytes.div_ceil(CHUNK_BYTES)).any(is_lost),
            saved_bytes: chunks * CHUNK_BYTES,
        }
    }
}
