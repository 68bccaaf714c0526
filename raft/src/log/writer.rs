//! The log writer: writes groups of records; synchronous, single-threaded, no clock.
//!
//! ```text
//! segment-..1   segment-..2 (current)   spare
//! ```
//! When a group does not fit the current segment, a spare gets a header and its name, and becomes current.
//! Segments whose entries a snapshot covers become spares. If there is no spare, one is created, on a separate
//! thread where the disk allows it: zeroing a segment takes tens of milliseconds, which no write should wait
//! for. If that fails for lack of space, the writer reports it, and still has the rest of the current segment
//! as reserve.

use std::{collections::VecDeque, sync::Arc};

use super::{
    LogError,
    format::{
        ALIGN, GROUP_HEAD_BYTES, GroupBuilder, HEAD_BYTES, SEAL_BYTES, SegmentHead, clear_behind, encode_seal,
    },
    record::{Base, Record},
    recover::{Recovered, recover, segment_name},
    spares::{Spare, Spares},
};
use crate::disk::{Disk, DiskError, DiskFile};

/// An older segment that is no longer written to, and is kept only for its entries.
#[derive(Debug, Clone, Copy)]
struct Kept {
    sequence: u64,
    index_max: Option<u64>,
}

struct Current {
    file: Arc<dyn DiskFile>,
    sequence: u64,
    salt: u64,
    size: u64,
    end: u64,
    index_max: Option<u64>,
    sealed: bool,
}

pub(crate) struct Writer {
    disk: Arc<dyn Disk>,
    segment_bytes: u64,
    kept: VecDeque<Kept>,
    current: Current,
    spares: Spares,
    next_group: u64,
    base: Base,
}

impl Writer {
    /// Opens the log, or creates one. For `void_from`, see [`recover`].
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        segment_bytes: u64,
        void_from: Option<u64>,
    ) -> Result<(Self, Recovered), LogError> {
        let (mut segments, next_group, recovered) = recover(&*disk, void_from)?;
        let base = recovered.base;
        let mut spares = Spares::open(disk.clone(), segment_bytes)?;
        let current = match segments.pop() {
            Some(segment) => Current {
                file: segment.file,
                sequence: segment.head.sequence,
                salt: segment.head.salt,
                size: segment.size,
                end: segment.end,
                index_max: segment.index_max,
                sealed: false,
            },
            None => {
                let head = SegmentHead {
                    sequence: 1,
                    salt: rand::random(),
                    first_group: next_group,
                    size: segment_bytes,
                    base,
                };
                begin_segment(&*disk, spares.take()?, head)?
            }
        };

        let kept = segments
            .iter()
            .map(|segment| Kept { sequence: segment.head.sequence, index_max: segment.index_max })
            .collect();
        let mut writer = Self { disk, segment_bytes, kept, current, spares, next_group, base };
        writer.drop_purged()?;
        Ok((writer, recovered))
    }

    /// Sequence number of the next group (batch of records) to write. All earlier groups are synced.
    pub(crate) fn next_group(&self) -> u64 {
        self.next_group
    }

    /// Minimum number of record bytes that fit without new space from the disk.
    pub(crate) fn reserve(&self) -> u64 {
        let overhead = (GROUP_HEAD_BYTES + ALIGN) as u64;
        let rest = (self.current.size - self.current.end).saturating_sub(overhead);
        rest + self.spares.count() as u64 * (self.segment_bytes - HEAD_BYTES as u64 - overhead)
    }

    pub(crate) fn has_spare(&self) -> bool {
        self.spares.count() > 0
    }

    /// Makes a spare segment when there is none.
    pub(crate) fn replenish(&mut self) -> Result<(), DiskError> {
        self.spares.replenish()
    }

    /// Starts creating a spare segment on a separate thread, if none is ready. The thread calls `made` when
    /// it is done; call this method again then to collect the spare, or the thread's error.
    pub(crate) fn replenish_aside(&mut self, made: impl FnOnce() + Send + 'static) -> Result<(), DiskError> {
        self.spares.replenish_aside(made)
    }

    /// Waits until no background thread touches the writer's files, so that another writer may open them.
    pub(crate) fn settle(&mut self) {
        // A spare that could not be created does not matter when closing.
        let _ = self.spares.settle();
    }

    /// Makes the records durable, in order. After an error the writer must be reopened, with
    /// [`Self::next_group`] as `void_from`: what it was writing may or may not be there.
    pub(crate) fn commit(&mut self, records: &[Record]) -> Result<(), DiskError> {
        let mut group = GroupBuilder::with_room(records.iter().map(Record::room).sum());
        for record in records {
            let before = group.mark();
            group.push(record);

            // If the record does not fit, write the records before it, and then move it to a new segment.
            if !self.fits(&group) {
                let next = group.split_last(before);
                self.write_group(group)?;
                group = next;
            }
            if !self.fits(&group) {
                self.roll()?;
            }

            if !self.fits(&group) {
                return Err(DiskError::Failed(format!("a record of {} bytes fits no segment", group.size())));
            }

            self.note(record);
        }

        self.write_group(group)?;
        if records.iter().any(|record| matches!(record, Record::Purge(_))) {
            self.drop_purged()?;
        }

        Ok(())
    }

    /// Writes a seal, which marks all groups so far as synced. The seal itself is synced only if `sync` is
    /// set, because it merely distinguishes damage from a torn write.
    pub(crate) fn seal(&mut self, sync: bool) -> Result<(), DiskError> {
        if !self.current.sealed && self.current.end + SEAL_BYTES as u64 <= self.current.size {
            let seal = encode_seal(self.current.salt, self.next_group - 1);
            self.current.file.write_at(self.current.end, &seal)?;
            self.current.sealed = true;
        }
        if sync { self.current.file.sync() } else { Ok(()) }
    }

    fn fits(&self, group: &GroupBuilder) -> bool {
        self.current.end + group.size() as u64 <= self.current.size
    }

    fn note(&mut self, record: &Record) {
        match record {
            Record::Vote(ballot) => self.base.vote = Some(*ballot),
            Record::Entry(entry) => {
                self.current.index_max = self.current.index_max.max(Some(entry.at.index));
            }
            Record::TruncateAfter(_) => {}
            Record::Purge(at) => self.base.purged = Some(*at),
            Record::Committed(at) => self.base.committed = Some(*at),
        }
    }

    fn write_group(&mut self, group: GroupBuilder) -> Result<(), DiskError> {
        if group.is_empty() {
            return Ok(());
        }

        let mut bytes = group.finish(self.current.salt, self.next_group);
        let end = self.current.end + bytes.len() as u64;
        bytes.resize(bytes.len() + clear_behind(end, self.current.size), 0);
        self.current.file.write_at(self.current.end, &bytes)?;

        if !scp_mutant::on("append-not-synced") {
            self.current.file.sync()?;
        }
        self.current.end = end;
        self.current.sealed = false;
        self.next_group += 1;
        Ok(())
    }

    /// Continues in the spare segment.
    fn roll(&mut self) -> Result<(), DiskError> {
        let spare = self.spares.take()?;
        let head = SegmentHead {
            sequence: self.current.sequence + 1,
            salt: rand::random(),
            first_group: self.next_group,
            size: self.segment_bytes,
            base: self.base,
        };

        let next = begin_segment(&*self.disk, spare, head)?;
        self.kept.push_back(Kept { sequence: self.current.sequence, index_max: self.current.index_max });
        self.current = next;
        Ok(())
    }

    /// Frees the oldest segments while a snapshot covers all their entries.
    fn drop_purged(&mut self) -> Result<(), DiskError> {
        let Some(purged) = self.base.purged else { return Ok(()) };
        let early = scp_mutant::on("segment-dropped-early");
        let covered = |kept: &Kept| early || kept.index_max.is_none_or(|max| max <= purged.index);
        while self.kept.front().is_some_and(covered) {
            let kept = self.kept.pop_front().expect("the loop looked");
            self.spares.keep_or_remove(&segment_name(kept.sequence))?;
            // Sync each removal in order, because recovery would mistake a gap in the segment sequence for
            // damage.
            self.disk.sync_dir()?;
        }

        Ok(())
    }
}

fn begin_segment(disk: &dyn Disk, spare: Spare, head: SegmentHead) -> Result<Current, DiskError> {
    let Spare { name, file } = spare;
    let mut bytes = head.encode();
    bytes.resize(bytes.len() + clear_behind(HEAD_BYTES as u64, head.size), 0);
    file.write_at(0, &bytes)?;
    file.sync()?;
    disk.rename(&name, &segment_name(head.sequence))?;
    disk.sync_dir()?;

    Ok(Current {
        file,
        sequence: head.sequence,
        salt: head.salt,
        size: head.size,
        end: HEAD_BYTES as u64,
        index_max: None,
        sealed: false,
    })
}
