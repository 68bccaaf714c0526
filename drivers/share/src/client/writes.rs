//! Joins consecutive writes, because each write to the server waits for the disks of two replicas.
//!
//! A file's buffer is written at `close` and `fsync`, around a lock, before the file is read or examined, when it is full, and
//! after a second. An error is returned by the next `write`, `fsync` or `close` of the descriptor whose bytes were lost. Many
//! programs ignore errors of `close`, so nothing is buffered on a share that is nearly full.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use futures::future::join_all;
use rustix::io::{Errno, Result};
use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    time::{Instant, sleep},
};

use super::{detached, locks::LOSSES, operations::Share};
use crate::fuse::TRANSFER_BYTES_MAX;

const PIECE_BYTES: usize = TRANSFER_BYTES_MAX as usize;
/// Maximum size of a file's buffer, whose pieces are sent concurrently.
const FILE_BYTES_MAX: usize = 4 * PIECE_BYTES;
const TOTAL_BYTES_MAX: usize = 8 * FILE_BYTES_MAX;
const BUFFER_TIME: Duration = Duration::from_secs(1);
/// Free space below which writes are not buffered. It allows for what other nodes write between two
/// measurements of the free space.
const FREE_BYTES_MIN: u64 = 64 << 20;
const MEASURE_INTERVAL: Duration = Duration::from_millis(200);

pub struct Write {
    /// The descriptor through which the bytes were written.
    pub descriptor: u64,
    /// The write's offset; `None` appends to the end of the file.
    pub offset: Option<u64>,
    pub bytes: Vec<u8>,
}

#[derive(Default)]
pub struct Buffer {
    pending: Option<Write>,
    /// The number of locks that this node had lost when the first byte was accepted.
    losses: u64,
    /// Errors by file descriptor, until they are reported.
    errors: HashMap<u64, Errno>,
}

/// The memory budget shared by all write buffers of a mount.
#[derive(Default)]
pub struct Budget {
    buffered: AtomicUsize,
    /// When the share's free space was last measured, and how much of it remains after later writes.
    free: Mutex<Option<(Instant, u64)>>,
}

impl Write {
    /// Whether `next` can be merged into this write. An append is sent in one request, so that no other
    /// append lands in the middle of it.
    fn is_continued_by(&self, next: &Self) -> bool {
        let end = self.offset.map(|offset| offset + self.bytes.len() as u64);
        let bytes_max = if end.is_some() { FILE_BYTES_MAX } else { PIECE_BYTES };
        (self.descriptor, end) == (next.descriptor, next.offset)
            && self.bytes.len() + next.bytes.len() <= bytes_max
    }
}

impl Buffer {
    /// Fails with the descriptor's unreported error, if it has one.
    fn take_error(&mut self, descriptor: u64) -> Result<()> {
        self.errors.remove(&descriptor).map_or(Ok(()), Err)
    }
}

impl Share {
    /// Buffers a write. If `is_urgent`, the bytes are durable when this returns.
    pub async fn write(&self, inode: u64, write: Write, is_urgent: bool) -> Result<()> {
        let descriptor = write.descriptor;
        let length = write.bytes.len();
        let is_urgent = is_urgent || !self.may_buffer(length).await;

        // Use a temporary buffer if the file is not open, because the kernel may write back a memory-mapped
        // page after the last `close`.
        let shared = self.inodes().open_file(inode).map(|file| file.buffer.clone()).unwrap_or_default();
        let mut buffer = shared.clone().lock_owned().await;
        let losses = self.locks.losses_at_request();
        let cannot_join = |pending: &Write| !pending.is_continued_by(&write) || buffer.losses != losses;
        if buffer.pending.as_ref().is_some_and(cannot_join) {
            buffer = self.write_out(inode, buffer).await;
        }

        buffer.take_error(descriptor)?;
        self.budget.buffered.fetch_add(length, Relaxed);

        match &mut buffer.pending {
            Some(pending) => pending.bytes.extend(write.bytes),
            None => {
                buffer.pending = Some(write);
                buffer.losses = losses;
                let share = self.arc();
                tokio::spawn(async move {
                    sleep(BUFFER_TIME).await;
                    share.write_out(inode, shared.lock_owned().await).await;
                });
            }
        }

        if is_urgent {
            buffer = self.write_out(inode, buffer).await;
        }

        buffer.take_error(descriptor)
    }

    /// Writes a file's buffer. Returns whether the file has been written since it was opened.
    pub async fn flush(&self, inode: u64) -> bool {
        let Some(buffer) = self.buffer(inode) else { return false };
        self.write_out(inode, buffer.lock_owned().await).await;
        true
    }

    /// Writes the buffers of all files.
    pub async fn flush_all(&self) {
        let written = self.inodes().locked_or_written();
        join_all(written.into_iter().map(|inode| self.flush(inode))).await;
    }

    /// Flushes a file's buffer. Returns an earlier write error of this descriptor, or else of another one.
    pub async fn commit(&self, inode: u64, descriptor: u64) -> Result<()> {
        let Some(buffer) = self.buffer(inode) else { return Ok(()) };
        let mut buffer = self.write_out(inode, buffer.lock_owned().await).await;

        buffer.take_error(descriptor)?;
        let other_error = buffer.errors.values().next().copied();
        other_error.map_or(Ok(()), Err)
    }

    /// Flushes a file's buffer for one `close` of the descriptor. An error stays recorded, because the caller
    /// may be a child with an inherited copy of the descriptor.
    pub async fn close(&self, inode: u64, descriptor: u64) -> Result<()> {
        let Some(buffer) = self.buffer(inode) else { return Ok(()) };
        let buffer = self.write_out(inode, buffer.lock_owned().await).await;
        buffer.errors.get(&descriptor).copied().map_or(Ok(()), Err)
    }

    fn buffer(&self, inode: u64) -> Option<Arc<Mutex<Buffer>>> {
        self.inodes().open_file(inode).filter(|file| file.is_written).map(|file| file.buffer.clone())
    }

    async fn may_buffer(&self, length: usize) -> bool {
        let mut free = self.budget.free.lock().await;
        if free.is_none_or(|(at, _)| at.elapsed() >= MEASURE_INTERVAL) {
            let buffered = self.budget.buffered.load(Relaxed) as u64;
            let available = self.usage().await.map_or(0, |usage| usage.abytes);
            *free = Some((Instant::now(), available.saturating_sub(buffered)));
        }

        let Some((_, bytes)) = &mut *free else { return false };
        *bytes = bytes.saturating_sub(length as u64);
        *bytes >= FREE_BYTES_MIN && self.budget.buffered.load(Relaxed) < TOTAL_BYTES_MAX
    }

    /// Sends the pending write, if any, and records its error in the buffer.
    async fn write_out(&self, inode: u64, mut buffer: OwnedMutexGuard<Buffer>) -> OwnedMutexGuard<Buffer> {
        let Some(write) = buffer.pending.take() else { return buffer };
        let share = self.arc();
        detached(async move {
            if let Err(error) = LOSSES.scope(buffer.losses, share.send(inode, &write)).await {
                tracing::warn!(%error, inode, "a write has failed");
                buffer.errors.insert(write.descriptor, error);
            }
            share.budget.buffered.fetch_sub(write.bytes.len(), Relaxed);
            buffer
        })
        .await
    }

    async fn send(&self, inode: u64, write: &Write) -> Result<()> {
        let Some(offset) = write.offset else { return self.append(inode, &write.bytes).await };
        let pieces = (offset..).step_by(PIECE_BYTES).zip(write.bytes.chunks(PIECE_BYTES));
        let results = join_all(pieces.map(|(offset, piece)| self.write_at(inode, offset, piece))).await;
        results.into_iter().collect()
    }
}
