//! Keeps snapshots from filling a disk. Their space is not reserved, and they grow with every write to their volume.
//!
//! The snapshot file reports a full disk a little early. Its replica then discards its snapshots, as on a disk that is really
//! full, but the Raft log and other projects' workloads have not failed meanwhile.

use std::{cell::Cell, io, ops::Range, path::PathBuf};

use futures::future::LocalBoxFuture;
use rustix::fs::StatVfs;
use scp_replica_file::{
    Buffer, CHUNK_BYTES,
    disk::{Disk, Operation},
};
use tokio::task::spawn_blocking;

/// Number of saved chunks, 4 MiB, after which the free space is read again.
const CHECKED_EVERY_CHUNKS: u64 = 64;

/// How much more snapshots may take of a file system. They leave half of what [backups and mail](scp_host::space) leave,
/// so that those alone cost nobody a snapshot.
pub(crate) fn room_bytes(disk: &StatVfs) -> u64 {
    let reserve_bytes = (disk.f_blocks * disk.f_frsize / 64).min(512 << 20);
    (disk.f_bavail * disk.f_frsize).saturating_sub(reserve_bytes)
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

    async fn save_chunk(&self, write: Operation) -> io::Result<Buffer> {
        if self.saved_chunks.get().is_multiple_of(CHECKED_EVERY_CHUNKS) {
            let place = self.place.clone();
            let usage = spawn_blocking(move || rustix::fs::statvfs(&place)).await?;
            // An unknown free space is no reason to give up snapshots.
            if usage.is_ok_and(|usage| (self.room_of)(&usage) == 0) {
                return Err(io::Error::new(io::ErrorKind::StorageFull, "its disk is nearly full"));
            }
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
}
