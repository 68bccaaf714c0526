//! Notices writes that have failed on a member's full disk. The engine undoes such a statement and frees its space, often before
//! the disk is next measured.
//!
//! PostgreSQL logs each of these failures. MariaDB logs those of its tables and of some temporary files, but reports others
//! only to the client. The proxy or gateway that passes such an answer on leaves a mark for the member.

use std::{
    fs,
    io::{self, Read, Seek, SeekFrom},
    path::{Path, PathBuf},
    sync::LazyLock,
};

use regex::bytes::Regex;

use crate::engine::after_hole;

/// The name of the mark, in a member's runtime directory.
const MARK: &str = "no-space";
/// Only the end of what was logged since the last check is read, because an owner may have every statement logged.
const READ_BYTES_MAX: u64 = 4 << 20;
/// The maximum size of MariaDB's error packet.
const ERROR_BYTES_MAX: usize = 600;
const HEADER_BYTES: usize = 4;
const ERROR_PACKET: u8 = 0xff;
/// MariaDB's errors about files. Other errors can quote a client's text.
const FILE_ERRORS: [u16; 7] = [1, 3, 1004, 1005, 1021, 1026, 1030];
const NO_SPACE: &str = "28 \"No space left on device\"";

/// The pattern starts at a line's time, because the logs also quote statements and rows.
static LOGGED: LazyLock<Regex> = LazyLock::new(|| {
    let time = r"(?m-u)^\d{4}-\d\d-\d\d +[\d:.]+";
    let postgres = r"(\S+ ){1,2}(ERROR|FATAL|PANIC):  could not (create|extend|write) .*: (No space left on device$|wrote only \d)";
    let mariadb = r"\d+ \[(ERROR|Warning)\] (InnoDB: .* failed with error 28$|InnoDB: Error number 28 |\S+ Disk (is |got )?full)";
    Regex::new(&format!("{time} ({postgres}|{mariadb})")).expect("the pattern is valid")
});

/// Leaves a mark in the runtime directory `dir` if MariaDB's `output` ends with an error about a full disk.
pub(crate) fn note_answer(dir: &Path, output: &[u8]) {
    let is_full = last_error(output).is_some_and(|(code, message)| {
        FILE_ERRORS.contains(&code) && String::from_utf8_lossy(message).contains(NO_SPACE)
    });
    if is_full && let Err(error) = fs::write(dir.join(MARK), "") {
        tracing::debug!(%error, "a write that failed on a full disk was not noted");
    }
}

/// The code and the message of the error packet with which MariaDB's `output` ends. An error is the last packet of its answer.
fn last_error(output: &[u8]) -> Option<(u16, &[u8])> {
    let end = &output[output.len().saturating_sub(ERROR_BYTES_MAX)..];
    let start = end.iter().rposition(|byte| *byte == ERROR_PACKET)?;
    let (before, payload) = end.split_at(start);

    let header = before.last_chunk::<HEADER_BYTES>()?;
    let length = u32::from_le_bytes([header[0], header[1], header[2], 0]);
    match payload {
        [_, low, high, b'#', message @ ..] if length as usize == payload.len() => {
            Some((u16::from_le_bytes([*low, *high]), message))
        }
        _ => None,
    }
}

/// Follows the reports of one member's failed writes.
pub(crate) struct SpaceErrors {
    log: PathBuf,
    mark: PathBuf,
    /// The end of the last complete line that was read.
    offset: u64,
}

impl SpaceErrors {
    pub(crate) fn new(log: PathBuf, dir: &Path) -> Self {
        Self { log, mark: dir.join(MARK), offset: 0 }
    }

    /// Whether a write has failed for lack of space since the last call.
    pub(crate) fn take(&mut self) -> bool {
        let is_marked = fs::remove_file(&self.mark).is_ok();
        let is_logged = self.new_lines().is_ok_and(|lines| LOGGED.is_match(&lines));
        is_marked || is_logged
    }

    fn new_lines(&mut self) -> io::Result<Vec<u8>> {
        let mut lines = Vec::new();
        let length = fs::metadata(&self.log)?.len();
        if length < self.offset {
            // The log was rotated.
            self.offset = 0;
        }
        if length == self.offset {
            return Ok(lines);
        }

        let mut file = fs::File::open(&self.log)?;
        let start = after_hole(&file, self.offset.max(length.saturating_sub(READ_BYTES_MAX)));
        file.seek(SeekFrom::Start(start))?;
        file.take(READ_BYTES_MAX).read_to_end(&mut lines)?;

        let complete = lines.iter().rposition(|byte| *byte == b'\n').map_or(0, |last| last + 1);
        lines.truncate(complete);
        self.offset = start + complete as u64;
        Ok(lines)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::io::Write;

    use super::*;

    pub(crate) const FAILED: &str = "2027-01-08 13:58:01.120 UTC 127.0.0.1(4711) ERROR:  could not extend file \"base/5/9\": No space left on device\n";

    pub(crate) fn append(log: &Path, text: &str) {
        let mut file = fs::File::options().create(true).append(true).open(log).unwrap();
        file.write_all(text.as_bytes()).unwrap();
    }

    #[test]
    fn only_the_engines_own_words_about_its_disk_count() {
        let is_found = |line: &str| LOGGED.is_match(format!("started\n2027-01-08 {line}\n").as_bytes());
        for line in [
            r#"13:58:01.120 UTC 127.0.0.1(4711) ERROR:  could not extend file "base/5/9": wrote only 4096 of 8192 bytes at block 7"#,
            r#"13:58:01.120 UTC PANIC:  could not write to file "pg_wal/xlogtemp.9": No space left on device"#,
            "13:58:01 8 [ERROR] InnoDB: preallocating 4194304 bytes for file ./a/t.ibd failed with error 28",
            " 3:58:01 8 [ERROR] mariadbd: Disk full (/data/tmp/#sql-1.MAI); waiting for someone to free some space...",
            " 3:58:01 8 [Warning] mariadbd: Disk is full writing './binlog.000001' (Errcode: 28)",
            r#"13:58:01 8 [ERROR] mariadbd: Disk got full writing '.(temporary)' (Errcode: 28 "No space left on device")"#,
        ] {
            assert!(is_found(line), "{line}");
        }

        for line in [
            r#"13:58:01.120 UTC [local] ERROR:  could not resize shared memory segment "/a" to 9 bytes: No space left on device"#,
            r#"13:58:01.120 UTC [local] ERROR:  invalid input syntax for type integer: "No space left on device""#,
            &format!("13:58:01.120 UTC [local] STATEMENT:  INSERT INTO tickets VALUES ('\n\t{FAILED}"),
            "13:58:01 8 [ERROR] mariadbd: The table 'in_memory' is full",
        ] {
            assert!(!is_found(line), "{line}");
        }
    }

    #[test]
    fn a_logged_failure_counts_once_also_in_pieces_and_after_a_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let log = dir.path().join("engine.log");
        let mut errors = SpaceErrors::new(log.clone(), dir.path());
        assert!(!errors.take());

        let (first, rest) = FAILED.split_at(60);
        append(&log, &format!("started\n{first}"));
        assert!(!errors.take());
        append(&log, rest);
        assert!(errors.take());
        assert!(!errors.take());

        fs::write(&log, FAILED).unwrap();
        assert!(errors.take());
    }

    #[test]
    fn mariadbs_answer_about_a_temporary_file_counts_but_no_quotation_of_it() {
        let dir = tempfile::tempdir().unwrap();
        let mut errors = SpaceErrors::new(dir.path().join("engine.log"), dir.path());
        let message = format!("Error writing file '/data/tmp/#sql/fd=25' (Errcode: {NO_SPACE})");
        let packet = |payload: &[u8]| [&[payload.len() as u8, 0, 0, 1][..], payload].concat();
        let error = |code: u16| {
            packet(&[&[ERROR_PACKET][..], &code.to_le_bytes(), b"#HY000", message.as_bytes()].concat())
        };
        let row = packet(message.as_bytes());

        for (output, expected) in [
            (error(3), true),
            ([row.repeat(20), error(1026)].concat(), true),
            (error(1064), false),
            ([error(3), row.clone()].concat(), false),
            (row, false),
            (vec![ERROR_PACKET], false),
            (Vec::new(), false),
        ] {
            note_answer(dir.path(), &output);
            assert_eq!(errors.take(), expected, "{output:?}");
        }
    }
}
