//! Finds the transactions in binlog and relay log files. It reads event headers only, so events of any size take no memory.
//!
//! A file is a magic number followed by events. In relay logs a transaction may continue in the next file.

use std::{
    fs::File,
    io::{self, BufReader, Read},
    path::{Path, PathBuf},
};

use scp_model::database::Position;

use super::identity::Identity;

const MAGIC_BYTES: usize = 4;
const HEADER_BYTES: usize = 19;
const SECONDS_AT: usize = 0;
const KIND_AT: usize = 4;
const SERVER_AT: usize = 5;
const LENGTH_AT: usize = 9;
/// Only the bodies of events up to this size are read. A GTID or a `COMMIT` is far smaller.
const BODY_BYTES_MAX: u64 = 1 << 10;
const CHECKSUM_BYTES: usize = 4;
/// Maximum size of a binlog's header. Its list of earlier transactions has 16 bytes for each of up to 8,191
/// primaries.
const BEGINNING_BYTES_MAX: u64 = 132 << 10;

const QUERY: u8 = 2;
const XID: u8 = 16;
const XA_PREPARE: u8 = 38;
const GTID: u8 = 162;
/// Type of the event that lists each server's last transaction in earlier binlogs. Its body is a count,
/// followed by a domain, server id and sequence number per entry.
const GTID_LIST: u8 = 163;
const LIST_COUNT_BYTES: usize = 4;
/// The upper four bits of the count are flags.
const LIST_COUNT_MASK: u64 = 0x0fff_ffff;
const ENTRY_BYTES: usize = 16;
const ENTRY_NUMBER_AT: usize = 8;
/// The offset of the flags in a GTID event's body. The next constant is the flag for a single statement
/// without `COMMIT`.
const FLAGS_AT: usize = 12;
const STANDALONE: u8 = 1;

/// A transaction whose events are all present.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Transaction {
    pub(super) signer: Identity,
    pub(super) number: u64,
    /// When the transaction's last statement started, in seconds since 1970.
    pub(super) seconds: u64,
    /// Index of the file in which the transaction starts.
    pub(super) file: usize,
    pub(super) offset: u64,
}

impl Transaction {
    pub(super) fn position(&self) -> Position {
        Position { timeline: self.signer.timeline(), offset: self.number }
    }
}

/// Reads a little-endian number.
fn read_number<const BYTES: usize>(bytes: &[u8], at: usize) -> Option<u64> {
    let part = bytes.get(at..at + BYTES)?;
    Some(part.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

/// The number of the last transaction before a binlog file.
pub(super) fn before(file: &Path) -> io::Result<u64> {
    let mut bytes = Vec::new();
    File::open(file)?.take(BEGINNING_BYTES_MAX).read_to_end(&mut bytes)?;
    highest_listed_number(&bytes)
        .ok_or_else(|| io::Error::other(format!("{} is not a binlog", file.display())))
}

/// Finds the [`GTID_LIST`] event in the beginning of a binlog, and returns its highest sequence number.
fn highest_listed_number(bytes: &[u8]) -> Option<u64> {
    let mut event_at = MAGIC_BYTES;
    while *bytes.get(event_at + KIND_AT)? != GTID_LIST {
        let length = usize::try_from(read_number::<4>(bytes, event_at + LENGTH_AT)?).ok()?;
        event_at += length.max(HEADER_BYTES);
    }

    let body_at = event_at + HEADER_BYTES;
    let count = read_number::<4>(bytes, body_at)? & LIST_COUNT_MASK;
    let numbers = (0..count).map_while(|entry| {
        let entry_at = body_at + LIST_COUNT_BYTES + ENTRY_BYTES * usize::try_from(entry).ok()?;
        read_number::<8>(bytes, entry_at + ENTRY_NUMBER_AT)
    });
    Some(numbers.max().unwrap_or_default())
}

/// The complete transactions in consecutive files. A torn end of a file is ignored.
pub(super) async fn transactions(files: Vec<PathBuf>) -> io::Result<Vec<Transaction>> {
    let scan = move || {
        let mut scanner = Scanner::default();
        for (index, path) in files.iter().enumerate() {
            scanner.scan(index, path)?;
        }
        Ok(scanner.complete)
    };
    tokio::task::spawn_blocking(scan).await.map_err(io::Error::other)?
}

#[derive(Default)]
struct Scanner {
    complete: Vec<Transaction>,
    open: Option<Transaction>,
    is_standalone: bool,
}

impl Scanner {
    fn scan(&mut self, index: usize, path: &Path) -> io::Result<()> {
        let file = File::open(path)?;
        let size = file.metadata()?.len();
        let mut reader = BufReader::new(file);
        reader.seek_relative(MAGIC_BYTES as i64)?;

        let mut offset = MAGIC_BYTES as u64;
        let mut header = [0; HEADER_BYTES];
        let mut body = Vec::new();
        while offset + HEADER_BYTES as u64 <= size {
            reader.read_exact(&mut header)?;
            let length = read_number::<4>(&header, LENGTH_AT).unwrap_or_default();
            let Some(body_bytes) = length.checked_sub(HEADER_BYTES as u64) else { break };
            if offset + length > size {
                break;
            }
            body.clear();

            if [GTID, QUERY].contains(&header[KIND_AT]) && body_bytes <= BODY_BYTES_MAX {
                reader.by_ref().take(body_bytes).read_to_end(&mut body)?;
            } else {
                reader.seek_relative(body_bytes.cast_signed())?;
            }

            match header[KIND_AT] {
                GTID => {
                    self.is_standalone = body.get(FLAGS_AT).is_some_and(|flags| flags & STANDALONE != 0);
                    self.open = parse_gtid(&header, &body, index, offset);
                }
                XID | XA_PREPARE => self.end_transaction(),
                QUERY if self.is_standalone || is_last_statement(&body) => self.end_transaction(),
                _ => {}
            }

            offset += length;
        }

        Ok(())
    }

    fn end_transaction(&mut self) {
        if let Some(transaction) = self.open.take() {
            self.complete.push(transaction);
        }
    }
}

/// Parses the event that starts a transaction.
fn parse_gtid(header: &[u8], body: &[u8], file: usize, offset: u64) -> Option<Transaction> {
    Some(Transaction {
        signer: Identity(u32::try_from(read_number::<4>(header, SERVER_AT)?).ok()?),
        number: read_number::<8>(body, 0)?,
        seconds: read_number::<4>(header, SECONDS_AT)?,
        file,
        offset,
    })
}

fn is_last_statement(body: &[u8]) -> bool {
    let text = &body[..body.len().saturating_sub(CHECKSUM_BYTES)];
    text.ends_with(b"\0COMMIT") || text.ends_with(b"\0ROLLBACK")
}

#[cfg(test)]
pub(super) mod tests {
    use std::fs;

    use super::*;

    const ROWS: u8 = 23;

    fn event(kind: u8, body: &[u8]) -> Vec<u8> {
        let mut header = vec![0; HEADER_BYTES];
        header[KIND_AT] = kind;
        header[LENGTH_AT] = (HEADER_BYTES + body.len()) as u8;
        [header, body.to_vec()].concat()
    }

    fn gtid(number: u8, flags: u8) -> Vec<u8> {
        let mut body = [0; 19];
        (body[0], body[FLAGS_AT]) = (number, flags);
        event(GTID, &body)
    }

    pub(crate) fn starting_after(number: u8) -> Vec<u8> {
        let entry = |server: u8, number: u8| {
            let mut entry = [0; 16];
            (entry[4], entry[8]) = (server, number);
            entry
        };
        let list = [&[2, 0, 0, 0][..], &entry(1, number / 2), &entry(2, number)].concat();
        [b"\xfebin".to_vec(), event(15, &[9; 30]), event(GTID_LIST, &list)].concat()
    }

    #[test]
    fn a_binlog_names_the_transaction_before_it() {
        let (file, text) = (tempfile::NamedTempFile::new().unwrap(), starting_after(77));
        fs::write(file.path(), &text).unwrap();
        assert_eq!(before(file.path()).unwrap(), 77);
        fs::write(file.path(), &text[..30]).unwrap();
        assert!(before(file.path()).is_err());
    }

    #[tokio::test]
    async fn a_transaction_counts_when_its_last_event_is_complete_in_any_file() {
        let (magic, rows) = (b"\xfebin".to_vec(), event(ROWS, &[7; 99]));
        let query = |text: &str| event(QUERY, format!("shop\0{text}crc.").as_bytes());
        let first = [magic.clone(), gtid(1, STANDALONE), query("DROP TABLE t"), gtid(2, 0), rows.clone()];
        let second = [magic, event(XID, &[0; 12]), gtid(3, 0), query("SAVEPOINT a"), rows, query("COMMIT")];
        let (dir, second) = (tempfile::tempdir().unwrap(), second.concat());
        let files = vec![dir.path().join("1"), dir.path().join("2")];
        fs::write(&files[0], first.concat()).unwrap();

        for length in 0..=second.len() {
            fs::write(&files[1], &second[..length]).unwrap();
            let found = transactions(files.clone()).await.unwrap();
            let found: Vec<_> = found.iter().map(|it| (it.number, it.file, it.offset)).collect();
            let count = 1 + usize::from(length >= 35) + usize::from(length == second.len());
            assert_eq!(found, [(1, 0, 4), (2, 0, 82), (3, 1, 35)][..count], "cut at {length}");
        }
    }
}
