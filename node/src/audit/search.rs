//! Searches the audit log file by file, newest entry first.

use std::{collections::VecDeque, io, path::Path};

use scp_backend::audit::{AuditCheck, AuditEntry, AuditFound, AuditSearch};
use scp_codec as codec;
use scp_model::Digest;

use super::file::{self, Piece, Record};

/// Tolerance for clock skew. Entries are ordered by time, except for differences between their proposers'
/// clocks.
const CLOCKS_MS: u64 = 60_000;

pub fn search(dir: &Path, search: &AuditSearch) -> io::Result<AuditFound> {
    let mut found = AuditFound::default();
    let before = search.before.unwrap_or(u64::MAX);
    let files = file::all(dir)?;

    // The chain hash with which the next older file must end.
    let mut needed = None;
    for path in files.iter().rev().filter(|path| file::first_index(path).is_some_and(|first| first < before))
    {
        let contents = match file::read(path) {
            // The file has expired.
            Err(error) if error.kind() == io::ErrorKind::NotFound => break,
            contents => contents?,
        };

        let last = contents.pieces.last().and_then(|piece| match piece {
            Piece::Record(record) => Some(record.head),
            Piece::Damaged { .. } => None,
        });
        let last = last.or(contents.beginning.map(|beginning| beginning.head));
        found.is_incomplete |= contents.beginning.is_none() || (needed.is_some() && needed != last);
        needed = contents.beginning.filter(|beginning| !beginning.follows).map(|beginning| beginning.head);

        for piece in contents.pieces.into_iter().rev() {
            let entry = if let Piece::Record(record) = &piece { decode_entry(record) } else { None };
            let Some(entry) = entry else {
                found.is_incomplete = true;
                continue;
            };
            if entry.index >= before {
                continue;
            }

            if entry.proposal.time < search.since {
                if entry.proposal.time.0.saturating_add(CLOCKS_MS) < search.since.0 {
                    return Ok(found);
                }
                continue;
            }

            if (search.is_wanted)(&entry) {
                if found.entries.len() == search.most {
                    found.more = true;
                    return Ok(found);
                }
                found.entries.push(entry);
            }
        }
    }

    found.is_incomplete |= needed.is_some_and(|head| head != Digest::default());
    Ok(found)
}

fn decode_entry(record: &Record) -> Option<AuditEntry> {
    let proposal = codec::from_payload(&record.proposal).ok()?;
    let note = codec::from_payload(&record.note).ok()?;
    Some(AuditEntry { index: record.index, proposal, note, hash: record.head })
}

/// Collects the newest matching entries during a verification pass, which reads all entries, oldest first.
pub struct Newest<'a> {
    search: &'a AuditSearch,
    entries: VecDeque<AuditEntry>,
    more: bool,
    /// Index of the last entry that is too old for the search.
    too_old: u64,
    /// Index of the last entry that cannot be decoded.
    unreadable: u64,
}

impl<'a> Newest<'a> {
    pub fn new(search: &'a AuditSearch) -> Self {
        Self { search, entries: VecDeque::new(), more: false, too_old: 0, unreadable: 0 }
    }

    pub fn consider(&mut self, record: &Record) {
        if self.search.before.is_some_and(|before| record.index >= before) {
            return;
        }

        let Some(entry) = decode_entry(record) else {
            self.unreadable = record.index;
            return;
        };

        if entry.proposal.time.plus_ms(CLOCKS_MS) < self.search.since {
            self.too_old = entry.index;
        } else if entry.proposal.time >= self.search.since && (self.search.is_wanted)(&entry) {
            self.entries.push_front(entry);
            self.more |= self.entries.len() > self.search.most;
            self.entries.truncate(self.search.most);
        }
    }

    /// Builds the search result. Entries before a gap cannot be verified against the state, so any gap after
    /// the first result makes it incomplete.
    pub fn found(self, check: AuditCheck) -> AuditFound {
        let start = match self.entries.back() {
            Some(entry) if self.more => entry.index,
            Some(_) | None => self.too_old,
        };
        let has_gap = check.missing.iter().any(|(_, before)| *before > start);
        let is_incomplete = has_gap || self.unreadable > start || !check.changed.is_empty();
        AuditFound { entries: self.entries.into(), more: self.more, is_incomplete, check: Some(check) }
    }
}
