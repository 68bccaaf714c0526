//! Fetches images from other nodes: several chunks concurrently, from several nodes.
//!
//! # Guarantees
//! - Data that does not match its digest is never stored, whichever node sent it.
//! - A stored chunk is never fetched again: an interrupted fetch resumes where it stopped, unless it ran out of space.
//! - A node that fails or sends wrong data is tried last from then on; a fetch fails only when no source has a chunk.
//!
//! Memory: [`FETCHES_MAX`] chunks.

use std::{
    io,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use futures::StreamExt;
use scp_host::lock;
use scp_model::{
    Digest, Fact, ImageId, NodeId,
    image::{CHUNK_BYTES, IMAGE_BYTES_MAX, ImageContent},
    op::EnsureImage,
};

use super::{
    Images, Progress,
    store::{Kind, Pins, Storage, chunk_bytes, digest_of, disk_error, manifest_bytes, manifest_digests},
};
use crate::DriverError;

/// Maximum number of chunks of one image that are being transferred or stored.
const FETCHES_MAX: usize = 4;
/// Maximum number of chunks of all images in transit. They share their connection with Raft, and more would
/// fill its send window.
pub(super) const TRANSFERS_MAX: usize = 2;
/// Timeout for one chunk, which takes 34 s on a link of 1 Mbit/s.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);

/// Progress counters of one fetch, which other tasks read while it runs.
#[derive(Debug, Default)]
pub(super) struct Counters {
    chunks_held: AtomicU64,
    bytes_held: AtomicU64,
    chunks: u64,
    bytes: u64,
}

impl Counters {
    pub(super) fn progress(&self) -> Progress {
        Progress {
            chunks_held: self.chunks_held.load(Ordering::Relaxed),
            chunks: self.chunks,
            bytes_held: self.bytes_held.load(Ordering::Relaxed),
            bytes: self.bytes,
        }
    }

    fn count(&self, bytes: u64) {
        self.chunks_held.fetch_add(1, Ordering::Relaxed);
        self.bytes_held.fetch_add(bytes, Ordering::Relaxed);
    }
}

/// The sources of one fetch and how often each has failed in it.
struct Sources {
    failures: Mutex<Vec<(NodeId, u32)>>,
}

impl Sources {
    fn new(nodes: &[NodeId]) -> Self {
        Self { failures: Mutex::new(nodes.iter().map(|node| (*node, 0)).collect()) }
    }

    /// Returns the sources in the order in which to try them: fewest failures first. Ties are rotated by
    /// `turn`, the chunk's position, which spreads the chunks over the sources.
    fn order(&self, turn: usize) -> Vec<NodeId> {
        let failures = lock(&self.failures);
        let count = failures.len().max(1);
        let mut order: Vec<_> = failures
            .iter()
            .enumerate()
            .map(|(at, (node, failed))| (*failed, (at + turn) % count, *node))
            .collect();
        order.sort_unstable();
        order.into_iter().map(|(_, _, node)| node).collect()
    }

    fn count_failure(&self, node: NodeId) {
        let mut failures = lock(&self.failures);
        if let Some((_, failed)) = failures.iter_mut().find(|(known, _)| *known == node) {
            *failed += 1;
        }
    }
}

/// What is known about a piece of content before it is fetched.
#[derive(Clone, Copy)]
struct ChunkRequest {
    digest: Digest,
    bytes: u64,
    turn: usize,
    storage: Storage,
}

impl Images {
    pub(super) async fn ensure(&self, order: &EnsureImage) -> Result<Vec<Fact>, DriverError> {
        let doing = format!("fetching image {}", order.image);
        let content = Arc::new(order.content.clone());
        if content.size_bytes == 0 || content.size_bytes > IMAGE_BYTES_MAX {
            return Err(DriverError::terminal(doing, "the order's size is out of range"));
        }

        let image = order.image;
        let known = content.clone();
        let held = self.on_disk(&doing, move |store| {
            let recorded = store.record(Kind::Held, image)?.is_some_and(|held| held == *known);
            Ok(recorded && store.has_base(&known))
        });

        if held.await? {
            return Ok(vec![Fact::ImageHeld { image }]);
        }

        let storage = self.prepare_storage(&doing, image).await?;
        let wanted = content.clone();
        self.on_disk(&doing, move |store| store.write_record(Kind::Wanted, image, &wanted)).await?;

        let pins = Arc::new(Pins::new(&self.store));
        let sources = Sources::new(&order.sources);
        let chunks = self.fetch_manifest(&doing, &content, &sources).await?;
        let arrival = self.disk.arrival(image);
        let fetched = self.fetch_chunks(&doing, order, &chunks, &sources, &pins, storage).await;

        // A part of an image is charged to nobody, so it must not stay on a disk that is short of space.
        if let Err(DriverError::DiskFull { .. }) = &fetched {
            drop(pins);
            self.give_up(&doing, image, chunks).await?;
            return fetched.map(|()| Vec::new());
        }

        fetched?;
        self.on_disk(&doing, move |store| {
            let temporary = store.assemble(&content, &chunks, storage, |_| ())?;
            store.write_record(Kind::Held, image, &content)?;
            store.place_base(temporary, content.digest)?;
            store.remove_record(Kind::Wanted, image)
        })
        .await?;

        drop(arrival);
        self.fetches().remove(&image);
        Ok(vec![Fact::ImageHeld { image }])
    }

    async fn give_up(&self, doing: &str, image: ImageId, chunks: Vec<Digest>) -> Result<(), DriverError> {
        self.fetches().remove(&image);
        self.on_disk(doing, move |store| {
            store.remove_record(Kind::Wanted, image)?;
            store.collect(&chunks)
        })
        .await
    }

    async fn fetch_manifest(
        &self,
        doing: &str,
        content: &ImageContent,
        sources: &Sources,
    ) -> Result<Vec<Digest>, DriverError> {
        let wanted = ChunkRequest {
            digest: content.manifest,
            bytes: manifest_bytes(content),
            turn: 0,
            storage: Storage::Plain,
        };
        self.fetch(doing, wanted, sources).await?;

        let read = self.on_disk(doing, move |store| {
            let manifest = store.read(wanted.digest, wanted.bytes)?.unwrap_or_default();
            if digest_of(&manifest) != wanted.digest {
                store.shredder.remove(&store.chunk_path(wanted.digest))?;
                return Ok(None);
            }
            Ok(manifest_digests(&manifest))
        });

        let damaged = "the manifest was damaged on disk and has been removed";
        read.await?.ok_or_else(|| DriverError::retryable(doing, damaged))
    }

    async fn fetch_chunks(
        &self,
        doing: &str,
        order: &EnsureImage,
        chunks: &[Digest],
        sources: &Sources,
        pins: &Arc<Pins>,
        storage: Storage,
    ) -> Result<(), DriverError> {
        let size = order.content.size_bytes;
        let counters = Arc::new(Counters { chunks: chunks.len() as u64, bytes: size, ..Counters::default() });
        self.fetches().insert(order.image, counters.clone());

        let mut wanted = Vec::with_capacity(chunks.len());
        for (turn, digest) in chunks.iter().enumerate() {
            wanted.push(ChunkRequest { digest: *digest, bytes: chunk_bytes(turn, size), turn, storage });
        }

        // After a failure no new transfer starts, and those in progress are finished and kept.
        let failure = OnceLock::new();
        let arrival = self.disk.arrival(order.image);
        futures::stream::iter(wanted)
            .for_each_concurrent(FETCHES_MAX, |wanted| {
                let counters = &counters;
                let failure = &failure;
                let arrival = arrival.clone();
                async move {
                    if failure.get().is_some() {
                        return;
                    }

                    // Pin the chunks on a blocking thread, because pinning takes a lock that garbage
                    // collection holds while it deletes files.
                    let pins = pins.clone();
                    let _ = tokio::task::spawn_blocking(move || pins.add(wanted.digest)).await;

                    let stored = async {
                        self.fetch(doing, wanted, sources).await?;
                        self.on_disk(doing, move |store| store.charge(wanted.digest, &arrival)).await
                    };

                    match stored.await {
                        Ok(()) => counters.count(wanted.bytes),
                        // Only the first error is reported.
                        Err(error) => drop(failure.set(error)),
                    }
                }
            })
            .await;

        failure.into_inner().map_or(Ok(()), Err)
    }

    /// Fetches one piece of content from any source that has it.
    async fn fetch(&self, doing: &str, wanted: ChunkRequest, sources: &Sources) -> Result<(), DriverError> {
        let is_stored = self.on_disk(doing, move |store| Ok(store.has(wanted.digest, wanted.bytes)));
        if is_stored.await? {
            return Ok(());
        }

        let transfer = self.transfers.acquire().await.expect("the semaphore is never closed");
        let mut refusals = Vec::new();
        for node in sources.order(wanted.turn) {
            match self.fetch_from(node, wanted).await {
                Ok(bytes) => {
                    scp_host::background::spend(wanted.bytes).await;
                    drop(transfer);
                    return self
                        .on_disk(doing, move |store| store.keep(wanted.digest, &bytes, wanted.storage))
                        .await;
                }
                Err(why) => {
                    sources.count_failure(node);
                    tracing::warn!(%node, digest = %wanted.digest, %why, "a chunk was not fetched");
                    refusals.push(format!("{node}: {why}"));
                }
            }
        }

        let why = if refusals.is_empty() { "no node holds it".into() } else { refusals.join("; ") };
        Err(DriverError::retryable(doing, format!("chunk {} is not to be had ({why})", wanted.digest)))
    }

    async fn fetch_from(&self, node: NodeId, wanted: ChunkRequest) -> io::Result<bytes::Bytes> {
        debug_assert!(wanted.bytes <= CHUNK_BYTES.max(IMAGE_BYTES_MAX / CHUNK_BYTES * 32));
        let fetch = self.source.fetch(node, wanted.digest, wanted.bytes);
        let bytes = tokio::time::timeout(CHUNK_TIMEOUT, fetch)
            .await
            .map_err(|_| io::Error::other(format!("no answer in {} s", CHUNK_TIMEOUT.as_secs())))?
            .map_err(io::Error::other)?;

        let (found, bytes) = tokio::task::spawn_blocking(move || (digest_of(&bytes), bytes))
            .await
            .expect("hashing does not panic");
        if found != wanted.digest || bytes.len() as u64 != wanted.bytes {
            return Err(io::Error::other(format!("it sent {} bytes of {found} instead", bytes.len())));
        }

        Ok(bytes)
    }

    /// Runs `work` on a blocking thread, and distinguishes a full disk from other failures.
    pub(super) async fn on_disk<T: Send + 'static>(
        &self,
        doing: &str,
        work: impl FnOnce(&super::store::Store) -> io::Result<T> + Send + 'static,
    ) -> Result<T, DriverError> {
        let store = self.store.clone();
        let done = tokio::task::spawn_blocking(move || work(&store)).await;
        done.expect("the image store does not panic")
            .map_err(|error| disk_error(doing, self.store.dir(), &error))
    }
}
