//! Searches the audit log file by file, newest entry first.

use std::{io, path::Path};

use scp_api::audit::{AuditEntry, AuditFound, AuditSearch};
use scp_codec as codec;
use scp_model::Digest;

use super::file::{self, Piece};

/// Entries are in the order of their times, but for what the clocks of those who proposed them differ.
const CLOCKS_MS: u64 = 60_000;

pub fn search(dir: &Path, search: &AuditSearch) -> io::Result<AuditFound> {
    let mut found = AuditFound::default();
    let before = search.before.unwrap_or(u64::MAX);
    let files = file::all(dir)?;
    // The head with which the file before has to end.
    let mut needed = None;
    for path in files.iter().rev().filter(|path| file::first_index(path).is_some_and(|first| first < before))
    {
        let contents = match file::read(path) {
            // Its time has come.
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
            let Some(entry) = entry(piece) else {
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

fn entry(piece: Piece) -> Option<AuditEntry> {
    let Piece::Record(record) = piece else { return None };
    let proposal = codec::from_payload(&record.proposal).ok()?;
    Some(AuditEntry { index: record.index, proposal, note: codec::from_payload(&record.note).ok()? })
}
