//! Log recovery: reads the segments back after a clean shutdown or a crash.
//!
//! # The torn-tail rule
//! Each group is synced before the next one is written, so only the last group of the last segment
//! can be incomplete, and it was never acknowledged. The first position that lacks the expected
//! group is therefore either the end of the log, or corruption:
//!
//! - If nothing valid follows in the segment, and no segment follows, the tail is *cut* (its start is zeroed).
//! - If a later group, a seal of the missing group, or a segment that starts with a later group follows, the
//!   missing group had been synced, and acknowledged data is corrupt. The result is [`LogError::Corrupt`];
//!   nothing is modified.
//!
//! The next segment shows where the previous segment's groups end. The bytes after them are
//! a seal, which may be intact or torn, since it was never synced.
//!
//! One case is undecidable: corruption of the very last group when its seal did not reach the disk (the seal is
//! written right after the sync but not synced itself, so the kernel may delay it for the usual
//! half minute). Such a group is cut like a torn one.

use std::{collections::VecDeque, sync::Arc};

use super::{
    LogError,
    format::{
        ALIGN, FORMAT, GROUP_HEAD_BYTES, Group, HEAD_BYTES, HeadError, SegmentHead, clear_behind, parse_seal,
    },
    record::{Base, LogEntry, Position, Record},
};
use crate::disk::{Disk, DiskFile};

const SEGMENT_PREFIX: &str = "segment-";

pub(crate) fn segment_name(sequence: u64) -> String {
    format!("{SEGMENT_PREFIX}{sequence:016x}")
}

fn parse_segment_name(name: &str) -> Option<u64> {
    let digits = name.strip_prefix(SEGMENT_PREFIX)?;
    if digits.len() != 16 {
        return None;
    }
    u64::from_str_radix(digits, 16).ok()
}

/// The contents recovered from the log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Recovered {
    pub(crate) base: Base,
    /// Consecutive entries, starting after `base.purged`.
    pub(crate) entries: VecDeque<LogEntry>,
    /// An unfinished write was removed from the end.
    pub(crate) cut: bool,
}

/// A segment that was read.
pub(crate) struct ReadSegment {
    pub(crate) file: Arc<dyn DiskFile>,
    pub(crate) head: SegmentHead,
    pub(crate) size: u64,
    /// The offset of the next group.
    pub(crate) end: u64,
    /// Highest index of an entry in the segment.
    pub(crate) index_max: Option<u64>,
}

/// Recovers the segments, oldest first, and their contents. Record groups numbered `void_from` or higher
/// failed to sync in this process, so they are discarded even if the page cache still has them.
pub(crate) fn recover(
    disk: &dyn Disk,
    void_from: Option<u64>,
) -> Result<(Vec<ReadSegment>, u64, Recovered), LogError> {
    // Sync the directory, so that no write is acknowledged in a segment whose directory entry is not yet durable.
    disk.sync_dir()?;
    let mut sequences: Vec<u64> = disk.list()?.iter().filter_map(|name| parse_segment_name(name)).collect();
    sequences.sort_unstable();

    let mut segments: Vec<ReadSegment> = Vec::with_capacity(sequences.len());
    let mut replay = Replay::default();
    let mut next_group = None;
    let last = sequences.last().copied();
    for sequence in sequences {
        let name = segment_name(sequence);
        let corrupt = |offset: u64, why: &str| corrupt(&name, offset, why);
        let file = disk.open(&name)?;
        let size = file.size()?;
        let mut bytes = vec![0; usize::try_from(size).map_err(|_| corrupt(0, "is larger than memory"))?];
        file.read_at(0, &mut bytes)?;

        let head = read_head(&name, &bytes)?;
        if head.size != size {
            return Err(corrupt(size, "the file does not have the size it was made with"));
        }

        let before = segments.last();
        if head.sequence != sequence || before.is_some_and(|before| before.head.sequence + 1 != sequence) {
            return Err(corrupt(0, "a segment is missing before it"));
        }

        if next_group != Some(head.first_group)
            && let Some(before) = before
        {
            let name = segment_name(before.head.sequence);
            return Err(self::corrupt(&name, before.end, "a synced group is damaged: segments follow"));
        }

        if segments.is_empty() {
            replay.base = head.base;
        }

        let scan = Scan { name: &name, bytes: &bytes, head: &head, void_from };
        let found = scan.run(&mut replay)?;
        if Some(sequence) == last {
            replay.cut = repair_tail(&*file, &bytes, &found)?;
        }
        next_group = Some(found.next_group);
        segments.push(ReadSegment { file, head, size, end: found.end as u64, index_max: found.index_max });
    }

    let recovered = replay.finish()?;
    Ok((segments, next_group.unwrap_or(1), recovered))
}

fn corrupt(file: &str, offset: u64, why: &str) -> LogError {
    LogError::Corrupt { file: file.to_owned(), offset, why: why.to_owned() }
}

fn read_head(name: &str, bytes: &[u8]) -> Result<SegmentHead, LogError> {
    SegmentHead::decode(bytes).map_err(|error| match error {
        HeadError::NotASegment => corrupt(name, 0, "does not start like a segment"),
        HeadError::Checksum => corrupt(name, 0, "the head's checksum does not match"),
        HeadError::Malformed => corrupt(name, 0, "the head is malformed"),
        HeadError::Format(found) => LogError::Version { file: name.to_owned(), found, supported: FORMAT },
    })
}

/// The result of scanning one segment.
struct Found {
    /// The offset at which the groups end.
    end: usize,
    last_group_at: Option<usize>,
    next_group: u64,
    index_max: Option<u64>,
    /// The last valid record group is followed by something other than zeroes or a seal (sync marker).
    torn: bool,
}

struct Scan<'a> {
    name: &'a str,
    bytes: &'a [u8],
    head: &'a SegmentHead,
    void_from: Option<u64>,
}

impl Scan<'_> {
    fn run(&self, replay: &mut Replay) -> Result<Found, LogError> {
        let salt = self.head.salt;
        let mut found = Found {
            end: HEAD_BYTES,
            last_group_at: None,
            next_group: self.head.first_group,
            index_max: None,
            torn: false,
        };

        while let Some(group) = Group::parse(salt, &self.bytes[found.end..]) {
            if group.number != found.next_group || self.void_from.is_some_and(|void| group.number >= void) {
                break;
            }

            let records = group
                .records()
                .ok_or_else(|| corrupt(self.name, found.end as u64, "a group holds no records"))?;
            for record in records {
                if let Record::Entry(entry) = &record {
                    found.index_max = found.index_max.max(Some(entry.at.index));
                }
                replay.step(record).map_err(|why| corrupt(self.name, found.end as u64, why))?;
            }

            found.last_group_at = Some(found.end);
            found.end = (found.end + group.size).min(self.bytes.len());
            found.next_group += 1;
        }

        self.check_tail(&mut found)?;
        Ok(found)
    }

    /// Decides whether the data after the last good group is an unfinished write, which is dropped, or
    /// corruption.
    fn check_tail(&self, found: &mut Found) -> Result<(), LogError> {
        let tail = &self.bytes[found.end..];
        let sealed = parse_seal(self.head.salt, tail).is_some_and(|number| number + 1 == found.next_group);
        found.torn = !sealed && tail.iter().take(GROUP_HEAD_BYTES).any(|&byte| byte != 0);
        if self.void_from.is_some() {
            return Ok(());
        }

        for at in (0..tail.len()).step_by(ALIGN) {
            let group = Group::parse(self.head.salt, &tail[at..]).map(|group| group.number);
            let number = group.or_else(|| parse_seal(self.head.salt, &tail[at..]));
            if number.is_some_and(|number| number >= found.next_group) {
                let why = "a synced group is damaged: what was written after its sync follows";
                return Err(corrupt(self.name, found.end as u64, why));
            }
        }

        Ok(())
    }
}

/// Truncates the log after the last valid record group, and rewrites that group to make it durable. After a
/// killed process or a failed sync, the group may exist only in the page cache, yet openraft treats what it
/// reads as durable. Only the start of an unfinished write is erased, because the rest cannot be parsed
/// without it. Returns whether there was such a write.
fn repair_tail(file: &dyn DiskFile, bytes: &[u8], found: &Found) -> Result<bool, LogError> {
    let from = found.last_group_at.unwrap_or(found.end);
    let mut tail = bytes[from..found.end].to_vec();
    tail.resize(tail.len() + clear_behind(found.end as u64, bytes.len() as u64), 0);
    file.write_at(from as u64, &tail)?;
    file.sync()?;
    Ok(found.torn)
}

/// Rebuilds the log's state from its records.
#[derive(Default)]
struct Replay {
    base: Base,
    entries: VecDeque<LogEntry>,
    /// The index that the next entry must have; `None` before the first one.
    next: Option<u64>,
    cut: bool,
}

impl Replay {
    fn step(&mut self, record: Record) -> Result<(), &'static str> {
        match record {
            Record::Vote(ballot) => self.base.vote = Some(ballot),
            Record::Entry(entry) => {
                if self.next.is_some_and(|next| next != entry.at.index) {
                    return Err("an entry does not follow the one before it");
                }
                self.next = Some(entry.at.index + 1);
                self.entries.push_back(entry);
            }
            Record::TruncateAfter(at) => {
                while self.entries.back().is_some_and(|entry| at.is_none_or(|at| entry.at.index > at.index)) {
                    self.entries.pop_back();
                }
                self.next = at.map(|at| at.index + 1);
            }
            Record::Purge(at) => {
                while self.entries.front().is_some_and(|entry| entry.at.index <= at.index) {
                    self.entries.pop_front();
                }
                if self.base.purged.is_none_or(|purged| purged.index < at.index) {
                    self.base.purged = Some(at);
                }
                // If the next index is still unknown (this is the first remaining segment), leave it unknown:
                // entries after the purged ones may be in segments that are gone.
                self.next = self.next.map(|next| next.max(at.index + 1));
            }
            Record::Committed(at) => self.base.committed = Some(at),
        }
        Ok(())
    }

    fn finish(mut self) -> Result<Recovered, LogError> {
        // Drop the entries of a first segment that still exists although a later purge covers them.
        if let Some(purged) = self.base.purged {
            while self.entries.front().is_some_and(|entry| entry.at.index <= purged.index) {
                self.entries.pop_front();
            }
        }

        let first = self.entries.front().map(|entry| entry.at.index);
        if let (Some(first), Some(purged)) = (first, self.base.purged)
            && first != purged.index + 1
        {
            return Err(corrupt("log", 0, "entries are missing behind the purged ones"));
        }

        self.base.committed = self.base.committed.filter(|at| self.holds(at));
        Ok(Recovered { base: self.base, entries: self.entries, cut: self.cut })
    }

    /// Whether the log contains the entry at exactly this position, or has already purged its index.
    fn holds(&self, at: &Position) -> bool {
        if self.base.purged.is_some_and(|purged| at.index <= purged.index) {
            return true;
        }

        let first = self.entries.front().map_or(0, |entry| entry.at.index);
        at.index
            .checked_sub(first)
            .and_then(|offset| self.entries.get(usize::try_from(offset).ok()?))
            .is_some_and(|entry| entry.at == *at)
    }
}
