//! Reads the audit log onwards from a position, and stores how far the syslog receiver has got it.

use std::{
    fs, io,
    path::Path,
    sync::{Arc, Mutex},
};

use scp_backend::audit::AuditEntry;
use scp_host::lock;
use scp_model::Digest;
use scp_state::audit::Chain;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use super::{
    AuditLog,
    file::{self, Piece, Record},
    no_audit_log,
};

const POSITION_FILE: &str = "forwarded";
/// The most entries in one delivery, which is also the most that a failed delivery repeats.
const BATCH_ENTRIES: usize = 500;

/// Held while the stored position is compared and replaced.
static STORING: Mutex<()> = Mutex::new(());

/// The last entry that needs no forwarding.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    pub index: u64,
    /// The chain hash after that entry; `None` before the first one, which has the next index.
    pub head: Option<Digest>,
}

impl Position {
    fn is_followed_by(self, record: &Record) -> bool {
        let Record { index, proposal, note, covers_notes, head } = record;
        match self.head {
            Some(before) => {
                Chain { head: before, covers_notes: *covers_notes }.head_after(*index, proposal, note)
                    == *head
            }
            None => *index == self.index + 1,
        }
    }
}

/// Consecutive entries after a position.
#[derive(Debug, Default)]
pub struct Batch {
    pub entries: Vec<AuditEntry>,
    /// Whether this node lacks entries between the position and the first of these.
    pub follows_gap: bool,
}

/// Reads the next entries after a position.
pub async fn batch_after(audit_log: Arc<AuditLog>, position: Position) -> io::Result<Batch> {
    let reading = spawn_blocking(move || {
        audit_log.written();
        read_batch(&audit_log.dir, position)
    });
    reading.await.map_err(io::Error::other)?
}

fn read_batch(dir: &Path, mut position: Position) -> io::Result<Batch> {
    let files = file::all(dir)?;
    let starts_earlier = |path: &Path| file::first_index(path).is_some_and(|first| first <= position.index);
    let start = files.iter().rposition(|path| starts_earlier(path)).unwrap_or(0);

    let mut batch = Batch::default();
    for path in &files[start..] {
        for piece in file::read(path)?.pieces {
            // A damaged entry breaks the chain, and so counts as a gap.
            let Piece::Record(record) = piece else { continue };
            if record.index <= position.index {
                continue;
            }
            let Some(entry) = record.decode() else { continue };

            let follows = position.is_followed_by(&record);
            if batch.entries.is_empty() {
                batch.follows_gap = !follows;
            } else if !follows || batch.entries.len() == BATCH_ENTRIES {
                return Ok(batch);
            }

            position = Position { index: record.index, head: Some(record.head) };
            batch.entries.push(entry);
        }
    }
    Ok(batch)
}

/// Stores the position if it is later than the stored one, and returns the later of the two.
pub async fn merge(audit_log: Option<Arc<AuditLog>>, offered: Position) -> io::Result<Position> {
    let audit_log = audit_log.ok_or_else(no_audit_log)?;
    spawn_blocking(move || merge_in(&audit_log.dir, offered)).await.map_err(io::Error::other)?
}

fn merge_in(dir: &Path, offered: Position) -> io::Result<Position> {
    let _storing = lock(&STORING);
    let path = dir.join(POSITION_FILE);

    // An unreadable position only repeats entries.
    let bytes = fs::read(&path).unwrap_or_default();
    let stored = file::read_frame::<Position>(&mut bytes.as_slice()).map(|(position, _)| position);
    let stored = stored.unwrap_or_default();

    if offered > stored {
        file::place(&path.with_extension("part"), &path, &file::encode(&offered))?;
    }
    Ok(stored.max(offered))
}

#[cfg(test)]
mod tests {
    use scp_model::{
        Actor, Command, NodeId, Proposal, RequestId, Subject, Timestamp,
        command::{Access, RecordAccess},
    };
    use scp_state::audit::AuditNote;

    use super::{file::Beginning, *};

    /// Writes a chain of entries with these indexes, but leaves `lost` out of the file.
    fn write(dir: &Path, indexes: &[u64], lost: u64) {
        let mut chain = Chain { head: Digest::default(), covers_notes: true };
        let mut bytes = file::encode(&Beginning { head: chain.head, follows: false });
        for &index in indexes {
            let subject = Subject::City;
            let access = RecordAccess { access: Access::Console, subject, abroad: None };
            let proposal = Proposal {
                request: RequestId::from_u128(index.into()),
                actor: Actor::Local(NodeId(1)),
                time: Timestamp(index),
                command: Command::RecordAccess(Box::new(access)),
            };
            let note = AuditNote {
                who: None,
                token: None,
                subject,
                name: None,
                project: None,
                result: Ok(()),
                previous: None,
                diff: None,
            };

            let proposal = scp_codec::to_payload(&proposal).unwrap();
            let note = scp_codec::to_payload(&note).unwrap();
            chain.head = chain.head_after(index, &proposal, &note);
            let proposal = proposal.into();
            let note = note.into();
            if index != lost {
                bytes.extend(file::encode(&Record {
                    index,
                    proposal,
                    note,
                    covers_notes: true,
                    head: chain.head,
                }));
            }
        }
        fs::write(file::free_name(dir, indexes[0]), bytes).unwrap();
    }

    fn summary(batch: &Batch) -> (Vec<u64>, bool) {
        (batch.entries.iter().map(|entry| entry.index).collect(), batch.follows_gap)
    }

    #[test]
    fn a_batch_ends_at_a_gap_and_the_next_one_reports_it() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), &[1, 3, 7, 8, 12, 13], 8);

        let first = read_batch(dir.path(), Position { index: 2, head: None }).unwrap();
        assert_eq!(summary(&first), (vec![3, 7], false));

        let sent = Position { index: 7, head: Some(first.entries[1].hash) };
        assert_eq!(summary(&read_batch(dir.path(), sent).unwrap()), (vec![12, 13], true));
    }

    #[test]
    fn the_stored_position_never_goes_back() {
        let dir = tempfile::tempdir().unwrap();
        let later = Position { index: 9, head: Some(Digest([1; 32])) };

        assert_eq!(merge_in(dir.path(), later).unwrap(), later);
        assert_eq!(merge_in(dir.path(), Position { index: 4, head: None }).unwrap(), later);
    }
}
