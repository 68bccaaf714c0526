//! A store with change tracking, and with a transient snapshot for backups, which costs no sync. Neither survives a restart.
//! For snapshots that do, see `snapshots`.
//!
//! ```text
//!   write ──▶ save the old chunk, once ──▶ store ──▶ note the chunk as changed
//!                     │                      │
//!                   saved ───▶ snapshot ◀────┘
//! ```
//! If a chunk cannot be saved, the snapshot fails and the write does not.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    io,
    ops::Range,
    rc::Rc,
};

use tokio::sync::RwLock;

use crate::{
    Buffer, Header, REGION_SEGMENTS, Store,
    disk::Disk,
    is_zero,
    locks::{Locks, Mode},
    snapshots::{Change, Snapshots},
    store::split,
};

/// The unit in which old data is saved, and changes are tracked.
pub const CHUNK_BYTES: u64 = 64 << 10;

/// A sparse set of chunks: a bitmap of 64-bit words, by their index.
#[derive(Default)]
struct Chunks(BTreeMap<u64, u64>);

impl Chunks {
    fn insert(&mut self, chunk: u64) {
        *self.0.entry(chunk / 64).or_default() |= 1 << (chunk % 64);
    }

    fn contains(&self, chunk: u64) -> bool {
        self.0.get(&(chunk / 64)).is_some_and(|word| word >> (chunk % 64) & 1 == 1)
    }
}

pub(crate) fn chunks(bytes: &Range<u64>) -> Range<u64> {
    bytes.start / CHUNK_BYTES..bytes.end.div_ceil(CHUNK_BYTES)
}

struct Digests {
    region: u64,
    segments: [u64; REGION_SEGMENTS],
}

/// The contents of a replica at one moment.
pub struct Snapshot {
    /// Holds the old contents of the chunks that have changed since the snapshot. It uses the replica's key.
    saved: Store,
    chunks: RefCell<Chunks>,
    /// Digests by region, from before the region's first change.
    digests: RefCell<BTreeMap<u64, Digests>>,
    locks: Locks,
    is_valid: Cell<bool>,
}

impl Snapshot {
    pub fn size_bytes(&self) -> u64 {
        self.saved.header().size_bytes
    }

    async fn save_digests(&self, store: &Store, bytes: &Range<u64>) -> io::Result<()> {
        let unit = store.header().region_bytes;
        // Round the snapshot's end up to a whole region. After the store has grown, a write beyond that end
        // can still change the digest of the last region.
        for index in bytes.start / unit..bytes.end.min(self.size_bytes()).div_ceil(unit) {
            if self.is_valid.get() && !self.digests.borrow().contains_key(&index) {
                let region = store.region_digest(index).await?;
                let segments = store.segment_digests(index).await?;
                // Keep the first digest, because only the first of several concurrent writes is sure to have
                // seen the region unchanged.
                self.digests.borrow_mut().entry(index).or_insert(Digests { region, segments });
            }
        }

        Ok(())
    }

    async fn save(&self, store: &Store, bytes: &Range<u64>) -> io::Result<()> {
        self.save_digests(store, bytes).await?;
        for chunk in chunks(&(bytes.start..bytes.end.min(self.size_bytes()))) {
            let offset = chunk * CHUNK_BYTES;
            let _lock = self.locks.lock(chunk..chunk + 1, Mode::Exclusive).await;

            if !self.is_valid.get() || offset >= self.size_bytes() || self.chunks.borrow().contains(chunk) {
                continue;
            }

            let old = store.read(offset, CHUNK_BYTES.min(self.size_bytes() - offset) as usize).await?;
            if !is_zero(&old) {
                self.saved.write(offset, old).await?;
            }
            self.chunks.borrow_mut().insert(chunk);
        }

        Ok(())
    }

    /// Reads from the snapshot. `store` is the replica's store.
    pub async fn read(&self, store: &Store, offset: u64, bytes: usize) -> io::Result<Buffer> {
        let range = offset..offset.saturating_add(bytes as u64);
        if range.end > self.size_bytes() {
            return Err(io::ErrorKind::InvalidInput.into());
        }

        let _lock = self.locks.lock(chunks(&range), Mode::Shared).await;
        let mut buffer = store.read(offset, bytes).await?;
        for part in split(range, CHUNK_BYTES) {
            if self.chunks.borrow().contains(part.start / CHUNK_BYTES) {
                let old = self.saved.read(part.start, (part.end - part.start) as usize).await?;
                buffer[(part.start - offset) as usize..][..old.len()].copy_from_slice(&old);
            }
        }

        self.if_valid(buffer)
    }

    /// [`Store::region_digest`] at the snapshot's instant.
    pub async fn region_digest(&self, store: &Store, index: u64) -> io::Result<u64> {
        // Query the store before the saved digests. If a concurrent write changes the region, it has saved
        // the old digest by then.
        let live = store.region_digest(index).await?;
        self.if_valid(self.digests.borrow().get(&index).map_or(live, |saved| saved.region))
    }

    /// The digests of a region's segments at the snapshot's instant. 0 stands for zeros. The digests do not
    /// show which image is under a clone.
    pub async fn segment_digests(&self, store: &Store, index: u64) -> io::Result<[u64; REGION_SEGMENTS]> {
        let live = store.segment_digests(index).await?;
        self.if_valid(self.digests.borrow().get(&index).map_or(live, |saved| saved.segments))
    }

    /// Returns `result` only if the snapshot is still valid. This must be the last step of a query, because
    /// writes do not save old data for an invalid snapshot.
    fn if_valid<T>(&self, result: T) -> io::Result<T> {
        if self.is_valid.get() {
            Ok(result)
        } else {
            Err(io::Error::other("the snapshot has ended or failed"))
        }
    }
}

pub struct Replica {
    store: Store,
    /// Each write holds this lock in shared mode, so that a snapshot can start while no write is in flight.
    pub(crate) writes: RwLock<()>,
    pub(crate) durable: Snapshots,
    snapshot: RefCell<Option<Rc<Snapshot>>>,
    /// Chunks that have changed since the last `next_round`, or `None` if changes are not tracked.
    changing: RefCell<Option<Chunks>>,
    changed: RefCell<Chunks>,
}

impl Replica {
    /// Wraps a store without durable snapshots; otherwise see [`Self::open`].
    pub fn new(store: Store) -> Self {
        assert_eq!(store.header().snapshot_file, 0, "writes would change the store's snapshots");
        Self::with(store, Snapshots::default())
    }

    pub(crate) fn with(store: Store, durable: Snapshots) -> Self {
        Self {
            store,
            writes: RwLock::new(()),
            durable,
            snapshot: RefCell::default(),
            changing: RefCell::default(),
            changed: RefCell::default(),
        }
    }

    /// The underlying store, for everything except writes and trims.
    pub fn store(&self) -> &Store {
        &self.store
    }

    pub async fn write(&self, offset: u64, data: Buffer) -> io::Result<()> {
        // A write that repairs a damaged block skips the snapshots' copy-on-write. The damaged block could
        // not be saved, and the snapshots need the repaired data too.
        let has_snapshots = self.snapshot().is_some() || self.has_snapshot_file();
        if has_snapshots && self.store.is_repair(offset, &data).await {
            return self.store.write(offset, data).await;
        }

        let bytes = offset..offset.saturating_add(data.len() as u64);
        if self.has_snapshot_file() {
            // Box this future, so that the future of every other write stays small.
            return Box::pin(self.change(bytes, Change::Write, self.write_or_free_space(offset, data))).await;
        }

        self.change(bytes, Change::Write, self.store.write(offset, data)).await
    }

    async fn write_or_free_space(&self, offset: u64, data: Buffer) -> io::Result<()> {
        match self.store.write(offset, Buffer::from(&data[..])).await {
            Err(error)
                if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) =>
            {
                self.discard_snapshots(&error).await?;
                self.store.write(offset, data).await
            }
            result => result,
        }
    }

    pub async fn zero(&self, bytes: Range<u64>) -> io::Result<()> {
        self.change(bytes.clone(), Change::Zero, self.store.zero(bytes)).await
    }

    /// Marks a block as damaged unless it has this checksum, for a resync that cannot copy the block. See [`Store::expect`].
    pub async fn expect(&self, offset: u64, checksum: u64) -> io::Result<()> {
        self.change(offset..offset.saturating_add(1), Change::Write, self.store.expect(offset, checksum))
            .await
    }

    /// Overwrites a block only if it is still unverified or lost after a crash. See [`Store::replace`].
    pub async fn replace(&self, offset: u64, data: Buffer) -> io::Result<()> {
        self.change(offset..offset.saturating_add(1), Change::Write, self.store.replace(offset, data)).await
    }

    async fn change(
        &self,
        bytes: Range<u64>,
        kind: Change,
        change: impl Future<Output = io::Result<()>>,
    ) -> io::Result<()> {
        let _write = self.writes.read().await;
        if let Some(snapshot) = self.snapshot()
            && snapshot.save(&self.store, &bytes).await.is_err()
        {
            snapshot.is_valid.set(false);
        }

        if self.has_snapshot_file() {
            Box::pin(self.save_for_snapshots(&bytes, kind)).await?;
        }
        let result = change.await;

        // Record the change only after the write, so that whoever sees the chunk as changed also reads the new data.
        if let Some(changing) = self.changing.borrow_mut().as_mut() {
            let within = bytes.start..bytes.end.min(self.store.header().size_bytes);
            chunks(&within).for_each(|chunk| changing.insert(chunk));
        }
        result
    }

    pub fn snapshot(&self) -> Option<Rc<Snapshot>> {
        self.snapshot.borrow().clone()
    }

    /// Starts a snapshot, in place of the previous one. `scratch` is an empty disk for the saved chunks.
    pub async fn freeze(&self, scratch: Rc<dyn Disk>) -> io::Result<()> {
        let cipher = self.store.cipher();
        let header = Header::new(self.store.header().size_bytes, 0, cipher.as_deref());
        Store::create(&*scratch, header).await?;

        let saved = Store::open(scratch, None, cipher).await?;
        let _no_writes = self.writes.write().await;
        self.thaw();

        let snapshot = Snapshot {
            saved,
            chunks: RefCell::default(),
            digests: RefCell::default(),
            locks: Locks::default(),
            is_valid: Cell::new(true),
        };
        self.snapshot.replace(Some(Rc::new(snapshot)));
        Ok(())
    }

    pub fn thaw(&self) {
        if let Some(snapshot) = self.snapshot.take() {
            snapshot.is_valid.set(false);
        }
    }

    /// Starts a new round of change tracking. [`Self::has_changed`] then describes the round that has ended.
    pub fn next_round(&self) {
        let ended_round = self.changing.replace(Some(Chunks::default()));
        self.changed.replace(ended_round.unwrap_or_default());
    }

    pub fn is_tracking(&self) -> bool {
        self.changing.borrow().is_some()
    }

    pub fn stop_tracking(&self) {
        self.changing.take();
        self.changed.take();
    }

    /// Whether the chunk at this offset was changed between the last two calls of `next_round`.
    pub fn has_changed(&self, offset: u64) -> bool {
        self.changed.borrow().contains(offset / CHUNK_BYTES)
    }
}
