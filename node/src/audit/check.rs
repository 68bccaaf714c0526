//! Verifies the audit log's hash chain across all files, up to the head in the city's state.

use std::{io, path::Path};

use scp_backend::audit::{AuditCheck, AuditFault};
use scp_model::{Digest, Timestamp};
use scp_state::{
    State,
    audit::{Chain, RETENTION_MS},
};

use super::{
    file::{self, Beginning, Contents, Piece, Record},
    writer::FULL_BYTES,
};

/// Maximum number of reported faults. This many are enough to show that the log was altered.
const FAULTS_MAX: usize = 100;
/// Tolerance when checking that a missing file had expired, because the clock may have been corrected since.
const CLOCK_SLACK_MS: u64 = 24 * 3600 * 1000;

/// Progress of the verification along the hash chain.
struct Walk<'a> {
    state: &'a State,
    check: AuditCheck,
    file: String,
    /// Index of the last entry read, and the chain hash after it. The hash is `None` after a modified entry.
    last: u64,
    head: Option<Digest>,
    /// Index and chain hash of the last entry read, ignoring entries that are newer than the state.
    reached: (u64, Option<Digest>),
    cut: Option<Cut>,
    /// The time of the oldest entry.
    oldest: Option<Timestamp>,
    /// Total size of all files, excluding partly written entries at their ends.
    bytes: u64,
    /// Whether an earlier entry's hash included its note (the context stored with a command). If so, the
    /// hashes of all later entries must too.
    covers_notes: bool,
}

/// Describes a log whose start is missing: the oldest file begins after the start of the hash chain.
struct Cut {
    /// Index of the first entry in the oldest file.
    first: u64,
    file: String,
    /// Whether the node once had the earlier entries.
    follows: bool,
}

/// Verifies the audit files. `visit` is called for every entry up to the state's index, oldest first.
pub fn check(
    dir: &Path,
    state: &State,
    now: Timestamp,
    trouble: Option<String>,
    visit: &mut dyn FnMut(&Record),
) -> io::Result<AuditCheck> {
    let head = Some(Digest::default());
    let mut walk = Walk {
        state,
        check: AuditCheck { to: state.index, trouble, ..AuditCheck::default() },
        file: String::new(),
        last: 0,
        head,
        reached: (0, head),
        cut: None,
        oldest: None,
        bytes: 0,
        covers_notes: false,
    };

    for path in file::all(dir)? {
        let contents = match file::read(&path) {
            // The file expired while the others were read.
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            contents => contents?,
        };

        walk.file = path.display().to_string();
        walk.check.files += 1;
        walk.check_beginning(contents.beginning, file::first_index(&path).unwrap_or_default());
        walk.bytes += contents.torn_at.unwrap_or(contents.bytes);
        walk.check_entries(contents, visit);
    }

    walk.check_cut(now);
    Ok(walk.finish())
}

impl Walk<'_> {
    fn check_beginning(&mut self, beginning: Option<Beginning>, first: u64) {
        let Some(beginning) = beginning else {
            self.add_fault(Some(first), "the beginning of its file was changed");
            self.head = None;
            return;
        };

        let is_oldest = self.check.files == 1;
        let breaks_chain = self.head.is_some_and(|head| head != beginning.head);
        if breaks_chain {
            let file = self.file.clone();
            if is_oldest {
                self.cut = Some(Cut { first, file, follows: beginning.follows });
            } else if beginning.follows {
                self.add_fault(
                    None,
                    &format!("what came before entry {first}, where {file} begins, is gone"),
                );
            } else {
                self.check.missing.push((self.last, first));
            }
        }

        self.head = Some(beginning.head);
        if first <= self.state.index.saturating_add(1) {
            self.reached = (first.saturating_sub(1), self.head);
        }
    }

    /// Checks a log whose oldest entries are missing. That is legitimate only if they have expired.
    fn check_cut(&mut self, now: Timestamp) {
        let is_old = self.oldest.is_some_and(|time| now.since_ms(time) + CLOCK_SLACK_MS > RETENTION_MS);
        let Some(Cut { first, file, follows }) = self.cut.take() else { return };
        if is_old || self.bytes >= FULL_BYTES {
            return;
        }

        if follows {
            let why = format!("the entries before {first} were removed before they expired");
            self.check.changed.insert(0, AuditFault { file: Some(file), entry: None, after: 0, why });
        } else {
            self.check.missing.insert(0, (0, first));
        }
    }

    fn check_entries(&mut self, contents: Contents, visit: &mut dyn FnMut(&Record)) {
        let mut pieces = contents.pieces.into_iter().peekable();
        while let Some(piece) = pieces.next() {
            match piece {
                Piece::Record(record) => {
                    self.check_record(&record);
                    if record.index <= self.state.index {
                        visit(&record);
                    }
                }
                Piece::Damaged { index, why } => {
                    let next_index = match pieces.peek() {
                        Some(Piece::Record(next)) => next.index,
                        Some(Piece::Damaged { .. }) | None => self.state.index.saturating_add(1),
                    };
                    self.add_fault(self.index_of_damaged(index, next_index), &why);
                    self.head = None;
                }
            }
        }
    }

    /// Determines the index of a damaged entry that precedes an intact one. The stored index cannot be
    /// trusted, because it may be what was altered.
    fn index_of_damaged(&self, index: Option<u64>, next_index: u64) -> Option<u64> {
        let only = self.last + 1;
        let is_possible = |index: &u64| (only..next_index).contains(index);
        if only + 1 == next_index { Some(only) } else { index.filter(is_possible) }
    }

    fn check_record(&mut self, record: &Record) {
        let Record { index, proposal, note, covers_notes, head } = record;
        let linked = self
            .head
            .map(|head| Chain { head, covers_notes: *covers_notes }.head_after(*index, proposal, note));
        if linked.is_some_and(|linked| linked != *head) || (self.covers_notes && !covers_notes) {
            self.add_fault(Some(*index), "it does not follow from the entries before it");
        }
        self.last = *index;
        self.head = Some(*head);
        self.covers_notes |= covers_notes;
        self.check.entries += 1;

        if self.check.from == 0 {
            self.check.from = *index;
            self.oldest = record.time();
        }
        if *index <= self.state.index {
            self.reached = (*index, self.head);
        }
    }

    fn finish(mut self) -> AuditCheck {
        let (last, head) = self.reached;
        if self.head.is_some() && head != Some(self.state.audit_head) {
            if self.check.trouble.is_some() {
                self.check.missing.push((last, self.state.index + 1));
            } else {
                self.last = last;
                self.add_fault(None, "the city has applied other or further entries than are here");
            }
        }

        self.check
    }

    fn add_fault(&mut self, entry: Option<u64>, why: &str) {
        if self.check.changed.len() < FAULTS_MAX {
            let file = Some(self.file.clone()).filter(|file| !file.is_empty());
            let after = self.last;
            self.check.changed.push(AuditFault { file, entry, after, why: why.to_owned() });
        }
    }
}
