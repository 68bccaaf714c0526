//! Writes audit entries, rotates the files, and removes expired files.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
    sync::{PoisonError, mpsc::Receiver},
    thread,
    time::{Duration, SystemTime},
};

use scp_model::{Digest, Timestamp};
use scp_state::audit::RETENTION_MS;

use super::{
    Encoded, Trouble, WriterRequest,
    file::{self, Beginning, Piece},
};

/// Size at which a new file is started. A file is always read into memory whole.
const FILE_BYTES: u64 = 16 << 20;
/// Maximum total size of all files, which is a few million entries.
pub const ALL_BYTES_MAX: u64 = 2 << 30;
/// Removing files because of the size limit leaves at least this many bytes. The margin allows for a file
/// that exceeds [`FILE_BYTES`] by one entry.
pub const FULL_BYTES: u64 = ALL_BYTES_MAX - 3 * FILE_BYTES;
/// Age at which a new file is started in a quiet city, so that old entries can expire on time.
const FILE_AGE_MAX: Duration = Duration::from_secs(30 * 24 * 3600);
/// Free disk space that the audit log leaves for the Raft log and for guests, in bytes.
const FREE_MIN: u64 = 256 << 20;
/// Size of a write batch, in bytes.
const BATCH_BYTES: usize = 256 << 10;
/// How long entries are collected before a write, so that this thread is not woken for each one.
const BATCH_WAIT: Duration = Duration::from_millis(10);

pub struct Writer {
    dir: PathBuf,
    trouble: Trouble,
    file: Option<Open>,
    /// The end of what has been written to files.
    written: End,
    /// The end of the log including the entries that are not yet written.
    end: End,
    waiting: Vec<u8>,
}

struct Open {
    file: File,
    path: PathBuf,
    bytes: u64,
    since: SystemTime,
}

/// A position in the audit log: the last entry's index, and the chain hash after it.
#[derive(Debug, Clone, Copy, Default)]
struct End {
    index: u64,
    /// `None` if the hash can no longer be read.
    head: Option<Digest>,
}

impl Writer {
    /// Opens the files to append to them. A tail torn by a crash is removed, because the Raft log still has
    /// those entries.
    pub fn open(dir: PathBuf, trouble: Trouble) -> io::Result<Self> {
        scp_host::file::make_private_dir(&dir)?;
        let mut end = End { index: 0, head: Some(Digest::default()) };
        let mut open = None;
        for path in file::all(&dir)?.into_iter().rev() {
            let contents = file::read(&path)?;
            if let Some(torn_at) = contents.torn_at {
                tracing::info!(file = %path.display(), "the end of the audit log was cut off; it is written again");
                fs::OpenOptions::new().write(true).open(&path)?.set_len(torn_at)?;
            }

            let is_good = |piece: &Piece| matches!(piece, Piece::Record(_));
            let is_whole = contents.beginning.is_some() && contents.pieces.iter().all(is_good);
            let last_good = contents.pieces.iter().rev().find(|piece| is_good(piece));
            if let Some(Piece::Record(last)) = last_good {
                end = End { index: last.index, head: Some(last.head) };
            } else if let Some(beginning) = contents.beginning
                && contents.pieces.is_empty()
            {
                let first = file::first_index(&path).unwrap_or_default();
                end = End { index: first.saturating_sub(1), head: Some(beginning.head) };
            } else {
                // This file does not say where the log ends, so an older one has to.
                let is_empty = contents.beginning.is_none() && contents.torn_at == Some(0);
                if is_empty {
                    fs::remove_file(&path)?;
                }
                continue;
            }

            let bytes = contents.torn_at.unwrap_or(contents.bytes);
            if is_whole {
                let about = fs::metadata(&path)?;
                let since = about.created().or_else(|_| about.modified())?;
                let file = fs::OpenOptions::new().append(true).open(&path)?;
                open = Some(Open { file, path, bytes, since });
            }

            break;
        }

        Ok(Self { dir, trouble, file: open, written: end, end, waiting: Vec::new() })
    }

    /// Index of the last stored entry.
    pub fn last(&self) -> u64 {
        self.end.index
    }

    /// Runs until all senders are gone.
    #[expect(clippy::disallowed_methods, reason = "a thread of its own, which no simulation runs")]
    pub fn run(mut self, orders: &Receiver<WriterRequest>) {
        while let Ok(first) = orders.recv() {
            if matches!(first, WriterRequest::Keep(_)) {
                thread::sleep(BATCH_WAIT);
            }
            self.carry_out(first);
            for order in orders.try_iter() {
                self.carry_out(order);
            }
            self.write();
        }
    }

    fn carry_out(&mut self, order: WriterRequest) {
        match order {
            WriterRequest::Keep(entry) => self.queue_entry(entry),
            WriterRequest::Restored { index, head } => self.restored(index, head),
            WriterRequest::Write { to_disk, done } => {
                self.write();
                if to_disk
                    && let Some(open) = &self.file
                    && let Err(error) = open.file.sync_data()
                {
                    self.report_trouble(Some(error.to_string()));
                }
                // The caller may have stopped waiting.
                let _ = done.send(());
            }
        }
    }

    fn queue_entry(&mut self, entry: Encoded) {
        let Encoded { index, before, head, frame, starts_file } = entry;
        let follows = self.end.head == Some(before);
        let is_full = |open: &Open| {
            let is_old = open.since.elapsed().is_ok_and(|age| age > FILE_AGE_MAX);
            open.bytes + self.waiting.len() as u64 >= FILE_BYTES || is_old
        };

        if !follows || starts_file || self.file.as_ref().is_none_or(is_full) {
            self.write();
            // Check for a gap again: if the write above failed, it dropped the pending entries.
            let follows = self.end.head == Some(before);
            if let Err(error) = self.start_file(index, Beginning { head: before, follows }) {
                self.report_trouble(Some(error.to_string()));
                return;
            }
        }

        self.waiting.extend(frame);
        self.end = End { index, head: Some(head) };

        if self.waiting.len() >= BATCH_BYTES {
            self.write();
        }
    }

    /// Records that a snapshot replaced the state, so that this node missed the entries leading to it.
    fn restored(&mut self, index: u64, head: Digest) {
        if index <= self.end.index || self.end.head == Some(head) {
            return;
        }

        self.write();
        match self.start_file(index + 1, Beginning { head, follows: false }) {
            Ok(()) => self.end = End { index, head: Some(head) },
            Err(error) => self.report_trouble(Some(error.to_string())),
        }
    }

    fn start_file(&mut self, index: u64, beginning: Beginning) -> io::Result<()> {
        if let Some(before) = self.file.take() {
            before.file.sync_data()?;
        }
        make_room(&self.dir)?;
        has_room(&self.dir)?;

        let path = file::free_name(&self.dir, index);
        let file = file::create(&path)?;
        self.file = Some(Open { file, path, bytes: 0, since: SystemTime::now() });
        self.waiting = file::encode(&beginning);
        Ok(())
    }

    /// Writes the pending entries, or drops them if that is not possible.
    fn write(&mut self) {
        if self.waiting.is_empty() {
            return;
        }
        let Some(open) = &mut self.file else { return };

        match has_room(&self.dir).and_then(|()| open.file.write_all(&self.waiting)) {
            Ok(()) => {
                open.bytes += self.waiting.len() as u64;
                self.written = self.end;
                self.report_trouble(None);
            }
            Err(error) => {
                // Truncate the partial write, which would look like damage. If that fails too, verification
                // reports the file as damaged.
                let _ = open.file.set_len(open.bytes);
                if open.bytes == 0 {
                    let _ = fs::remove_file(&open.path);
                }
                self.file = None;
                self.end = self.written;
                self.report_trouble(Some(error.to_string()));
            }
        }

        self.waiting.clear();
    }

    fn report_trouble(&self, trouble: Option<String>) {
        let mut current = self.trouble.lock().unwrap_or_else(PoisonError::into_inner);
        if current.is_none()
            && let Some(why) = trouble.as_ref()
        {
            tracing::warn!(why, "the audit log is not written on this node; the city goes on");
        }
        *current = trouble;
    }
}

/// Whether there is space for older entries fetched from other nodes. New entries have priority.
pub fn has_place(dir: &Path) -> io::Result<bool> {
    let bytes = file::all(dir)?.into_iter().map(|path| fs::metadata(path).map(|metadata| metadata.len()));
    Ok(bytes.sum::<io::Result<u64>>()? < ALL_BYTES_MAX / 2)
}

pub fn has_room(dir: &Path) -> io::Result<()> {
    let disk = rustix::fs::statvfs(dir)?;
    let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
    if free_bytes < FREE_MIN {
        return Err(io::Error::new(io::ErrorKind::StorageFull, "less than 256 MiB of the disk are free"));
    }
    Ok(())
}

/// Removes the oldest files while the total size exceeds the limit.
fn make_room(dir: &Path) -> io::Result<()> {
    let mut files = Vec::new();
    for path in file::all(dir)? {
        // The file may just have expired.
        if let Ok(metadata) = fs::metadata(&path) {
            files.push((path, metadata.len()));
        }
    }

    let mut total_bytes: u64 = files.iter().map(|(_, bytes)| bytes).sum();
    for (path, bytes) in files {
        if total_bytes + FILE_BYTES <= ALL_BYTES_MAX {
            break;
        }
        fs::remove_file(path)?;
        total_bytes -= bytes;
    }

    Ok(())
}

/// Removes the files before the newest one whose first entry is older than the retention period.
pub fn remove_expired(dir: &Path, now: Timestamp) -> io::Result<()> {
    let files = file::all(dir)?;
    let mut expired = 0;
    for (at, path) in files.iter().enumerate().skip(1) {
        let contents = file::read(path)?;
        let first_time = match contents.pieces.first() {
            None => continue,
            Some(Piece::Record(first)) => first.time(),
            Some(Piece::Damaged { .. }) => None,
        };

        let is_old = first_time.is_some_and(|time| now.since_ms(time) > RETENTION_MS);
        if !is_old {
            break;
        }
        expired = at;
    }

    files[..expired].iter().try_for_each(fs::remove_file)
}
