//! Reads one durable snapshot, or fills one that is being received.

use std::{
    hash::{BuildHasher, RandomState},
    io,
    ops::Range,
    rc::Rc,
};

use futures::future::join_all;
use twox_hash::XxHash3_64;

use super::{SnapshotSpec, UNKNOWN_DIGEST, file::SnapshotFile, table::Version};
use crate::{Buffer, CHUNK_BYTES, REGION_SEGMENTS, Store, locks::Mode, replica::chunks, store::split};

/// A handle to a durable snapshot. Every method takes the replica's store, and fails once the snapshot has
/// been removed.
pub struct DurableSnapshot {
    pub spec: SnapshotSpec,
    pub(super) file: Rc<SnapshotFile>,
    pub(super) serial: u64,
}

impl DurableSnapshot {
    /// Fails if the snapshot has been removed. Call it at the end of a query: after a removal, writes stop
    /// saving old chunks, so the query may have seen newer data.
    fn ensure_exists(&self) -> io::Result<()> {
        self.file.ensure_valid()?;
        let exists = self.file.table.borrow().points.contains_key(&self.serial);
        if exists { Ok(()) } else { Err(io::Error::other("the snapshot has been removed")) }
    }

    fn range(&self, offset: u64, bytes: usize) -> io::Result<Range<u64>> {
        let end = offset.saturating_add(bytes as u64);
        if end <= self.spec.size_bytes { Ok(offset..end) } else { Err(io::ErrorKind::InvalidInput.into()) }
    }

    pub async fn read(&self, store: &Store, offset: u64, bytes: usize) -> io::Result<Buffer> {
        let range = self.range(offset, bytes)?;
        let _lock = self.file.locks.lock(chunks(&range), Mode::Shared).await;
        let parts = join_all(split(range, CHUNK_BYTES).map(|part| self.read_part(store, part))).await;
        self.ensure_exists()?;

        let mut buffer = Buffer::zeroed(bytes);
        let mut at = 0;
        for part in parts {
            let part = part?;
            buffer[at..at + part.len()].copy_from_slice(&part);
            at += part.len();
        }

        Ok(buffer)
    }

    async fn read_part(&self, store: &Store, part: Range<u64>) -> io::Result<Buffer> {
        let Some((slot, version)) = self.file.find(part.start / CHUNK_BYTES, self.serial) else {
            return self.file.read_unchanged(store, part).await;
        };
        let chunk = self.file.load(store, slot, version).await?;
        let start = (part.start % CHUNK_BYTES) as usize;
        let length = (part.end - part.start) as usize;
        Ok(Buffer::from(&chunk[start..][..length]))
    }

    /// Returns the chunks' digests as of the time of the snapshot. See [`Store::chunk_digests`].
    pub async fn chunk_digests(&self, store: &Store, chunks: Range<u64>) -> io::Result<Vec<u64>> {
        // Query the store before the saved versions. If a concurrent write changes a chunk, it has first
        // saved the old digest, which the loop below then finds.
        let mut digests = store.chunk_digests(chunks.clone()).await?;
        for (chunk, digest) in chunks.zip(&mut digests) {
            if chunk >= self.spec.size_bytes.div_ceil(CHUNK_BYTES) {
                *digest = 0;
            } else if let Some((_, version)) = self.file.find(chunk, self.serial) {
                *digest = version.digest;
            }
        }

        self.ensure_exists().map(|()| digests)
    }

    /// Returns the digests of a region's segments, with 0 for zeros. They are not comparable with those of a
    /// transient [`Snapshot`](crate::Snapshot).
    pub async fn segment_digests(&self, store: &Store, region: u64) -> io::Result<Vec<u64>> {
        let count = store.header().region_bytes.div_ceil(CHUNK_BYTES);
        let first = region.saturating_mul(count);
        let mut digests = self.chunk_digests(store, first..first.saturating_add(count)).await?;
        for digest in digests.iter_mut().filter(|digest| **digest == UNKNOWN_DIGEST) {
            // Replace an unknown digest with a random one. It matches no earlier digest, so the caller reads
            // the segment instead of skipping it.
            *digest = RandomState::new().hash_one(region);
        }

        Ok(digests.chunks((count as usize).div_ceil(REGION_SEGMENTS)).map(combine).collect())
    }

    pub async fn region_digest(&self, store: &Store, region: u64) -> io::Result<u64> {
        Ok(combine(&self.segment_digests(store, region).await?))
    }

    /// Sets one whole chunk of a snapshot that is being received, at most once. Nothing is stored if the
    /// snapshot already reads the same contents there.
    pub async fn put(&self, store: &Store, chunk: u64, data: &[u8]) -> io::Result<()> {
        let range = self.range(chunk.saturating_mul(CHUNK_BYTES), data.len())?;
        let _lock = self.file.locks.lock(chunk..chunk + 1, Mode::Exclusive).await;

        let first = self.file.table.borrow().points.values().next().map(|(_, point)| *point);
        let is_receiving = first.is_some_and(|first| first.serial == self.serial && !first.is_complete);
        let is_whole_chunk = range.end == (range.start + CHUNK_BYTES).min(self.spec.size_bytes);
        let current = self.file.find(chunk, self.serial).map(|(_, version)| version);
        let is_already_set = current.is_some_and(|version| version.serial == self.serial);
        if !is_receiving || !is_whole_chunk || is_already_set {
            return Err(io::Error::other("the snapshot is not receiving this chunk"));
        }

        let is_lost = current.is_some_and(|version| version.digest == UNKNOWN_DIGEST);
        if !is_lost && self.read_part(store, range).await.is_ok_and(|present| present[..] == *data) {
            return self.ensure_exists();
        }

        self.file.add(store, Version { chunk, serial: self.serial, checksum: 0, digest: 0 }, data).await
    }
}

/// Hashes digests into one, which is 0 only if all of them are.
fn combine(digests: &[u64]) -> u64 {
    if digests.iter().all(|digest| *digest == 0) {
        return 0;
    }
    let bytes: Vec<u8> = digests.iter().flat_map(|digest| digest.to_le_bytes()).collect();
    XxHash3_64::oneshot(&bytes).max(1)
}
