//! Reads the new lines of a database engine's log, which belongs to its member and is not changed here.
//!
//! The member cuts off the file's start, and rebuilds the file after a reboot. So the position is known by the line before it.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
};

use scp_host::file::{found, parsed_names, write_private};
use scp_model::{Epoch, ResourceId, app::order::LogLine};
use serde::{Deserialize, Serialize};

use super::{record::ENGINE, spool::CHUNK_BYTES};

pub(super) const CURSOR_FILE: &str = "engine.cursor";
const LINE_BYTES_MAX: usize = 8 << 10;

/// The log of the newest member of a database on this node.
pub(super) fn file(paths: &scp_database::Paths, database: ResourceId) -> Option<PathBuf> {
    let epoch = parsed_names::<u64>(&paths.database(database)).ok()?.into_iter().max()?;
    Some(paths.member(database, Epoch(epoch)).join("engine.log"))
}

/// How far a log was read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cursor {
    offset: u64,
    /// The length and the checksum of the line that ends at `offset`.
    line_bytes: u64,
    checksum: u32,
    /// No unread line is older.
    time_us: u64,
    /// The last time that the engine itself has written.
    stamp_us: u64,
}

impl Cursor {
    pub fn load(dir: &Path) -> Self {
        let stored = fs::read(dir.join(CURSOR_FILE)).ok();
        stored.and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }

    /// Stores the cursor. It is synced with the segment that has its lines.
    pub fn store(&self, dir: &Path) -> io::Result<()> {
        write_private(dir.join(CURSOR_FILE), serde_json::to_vec(self)?)
    }

    /// Returns the next lines, and moves behind them.
    pub fn read(&mut self, path: &Path, now_us: u64) -> io::Result<Vec<LogLine>> {
        let Some(file) = found(File::open(path))? else { return Ok(Vec::new()) };
        let length = file.metadata()?.len();
        if length == self.offset {
            self.time_us = self.time_us.max(now_us);
            return Ok(Vec::new());
        }

        self.offset = self.find_in(&file, length)?;
        let bytes = read_range(&file, self.offset, length.min(self.offset + CHUNK_BYTES))?;
        let is_full = bytes.len() as u64 == CHUNK_BYTES;
        let complete = match memchr::memrchr(b'\n', &bytes) {
            Some(last) => last + 1,
            None if is_full => bytes.len(),
            None => 0,
        };

        let pieces: Vec<&[u8]> = bytes[..complete].split_inclusive(|byte| *byte == b'\n').collect();
        let Some(last) = pieces.last() else { return Ok(Vec::new()) };
        self.offset += complete as u64;
        self.line_bytes = last.len() as u64;
        self.checksum = crc32c::crc32c(last);

        let texts: Vec<String> = pieces.into_iter().map(text_of).filter(|text| !is_noise(text)).collect();
        let mut stamp_us = texts.iter().find_map(|text| stamp_us_of(text)).unwrap_or(now_us);
        let mut lines = Vec::with_capacity(texts.len());
        for text in texts {
            // The bounds correct a stamp in another time zone, and the distinct times keep the lines in order.
            if let Some(own_us) = stamp_us_of(&text) {
                stamp_us = own_us;
                self.stamp_us = own_us;
            }
            self.time_us = stamp_us.min(now_us).max(self.time_us + 1);
            lines.push(LogLine { time_us: self.time_us, source: ENGINE.into(), release: 0, epoch: 0, text });
        }
        Ok(lines)
    }

    /// The offset behind the last line that was read. The file may lack that line: a reboot rebuilds it from an earlier end,
    /// and a new member starts another. Then it is the offset behind the lines that are older than that line.
    fn find_in(&self, file: &File, length: u64) -> io::Result<u64> {
        let is_last_line =
            |line: &[u8]| line.len() as u64 == self.line_bytes && crc32c::crc32c(line) == self.checksum;
        if (1..=length).contains(&self.offset)
            && is_last_line(&read_range(file, self.offset.saturating_sub(self.line_bytes), self.offset)?)
        {
            return Ok(self.offset);
        }

        let start = length.saturating_sub(2 * CHUNK_BYTES);
        let mut offset = start;
        let mut new_from = start;
        let mut is_old = false;
        for line in read_range(file, start, length)?.split_inclusive(|byte| *byte == b'\n') {
            offset += line.len() as u64;
            if is_last_line(line) {
                return Ok(offset);
            }

            is_old = stamp_us_of(&text_of(line)).map_or(is_old, |stamp_us| stamp_us < self.stamp_us);
            if is_old && line.ends_with(b"\n") {
                new_from = offset;
            }
        }
        Ok(new_from)
    }
}

fn read_range(file: &File, start: u64, end: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; end.saturating_sub(start) as usize];
    let length = file.read_at(&mut bytes, start)?;
    bytes.truncate(length);
    Ok(bytes)
}

fn text_of(line: &[u8]) -> String {
    let text = String::from_utf8_lossy(line);
    let text = text.trim_start_matches('\0').trim_end();
    if text.len() <= LINE_BYTES_MAX {
        return text.to_owned();
    }
    format!("{} [truncated]", &text[..text.floor_char_boundary(LINE_BYTES_MAX)])
}

/// MariaDB logs each connection that ends before a login, such as the probe of a public address. The line names only the proxy.
fn is_noise(text: &str) -> bool {
    text.is_empty() || text.contains("Aborted connection") && text.contains("user: 'unauthenticated'")
}

/// The time at the start of a line: `2026-03-01 09:05:00.123` of PostgreSQL, or `2026-03-01  9:05:00` of MariaDB.
fn stamp_us_of(text: &str) -> Option<u64> {
    let mut words = text.split_ascii_whitespace();
    let date = words.next()?;
    let time = words.next()?;
    let stamp: scp_client::v1::Time = format!("{date}T{time:0>8}Z").parse().ok()?;
    Some(stamp.0.0 * 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2026-03-01 09:05:00 UTC.
    const STAMP_US: u64 = 1_772_355_900_000_000;

    #[test]
    fn each_line_is_read_once_although_the_start_of_the_file_is_cut_off() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("engine.log");
        let mut cursor = Cursor::default();
        let mut read = |content: &str| {
            fs::write(&path, content).unwrap();
            cursor.read(&path, STAMP_US).unwrap().into_iter().map(|line| line.text).collect::<Vec<_>>()
        };

        assert_eq!(read("first\nsecond\nthi"), ["first", "second"]);
        assert_eq!(read("first\nsecond\nthird\n"), ["third"]);
        assert_eq!(read("third\nfourth\n"), ["fourth"]);
        assert_eq!(read("a new member starts\n"), ["a new member starts"]);
    }

    #[test]
    fn a_file_that_a_reboot_has_rebuilt_from_an_earlier_end_repeats_no_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("engine.log");
        let mut cursor = Cursor::default();
        let mut read = |content: String| {
            fs::write(&path, content).unwrap();
            cursor.read(&path, STAMP_US).unwrap().into_iter().map(|line| line.text).collect::<Vec<_>>()
        };

        let stored = "2026-03-01 09:01:00 stored\n\tits detail\n";
        assert_eq!(read(format!("{stored}2026-03-01 09:02:00 only in memory\n")).len(), 3);
        assert!(read(stored.to_owned()).is_empty());
        assert_eq!(read(format!("{stored}2026-03-01 09:03:00 started\n")), ["2026-03-01 09:03:00 started"]);
    }

    #[test]
    fn a_line_has_its_own_time_if_that_is_possible() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("engine.log");
        let content =
            "2026-03-01  9:05:00 0 [Note] a\n\tb\n2026-03-01 09:05:01.250 UTC c\n2026-03-01 11:05:02 d\n";
        fs::write(&path, content).unwrap();

        let lines = Cursor::default().read(&path, STAMP_US + 5_000_000).unwrap();
        let times: Vec<u64> = lines.iter().map(|line| line.time_us - STAMP_US).collect();
        assert_eq!(times, [0, 1, 1_250_000, 5_000_000]);
    }
}
