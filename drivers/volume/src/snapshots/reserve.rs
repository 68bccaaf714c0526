//! Keeps snapshots from filling a disk. Their space is not reserved, and they grow with every write to their volume.
//!
//! | free space | what happens |
//! |---|---|
//! | less than 768 MiB | `scpd` has projects that exceed [their share](super::shares) give up snapshots |
//! | 512 MiB or less | a replica that must save a chunk waits for that, and then gives up its own |
//!
//! Both limits are lower on a disk of less than 32 GiB. At the second, the snapshot file reports a full disk. Its replica then discards
//! its snapshots, as on a disk that is really full, but the Raft log and other projects' workloads have not failed meanwhile.

use std::{cell::Cell, io, ops::Range, path::PathBuf, time::Duration};

use futures::future::LocalBoxFuture;
use rustix::fs::StatVfs;
use scp_replica_file::{
    Buffer, CHUNK_BYTES,
    disk::{Disk, Operation},
};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};

use super::shares::CHECK_INTERVAL;

/// Number of saved chunks, 4 MiB, after which the free space is read again.
const CHECKED_EVERY_CHUNKS: u64 = 64;
/// How long a replica without room waits for `scpd` to free some. The guest's write waits too, so this is far below the time after
/// which a head counts a request as stuck.
const ROOM_AWAITED_FOR: Duration = CHECK_INTERVAL.saturating_mul(4);
const ROOM_POLL_INTERVAL: Duration = Duration::from_millis(50);

fn free_bytes(disk: &StatVfs) -> u64 {
    disk.f_bavail * disk.f_frsize
}

/// What all snapshots leave free: half of what [backups and mail](scp_host::space) leave.
fn reserve_bytes(disk: &StatVfs) -> u64 {
    (disk.f_blocks * disk.f_frsize / 64).min(512 << 20)
}

/// What the snapshots of a project beyond its share leave free. It is still less than backups and mail leave, so that those alone
/// cost nobody a snapshot.
fn raised_reserve_bytes(disk: &StatVfs) -> u64 {
    reserve_bytes(disk) * 3 / 2
}

/// How much more snapshots may take of a file system.
fn room_bytes(disk: &StatVfs) -> u64 {
    free_bytes(disk).saturating_sub(reserve_bytes(disk))
}

/// How much more can be written before any project loses a snapshot.
pub(crate) fn safe_room_bytes(disk: &StatVfs) -> u64 {
    free_bytes(disk).saturating_sub(raised_reserve_bytes(disk))
}

/// How much the projects beyond their share must free.
pub(super) fn missing_bytes(disk: &StatVfs) -> u64 {
    raised_reserve_bytes(disk).saturating_sub(free_bytes(disk))
}

/// A snapshot file that saves no chunk without room. Its records can always be written, so that deleting a snapshot works.
pub(super) struct Reserving<D> {
    disk: D,
    place: PathBuf,
    room_of: fn(&StatVfs) -> u64,
    saved_chunks: Cell<u64>,
}

impl<D: Disk> Reserving<D> {
    pub(super) fn new(disk: D, place: PathBuf) -> Self {
        Self { disk, place, room_of: room_bytes, saved_chunks: Cell::new(0) }
    }

    async fn await_room(&self) -> io::Result<()> {
        let deadline = Instant::now() + ROOM_AWAITED_FOR;
        loop {
            let place = self.place.clone();
            let usage = spawn_blocking(move || rustix::fs::statvfs(&place)).await?;
            // An unknown free space is no reason to give up snapshots.
            let is_full = usage.is_ok_and(|usage| (self.room_of)(&usage) == 0);
            if !is_full {
                return Ok(());
            }

            if Instant::now() >= deadline {
                return Err(io::Error::new(io::ErrorKind::StorageFull, "its disk is nearly full"));
            }
            sleep(ROOM_POLL_INTERVAL).await;
        }
    }

    async fn save_chunk(&self, write: Operation) -> io::Result<Buffer> {
        if self.saved_chunks.get().is_multiple_of(CHECKED_EVERY_CHUNKS) {
            self.await_room().await?;
        }

        self.saved_chunks.set(self.saved_chunks.get() + 1);
        self.disk.run(write).await
    }
}

impl<D: Disk> Disk for Reserving<D> {
    fn run(&self, operation: Operation) -> LocalBoxFuture<'_, io::Result<Buffer>> {
        if matches!(&operation, Operation::Write { buffer, .. } if buffer.len() as u64 == CHUNK_BYTES) {
            return Box::pin(self.save_chunk(operation));
        }
        self.disk.run(operation)
    }

    fn length(&self) -> u64 {
        self.disk.length()
    }

    fn is_hole(&self, bytes: Range<u64>) -> LocalBoxFuture<'_, bool> {
        self.disk.is_hole(bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use scp_replica_file::disk::{Engine, FileDisk};

    use super::*;

    #[tokio::test]
    async fn without_room_no_chunk_is_saved_but_records_are() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = std::fs::File::create(dir.path().join("snapshots")).expect("a file");
        let file = FileDisk::new(file, &Engine::threads()).expect("a disk");
        let mut disk = Reserving { room_of: |_| 0, ..Reserving::new(file, dir.path().to_owned()) };
        let write = |bytes: usize| Operation::Write { offset: 0, buffer: Buffer::zeroed(bytes) };

        let refused = disk.run(write(CHUNK_BYTES as usize)).await;
        assert_eq!(refused.err().map(|error| error.kind()), Some(io::ErrorKind::StorageFull));
        disk.run(write(4096)).await.expect("a page of records");

        disk.room_of = |_| 1 << 30;
        disk.run(write(CHUNK_BYTES as usize)).await.expect("a chunk");
    }

    #[tokio::test]
    async fn a_chunk_waits_for_room_that_is_being_freed() {
        /// The room is 0 at the first measurement, and grows with each.
        static ROOM_BYTES: AtomicU64 = AtomicU64::new(0);

        let dir = tempfile::tempdir().expect("a directory");
        let file = std::fs::File::create(dir.path().join("snapshots")).expect("a file");
        let file = FileDisk::new(file, &Engine::threads()).expect("a disk");
        let disk = Reserving {
            room_of: |_| ROOM_BYTES.fetch_add(CHUNK_BYTES, Relaxed),
            ..Reserving::new(file, dir.path().to_owned())
        };

        let write = Operation::Write { offset: 0, buffer: Buffer::zeroed(CHUNK_BYTES as usize) };
        disk.run(write).await.expect("the chunk is saved");
        assert_eq!(ROOM_BYTES.load(Relaxed), 2 * CHUNK_BYTES);
    }
}
