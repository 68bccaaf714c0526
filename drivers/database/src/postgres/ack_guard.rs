//! Keeps a primary from acknowledging a commit whose wait for a replica was cancelled.
//!
//! PostgreSQL ends the wait at any cancel, also by `pg_cancel_backend()`, and reports success with a warning. The proxy turns that
//! warning into an error, but `client_min_messages = error` suppresses it. No session can keep it out of the engine's log, where
//! it is written before the answer is sent.
//!
//! So the log's new lines are read on the primary's server before every answer passes. A client whose warning is only there is
//! disconnected and never learns an outcome.
//!
//! The guard fails closed: no answer passes while the log has [no space](crate::engine_log), and sessions that await one end if lines were
//! removed before they were read.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, BufRead, BufReader, Read, Seek, SeekFrom},
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    pin::Pin,
    sync::{Arc, LazyLock, Mutex, Weak},
    task::{Context, Poll, ready},
};

use regex::bytes::Regex;
use scp_host::{file::found, lock};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::{
    engine::{Site, after_hole},
    engine_log,
    paths::running,
    reach::Stream,
};

/// Prefix of log lines: the time, and for a session its client's address and port.
pub(super) const LOG_LINE_PREFIX: &str = "%m %q%r ";
/// Name of the symlink to the engine's log, in a member's runtime directory.
const LOG_LINK: &str = "ack-guard-log";
/// The field by which the proxy recognises the warning about a cancelled wait for a replica.
const WARNING_FIELD: &[u8] = b"\0RSyncRepWaitForLSN\0";
/// The message `ReadyForQuery`, without its last byte.
const READY: &[u8] = b"Z\0\0\0\x05";
/// Maximum length of a log line that is read. A logged statement can be of any length.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// Matches the warning, and captures the client's port. Restricted users connect from 127.0.0.2.
static CANCELLED: LazyLock<Regex> = LazyLock::new(|| {
    let line = r"(?-u)127\.0\.0\.[12]\((\d+)\) WARNING:  canceling wait for synchronous replication";
    Regex::new(line).expect("the pattern is valid")
});
/// The logs that connections are using, keyed by path.
static LOGS: Mutex<BTreeMap<PathBuf, Weak<Mutex<Log>>>> = Mutex::new(BTreeMap::new());

/// Enables the check for unacknowledged commits on new client connections to this member.
pub(super) fn enable(site: &Site) -> io::Result<()> {
    let link = running(&site.run, site.database).join(LOG_LINK);
    if fs::read_link(&link).is_ok_and(|before| before == site.log) {
        return Ok(());
    }
    let _ = fs::remove_file(&link);
    symlink(&site.log, link)
}

/// If the member in `dir` runs PostgreSQL, wraps a client's connection so that it reports no commit whose wait for a
/// replica was cancelled. `port` is the connection's source port, which identifies it in the engine's log.
pub(crate) fn guard(dir: &Path, port: u16, engine: Box<dyn Stream>) -> io::Result<Box<dyn Stream>> {
    let Some(path) = found(fs::read_link(dir.join(LOG_LINK)))? else { return Ok(engine) };
    let mut logs = lock(&LOGS);
    logs.retain(|_, log| log.strong_count() > 0);

    let log = match logs.get(&path).and_then(Weak::upgrade) {
        Some(log) => log,
        None => Arc::new(Mutex::new(Log::open(&path)?)),
    };
    logs.insert(path, Arc::downgrade(&log));

    // Clear any stale entry, because an earlier connection may have used the same port.
    lock(&log).cancelled()?.remove(&port);
    let losses = lock(&log).losses;
    Ok(Box::new(Guarded { engine, log, port, losses, is_idle: false }))
}

struct Log {
    file: fs::File,
    /// The file to which [`engine_log`](crate::engine_log) moves the start of the log.
    rotated: PathBuf,
    /// Number of bytes read so far.
    offset: u64,
    /// The ports of the connections whose wait for a replica was cancelled.
    cancelled: BTreeSet<u16>,
    /// Number of times that log lines may have been lost.
    losses: u64,
}

impl Log {
    fn open(path: &Path) -> io::Result<Self> {
        let file = fs::File::open(path)?;
        let offset = file.metadata()?.len();
        Ok(Self {
            file,
            rotated: path.with_extension("log.1"),
            offset,
            cancelled: BTreeSet::new(),
            losses: 0,
        })
    }

    /// Brings [`Self::cancelled`] up to date. It takes at most two system calls while nothing is logged.
    fn cancelled(&mut self) -> io::Result<&mut BTreeSet<u16>> {
        let metadata = self.file.metadata()?;
        if !engine_log::has_space(&self.file, &metadata)? {
            self.losses += 1;
            return Err(io::Error::other("the disk of the engine's log is full"));
        }

        let length = metadata.len();
        if length < self.offset {
            if let Ok(rotated) = fs::File::open(&self.rotated) {
                scan(&rotated, self.offset, &mut self.cancelled)?;
            }
            self.offset = 0;
        }

        if length > self.offset {
            let end = scan(&self.file, self.offset, &mut self.cancelled)?;
            if self.file.metadata()?.len() < self.offset {
                // The log was rotated during the scan.
                return self.cancelled();
            }
            let has_lost_lines = after_hole(&self.file, self.offset) > self.offset;
            if has_lost_lines {
                self.losses += 1;
            }
            self.offset = end;
        }

        Ok(&mut self.cancelled)
    }
}

/// Scans the log from `offset` for warnings about a cancelled wait for a replica, and adds their clients'
/// ports to `ports`. Returns the offset after the last complete line.
fn scan(mut file: &fs::File, mut offset: u64, ports: &mut BTreeSet<u16>) -> io::Result<u64> {
    offset = after_hole(file, offset);
    file.seek(SeekFrom::Start(offset))?;

    let mut lines = BufReader::new(file);
    let mut line = Vec::new();
    loop {
        line.clear();
        let length = lines.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)? as u64;
        if length < LINE_BYTES_MAX && !line.ends_with(b"\n") {
            return Ok(offset);
        }
        offset += length;
        if let Some(port) = cancelled_port(&line) {
            ports.insert(port);
        }
    }
}

/// The client's port, if the log line is a warning about a cancelled wait for a replica.
fn cancelled_port(line: &[u8]) -> Option<u16> {
    let captures = CANCELLED.captures(line)?;
    str::from_utf8(&captures[1]).ok()?.parse().ok()
}

struct Guarded {
    engine: Box<dyn Stream>,
    log: Arc<Mutex<Log>>,
    port: u16,
    /// How many times log lines may have been lost ([`Log::losses`]), as of when this session was last idle.
    losses: u64,
    /// Whether the engine has reported that it is ready, and has received nothing since.
    is_idle: bool,
}

impl Guarded {
    /// Marks the session as busy. Log lines that were lost while it was idle are disregarded, because it had
    /// no commit in progress then.
    fn begin_request(&mut self) -> io::Result<()> {
        if self.is_idle {
            self.is_idle = false;
            let mut log = lock(&self.log);
            log.cancelled()?;
            self.losses = log.losses;
        }
        Ok(())
    }

    fn check(&mut self, answer: &[u8]) -> io::Result<()> {
        self.is_idle = answer.split_last().is_some_and(|(_, rest)| rest.ends_with(READY));
        let mut log = lock(&self.log);
        let is_cancelled = log.cancelled()?.contains(&self.port);
        if log.losses != self.losses {
            return Err(io::Error::other("the engine's log has lost lines"));
        }

        // If the response itself contains the warning about the cancelled wait, let it through: the proxy
        // then ends the session and tells the client why.
        if is_cancelled && !answer.windows(WARNING_FIELD.len()).any(|bytes| bytes == WARNING_FIELD) {
            return Err(io::Error::other("a commit's wait for a replica was cancelled"));
        }

        Ok(())
    }
}

impl AsyncRead for Guarded {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = to.filled().len();
        ready!(Pin::new(&mut self.engine).poll_read(context, to))?;
        let checked = self.check(&to.filled()[start..]);
        if checked.is_err() {
            to.set_filled(start);
        }
        Poll::Ready(checked)
    }
}

impl AsyncWrite for Guarded {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.begin_request()?;
        Pin::new(&mut self.engine).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.engine).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.engine).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    #[test]
    fn a_cancelled_wait_is_found_in_a_line_that_arrives_in_parts_and_across_a_rotation() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("engine.log");
        let mut engine = fs::File::options().create(true).append(true).open(&path).unwrap();
        let line = |port| {
            format!("12:00 UTC 127.0.0.1({port}) WARNING:  canceling wait for synchronous replication\n")
        };
        write!(engine, "{}", line(1)).unwrap();

        let mut log = Log::open(&path).unwrap();
        write!(engine, "{}\n{}", "x".repeat(200_000), &line(2)[..30]).unwrap();
        assert!(log.cancelled().unwrap().is_empty());

        write!(engine, "{}{}", &line(2)[30..], line(3)).unwrap();
        fs::copy(&path, &log.rotated).unwrap();
        engine.set_len(0).unwrap();
        write!(engine, "{}", line(4)).unwrap();
        assert_eq!(*log.cancelled().unwrap(), BTreeSet::from([2, 3, 4]));
    }

    fn session(path: &Path) -> Guarded {
        let log = Arc::new(Mutex::new(Log::open(path).unwrap()));
        Guarded { engine: Box::new(tokio::io::duplex(1).0), log, port: 1, losses: 0, is_idle: false }
    }

    #[test]
    fn no_answer_passes_once_the_log_has_used_up_its_reserve() {
        engine_log::tests::on_ext4(|root| {
            let path = root.join("engine.log");
            let fill = |path: &Path| {
                let mut file = fs::File::options().create(true).append(true).open(path).unwrap();
                while file.write_all(&[b'x'; 4096]).is_ok() {}
            };
            fs::write(&path, "").and_then(|()| engine_log::maintain(&path)).unwrap();

            let mut session = session(&path);
            fill(&root.join("other"));
            session.check(b"").unwrap();
            fill(&path);
            session.check(b"").unwrap_err();
        });
    }

    #[test]
    fn a_rotation_on_tmpfs_keeps_the_last_lines_and_ends_sessions_that_missed_others() {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let path = dir.path().join("engine.log");
        let mut engine = fs::File::create(&path).unwrap();
        let (behind, mut idle) = (session(&path), session(&path));
        idle.check(&[READY, b"I"].concat()).unwrap();
        engine.write_all(&vec![b'x'; 17 << 20]).unwrap();

        let current = session(&path);
        engine.write_all(b"last\n").and_then(|()| engine_log::maintain(&path)).unwrap();
        assert_eq!(crate::engine::read_end(&path, 5).unwrap(), b"last\n");
        let passes = |mut it: Guarded| it.begin_request().and_then(|()| it.check(b"")).is_ok();
        assert_eq!([behind, idle, current].map(passes), [false, true, true]);
    }
}
