//! Copies the chunks in which a snapshot differs from its destination: another replica's snapshot, or the volume itself.

use std::{io, ops::Range, os::unix::fs::MetadataExt, time::Duration};

use bytes::Bytes;
use futures::future::join_all;
use scp_replica_file::{CHUNK_BYTES, Replica, SnapshotSpec, UNKNOWN_DIGEST};
use tokio::io::AsyncReadExt;

use super::{Destination, Revert, SnapshotTag};
use crate::{
    FrozenVolume, Paths, VolumeWriter,
    head::orders,
    nbd::{Kind, checksums::NUMBERS_MAX},
    read::{Segment, SegmentMap},
};

/// Number of chunks whose digests one request fetches, which covers 64 MiB.
const BATCH_CHUNKS: u64 = NUMBERS_MAX as u64;
/// Maximum number of chunks transferred together, which bounds a transfer's memory to 4 MiB.
const RUN_CHUNKS_MAX: u64 = 64;
/// Timeout for a head to become ready. It may first have to wait for a lost replica.
const HEAD_READY_WITHIN: Duration = Duration::from_secs(60);

/// Consecutive chunks that differ.
pub(crate) struct Run {
    chunks: Range<u64>,
    is_zero: bool,
}

impl Run {
    fn can_grow_by(&self, chunk: u64) -> bool {
        self.chunks.end == chunk && chunk - self.chunks.start < RUN_CHUNKS_MAX
    }

    /// Reads these chunks from the source snapshot. `size_bytes` is the destination's size. Chunks beyond the
    /// snapshot's end are zeros.
    async fn read(&self, source: &FrozenVolume, size_bytes: u64) -> io::Result<Bytes> {
        let offset = self.chunks.start * CHUNK_BYTES;
        let length = (self.chunks.end * CHUNK_BYTES).min(size_bytes) - offset;
        if self.is_zero { Ok(vec![0_u8; length as usize].into()) } else { source.read(offset, length).await }
    }
}

fn batches(size_bytes: u64) -> Vec<Range<u64>> {
    let count = size_bytes.div_ceil(CHUNK_BYTES);
    (0..count).step_by(BATCH_CHUNKS as usize).map(|first| first..count.min(first + BATCH_CHUNKS)).collect()
}

/// Compares the digests `present` with those of the source, from chunk number `first` on.
async fn differences(source: &FrozenVolume, first: u64, present: &[u64]) -> io::Result<Vec<Run>> {
    let wanted = source.digests(Kind::SnapshotChunks, first, present.len()).await?;
    let mut runs: Vec<Run> = Vec::new();
    for (chunk, (wanted, present)) in (first..).zip(wanted.into_iter().zip(present)) {
        if wanted == *present && wanted != UNKNOWN_DIGEST {
            continue;
        }

        let is_zero = wanted == 0;
        if let Some(run) = runs.last_mut()
            && run.is_zero == is_zero
            && run.can_grow_by(chunk)
        {
            run.chunks.end += 1;
        } else {
            runs.push(Run { chunks: chunk..chunk + 1, is_zero });
        }
    }

    Ok(runs)
}

/// Copies a snapshot into a replica, whose head may keep writing. An error from `may_continue` aborts the
/// transfer. After a failure, [`Replica::retain_snapshots`] frees what was received.
pub(crate) async fn receive(
    replica: &Replica,
    tag: SnapshotTag,
    source: &FrozenVolume,
    may_continue: &dyn Fn() -> io::Result<()>,
) -> io::Result<()> {
    let store = replica.store();
    let size_bytes = source.size_bytes();
    may_continue()?;

    let snapshot = replica.begin_receive(SnapshotSpec { id: tag.id, index: tag.index, size_bytes }).await?;
    for batch in batches(size_bytes) {
        let present = snapshot.chunk_digests(store, batch.clone()).await?;
        for run in differences(source, batch.start, &present).await? {
            may_continue()?;
            let data = run.read(source, size_bytes).await?;
            let chunks = run.chunks.zip(data.chunks(CHUNK_BYTES as usize));
            let results = join_all(chunks.map(|(chunk, data)| snapshot.put(store, chunk, data))).await;
            results.into_iter().collect::<io::Result<()>>()?;
        }
    }

    replica.finish_receive(&snapshot).await
}

async fn open_writer(
    paths: &Paths,
    volume: scp_model::ResourceId,
    head: scp_model::Epoch,
    source_bytes: u64,
) -> io::Result<VolumeWriter> {
    let writer = VolumeWriter::open(paths, volume, head, HEAD_READY_WITHIN).await?;
    if source_bytes > writer.size_bytes() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the source is larger than the volume"));
    }
    Ok(writer)
}

/// Writes a snapshot to another volume. The digests of two volumes are not comparable, so all data is
/// written.
pub(crate) async fn write_snapshot(paths: &Paths, to: Destination, source: &FrozenVolume) -> io::Result<()> {
    let mut writer = open_writer(paths, to.volume, to.head, source.size_bytes()).await?;
    let segments: Vec<Segment> = source.segments(&SegmentMap::default()).await?.iter().collect();
    // Measure the actual data before failing, because whole segments overestimate scattered data.
    if segments.iter().map(|segment| segment.length).sum::<u64>() > to.free_bytes {
        ensure_fits(data_bytes(source, &segments).await?, to.free_bytes)?;
    }

    let mut end = 0;
    for Segment { offset, length, .. } in segments {
        let data = source.read(offset, length).await?;
        if to.is_blank {
            writer.write(offset, &data).await?;
        } else {
            writer.zero(end..offset).await?;
            writer.overwrite(offset, &data).await?;
        }
        end = offset + length;
    }

    if !to.is_blank {
        writer.zero(end..writer.size_bytes()).await?;
    }

    writer.flush().await
}

async fn data_bytes(source: &FrozenVolume, segments: &[Segment]) -> io::Result<u64> {
    let mut chunks = 0;
    for segment in segments {
        let first = segment.offset / CHUNK_BYTES;
        let count = segment.length.div_ceil(CHUNK_BYTES) as usize;
        let digests = source.digests(Kind::SnapshotChunks, first, count).await?;
        chunks += digests.iter().filter(|digest| **digest != 0).count() as u64;
    }

    Ok(chunks * CHUNK_BYTES)
}

pub(crate) async fn write_file(paths: &Paths, to: Destination, mut raw: tokio::fs::File) -> io::Result<()> {
    const PIECE_BYTES: u64 = RUN_CHUNKS_MAX * CHUNK_BYTES;

    let file = raw.metadata().await?;
    let length = file.len();
    // `stat` counts blocks of 512 bytes.
    let allocated_bytes = file.blocks() * 512;
    ensure_fits(length.min(allocated_bytes), to.free_bytes)?;

    let mut writer = open_writer(paths, to.volume, to.head, length).await?;
    for offset in (0..length).step_by(PIECE_BYTES as usize) {
        let mut data = vec![0_u8; PIECE_BYTES.min(length - offset) as usize];
        raw.read_exact(&mut data).await?;
        writer.overwrite(offset, &Bytes::from(data)).await?;
    }

    writer.zero(length..writer.size_bytes()).await?;
    writer.flush().await
}

/// Finds what a revert has to write, and checks the space for it.
pub(crate) async fn plan_revert(
    paths: &Paths,
    revert: Revert,
    source: &FrozenVolume,
    progress: &(dyn Fn(u64) + Send + Sync),
) -> io::Result<(VolumeWriter, Vec<Run>)> {
    let mut writer = open_writer(paths, revert.volume, revert.head, source.size_bytes()).await?;
    let size_bytes = writer.size_bytes();
    writer.flush().await?;
    ensure_current(paths, revert).await?;

    let mut runs = Vec::new();
    for batch in batches(size_bytes) {
        let present =
            source.digests(Kind::PresentChunks, batch.start, (batch.end - batch.start) as usize).await?;
        runs.extend(differences(source, batch.start, &present).await?);
        progress(0);
    }

    ensure_space(source, &runs).await?;
    Ok((writer, runs))
}

/// Returns the bytes written.
pub(crate) async fn revert(
    paths: &Paths,
    revert: Revert,
    source: &FrozenVolume,
    progress: &(dyn Fn(u64) + Send + Sync),
) -> io::Result<u64> {
    let (mut writer, runs) = plan_revert(paths, revert, source, progress).await?;
    let size_bytes = writer.size_bytes();
    let mut written = 0;
    for run in runs {
        let data = run.read(source, size_bytes).await?;
        writer.overwrite(run.chunks.start * CHUNK_BYTES, &data).await?;
        written += data.len() as u64;
        progress(size_bytes.min(run.chunks.end * CHUNK_BYTES));
    }

    writer.flush().await?;
    ensure_current(paths, revert).await.map(|()| written)
}

/// Fails unless the source is in sync, because only then do its digests describe the volume.
async fn ensure_current(paths: &Paths, revert: Revert) -> io::Result<()> {
    let head = orders::ask(&paths.head_socket(revert.volume)).await?;
    let (node, _) = revert.from;
    let is_lost = head.sync.lost.contains(&node) || head.sync.refused.contains(&node);
    if head.epoch == revert.head && head.sync.revision == revert.revision && !is_lost {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::Interrupted, "the volume's replicas changed during the revert"))
}

/// Checks the free space, because a replica that runs out would discard the snapshot in the middle of the
/// revert. Each chunk may need space twice: in the data file and in the snapshot file.
async fn ensure_space(source: &FrozenVolume, runs: &[Run]) -> io::Result<()> {
    let free = source.digests(Kind::FreeBytes, 0, 1).await?[0];
    let needed: u64 = runs.iter().map(|run| 2 * (run.chunks.end - run.chunks.start) * CHUNK_BYTES).sum();
    ensure_fits(needed, free)
}

fn ensure_fits(needed: u64, free: u64) -> io::Result<()> {
    if needed <= free {
        return Ok(());
    }

    let needed = needed.div_ceil(1 << 20);
    let free = free >> 20;
    let why = format!(
        "the volume may need {needed} MiB, and the replica's disk has {free} MiB free; see: scpctl storage list"
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, why))
}
