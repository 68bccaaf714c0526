//! The store's file interface, and its two implementations: io_uring, and a thread pool where that is forbidden.

mod ring;

use std::{cell::Cell, fs::File, io, ops::Range, os::unix::fs::FileExt, rc::Rc, sync::Arc};

use futures::future::LocalBoxFuture;
use rustix::{
    fs::{FallocateFlags, OFlags, SeekFrom},
    io::Errno,
};

use self::ring::Ring;
use crate::Buffer;

/// An I/O operation. Offsets and lengths are multiples of 4096.
#[derive(Debug)]
pub enum Operation {
    /// Fills the buffer. Bytes beyond the length of the disk are zeros.
    Read {
        offset: u64,
        buffer: Buffer,
    },
    Write {
        offset: u64,
        buffer: Buffer,
    },
    /// Zeroes a range and frees its space. May fail as [`io::ErrorKind::Unsupported`].
    Punch {
        offset: u64,
        bytes: u64,
    },
    /// Makes every operation durable that had completed when this one started.
    Sync,
    Grow {
        length: u64,
    },
}

/// A disk. Operations that are in flight together complete in any order. A power cut keeps any subset of the
/// sectors that were changed since the last sync.
pub trait Disk {
    /// Executes an operation, and returns its buffer, or an empty one.
    fn run(&self, operation: Operation) -> LocalBoxFuture<'_, io::Result<Buffer>>;
    fn length(&self) -> u64;

    /// Whether the range is known to be zero without reading it.
    fn is_hole(&self, _bytes: Range<u64>) -> LocalBoxFuture<'_, bool> {
        Box::pin(async { false })
    }
}

/// How a [`FileDisk`] executes operations.
#[derive(Clone)]
pub struct Engine(Option<Rc<Ring>>);

impl Engine {
    /// Uses io_uring. Needs a `tokio::task::LocalSet`, and fails if the kernel has no io_uring or forbids it.
    pub fn io_uring() -> io::Result<Self> {
        Ring::start().map(|ring| Self(Some(ring)))
    }

    /// Uses Tokio's thread pool for blocking calls.
    pub fn threads() -> Self {
        Self(None)
    }
}

/// A file, with direct I/O where its file system has that.
pub struct FileDisk {
    file: Arc<File>,
    /// Expected length of the file. A read that ends earlier means that another program has truncated it.
    length: Cell<u64>,
    engine: Engine,
}

impl FileDisk {
    pub fn new(file: File, engine: &Engine) -> io::Result<Self> {
        // Ignore the error: without `O_DIRECT`, I/O goes through the page cache, and is just as durable.
        let _ = rustix::fs::fcntl_setfl(&file, OFlags::DIRECT);
        Ok(Self { length: Cell::new(file.metadata()?.len()), file: Arc::new(file), engine: engine.clone() })
    }

    async fn execute(&self, mut operation: Operation) -> io::Result<Buffer> {
        let length = self.length.get();
        if !matches!(operation, Operation::Grow { .. })
            && let Some(ring) = self.engine.0.as_ref()
        {
            let result;
            (operation, result) = ring.run(self.file.clone(), operation).await;

            match result {
                Ok(bytes) if bytes >= required_bytes(&operation, length) => {
                    return Ok(into_buffer(operation));
                }
                // Repeat a short transfer on a thread, which finds out why it was short.
                Ok(_) => {}
                Err(error)
                    if matches!(error.kind(), io::ErrorKind::Interrupted | io::ErrorKind::WouldBlock) => {}
                Err(error) => return Err(error),
            }
        }

        let grown_length = if let Operation::Grow { length } = operation { length } else { 0 };
        let file = self.file.clone();
        let task = tokio::task::spawn_blocking(move || execute_blocking(&file, operation, length));
        let buffer = task.await.map_err(io::Error::other)??;
        self.length.set(self.length.get().max(grown_length));
        Ok(buffer)
    }
}

impl Disk for FileDisk {
    fn run(&self, operation: Operation) -> LocalBoxFuture<'_, io::Result<Buffer>> {
        Box::pin(self.execute(operation))
    }

    fn length(&self) -> u64 {
        self.length.get()
    }

    fn is_hole(&self, bytes: Range<u64>) -> LocalBoxFuture<'_, bool> {
        let file = self.file.clone();
        let length = self.length.get();
        let seek = move || match rustix::fs::seek(&*file, SeekFrom::Data(bytes.start)) {
            Ok(data) => data >= bytes.end,
            // The missing end of a truncated file is not a hole.
            Err(error) => {
                error == Errno::NXIO && file.metadata().is_ok_and(|metadata| metadata.len() >= length)
            }
        };
        Box::pin(async move { tokio::task::spawn_blocking(seek).await.unwrap_or(false) })
    }
}

/// The number of bytes that a complete transfer must have.
fn required_bytes(operation: &Operation, length: u64) -> usize {
    match operation {
        Operation::Read { offset, buffer } => {
            length.saturating_sub(*offset).min(buffer.len() as u64) as usize
        }
        Operation::Write { buffer, .. } => buffer.len(),
        Operation::Punch { .. } | Operation::Sync | Operation::Grow { .. } => 0,
    }
}

fn into_buffer(operation: Operation) -> Buffer {
    match operation {
        Operation::Read { buffer, .. } | Operation::Write { buffer, .. } => buffer,
        Operation::Punch { .. } | Operation::Sync | Operation::Grow { .. } => Buffer::default(),
    }
}

const PUNCH: FallocateFlags = FallocateFlags::PUNCH_HOLE.union(FallocateFlags::KEEP_SIZE);

fn execute_blocking(file: &File, mut operation: Operation, length: u64) -> io::Result<Buffer> {
    let required = required_bytes(&operation, length);
    match &mut operation {
        Operation::Read { offset, buffer } => {
            let mut done = 0;
            while done < required {
                match file.read_at(&mut buffer[done..], *offset + done as u64)? {
                    0 => return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the file was truncated")),
                    bytes => done += bytes,
                }
            }
        }
        Operation::Write { offset, buffer } => file.write_all_at(buffer, *offset)?,
        Operation::Punch { offset, bytes } => rustix::fs::fallocate(file, PUNCH, *offset, *bytes)?,
        Operation::Sync => file.sync_data()?,
        Operation::Grow { length: wanted } => file.set_len(length.max(*wanted))?,
    }

    Ok(into_buffer(operation))
}

/// A disk that skips syncs, for a temporary file that is deleted after a crash.
pub struct Scratch<D>(pub D);

impl<D: Disk> Disk for Scratch<D> {
    fn run(&self, operation: Operation) -> LocalBoxFuture<'_, io::Result<Buffer>> {
        if matches!(operation, Operation::Sync) {
            return Box::pin(async { Ok(Buffer::default()) });
        }
        self.0.run(operation)
    }

    fn length(&self) -> u64 {
        self.0.length()
    }
}
