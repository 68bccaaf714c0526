//! Durable snapshots: earlier versions of chunks, in one file beside the store.
//!
//! Snapshots and versions have serials. **A snapshot reads the version with the lowest serial that is not below its own, and
//! the store if there is none.** Everything else follows from this rule:
//!
//! | operation | steps |
//! |---|---|
//! | take | flush the store; commit a snapshot with the highest serial |
//! | write | unless the snapshot with the highest serial has a version of the chunk, commit one; then write |
//! | remove | commit the removal; then free the versions that no snapshot reads. No data is copied |
//! | receive | as take, with the lowest serial, whose versions no other snapshot reads; put the chunks that differ; commit |
//!
//! # Guarantees
//! - After a power cut, a complete snapshot has its exact contents. Damage fails the read of a chunk.
//! - The store's header names the file, and each has a counter of the other. The snapshots are discarded if either file is
//!   from before the last checkpoint, or if a release without snapshots has written the header.
//! - If either file has no space, all snapshots are discarded durably before the write proceeds.
//! - An error that may be transient discards nothing: the write fails, and the replica must be opened again.
//!
//! # Caveats
//! - The first write to a chunk waits for two syncs, which concurrent writes share.
//! - All records are in memory. A damaged sector of records discards all snapshots when the file is opened.

mod file;
mod table;
mod view;

use std::{cell::RefCell, io, ops::Range, rc::Rc};

use futures::future::LocalBoxFuture;
use tokio::sync::Mutex;

pub use self::view::DurableSnapshot;
use self::{
    file::SnapshotFile,
    table::{Point, Record},
};
use crate::{Replica, Store, disk::Disk, is_damage, is_unreadable};

/// The digest of a chunk whose contents are not known. Two such chunks are not equal.
pub const UNKNOWN_DIGEST: u64 = u64::MAX;

/// The directory of a replica's snapshot files, each identified by a number. A number is never reused once
/// the store's header has referred to it.
pub trait SnapshotDirectory {
    /// Creates an empty file whose name is durable.
    fn create(&self, number: u64) -> LocalBoxFuture<'_, io::Result<Rc<dyn Disk>>>;
    fn open(&self, number: u64) -> LocalBoxFuture<'_, io::Result<Rc<dyn Disk>>>;
    /// Removes a snapshot file and frees its space, even though it is still open. If snapshots are lost with
    /// the file, `failure` gives the reason.
    fn remove(&self, number: u64, failure: Option<String>) -> LocalBoxFuture<'_, ()>;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotSpec {
    pub id: u128,
    /// A number that the caller attaches to the snapshot. The store persists it without interpreting it.
    pub index: u64,
    pub size_bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotInfo {
    pub spec: SnapshotSpec,
    pub is_complete: bool,
    pub is_damaged: bool,
    /// Size of the saved chunks. A version that several snapshots read counts for only one of them.
    pub saved_bytes: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    Write,
    /// The range is zeroed. This does not change a chunk that is already zero, so such a chunk need not be saved.
    Zero,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Origin {
    Taken,
    Received,
}

/// The state of a replica's durable snapshots. The locks are taken in the order of the fields.
#[derive(Default)]
pub(crate) struct Snapshots {
    directory: Option<Box<dyn SnapshotDirectory>>,
    file: RefCell<Option<Rc<SnapshotFile>>>,
    /// Held while unused chunk versions are freed. No snapshot may start to be received meanwhile: it gets
    /// the lowest serial, so after a crash it would read the versions that were not freed yet.
    reclaiming: Mutex<()>,
    /// Held while a snapshot is added or removed.
    listing: Mutex<()>,
    discarding: Mutex<()>,
}

/// Whether the error is permanent: the file is missing, truncated or damaged.
fn is_permanent(error: &io::Error) -> bool {
    is_damage(error) || matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof)
}

impl Replica {
    /// Opens a replica with its durable snapshots, which are discarded if their file is missing or damaged.
    pub async fn open(store: Store, directory: Box<dyn SnapshotDirectory>) -> io::Result<Self> {
        let number = store.header().snapshot_file;
        let mut snapshots = Snapshots::default();
        if number != 0 {
            let mut opened = SnapshotFile::open(&store, &*directory).await;
            if opened.as_ref().is_err_and(is_unreadable) {
                // The read error may be transient. Check with a checkpoint that the disk works, and retry;
                // only a second failure counts as a bad sector.
                store.checkpoint().await?;
                opened = SnapshotFile::open(&store, &*directory).await;
            }

            match opened {
                Ok(file) => snapshots.file = RefCell::new(Some(Rc::new(file))),
                Err(error) if !is_permanent(&error) && !is_unreadable(&error) => return Err(error),
                Err(error) => {
                    store.set_snapshot_file(0).await?;
                    directory.remove(number, Some(error.to_string())).await;
                }
            }
        }

        snapshots.directory = Some(directory);
        Ok(Self::with(store, snapshots))
    }

    fn snapshot_file(&self) -> Option<Rc<SnapshotFile>> {
        self.durable.file.borrow().clone()
    }

    pub(crate) fn has_snapshot_file(&self) -> bool {
        self.durable.file.borrow().is_some()
    }

    fn directory(&self) -> io::Result<&dyn SnapshotDirectory> {
        match &self.durable.directory {
            Some(directory) => Ok(&**directory),
            None => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// Lists the snapshots by serial number. An id occurs twice while the replacement of a damaged snapshot
    /// is being received.
    pub fn snapshots(&self) -> Vec<SnapshotInfo> {
        // If the store has stopped, list the snapshots even though their file has failed: no write can have invalidated them.
        let has_stopped = self.store().ensure_usable().is_err();
        let Some(file) = self.snapshot_file().filter(|file| has_stopped || !file.has_ended.get()) else {
            return Vec::new();
        };
        let table = file.table.borrow();
        table.points.values().map(|(_, point)| table.describe(*point)).collect()
    }

    /// Looks up a complete snapshot.
    pub fn find_snapshot(&self, id: u128) -> Option<DurableSnapshot> {
        let file = self.snapshot_file().filter(|file| !file.has_ended.get())?;
        let is_match = |point: &Point| point.spec.id == id && point.is_complete;
        let point = file.table.borrow().points.values().map(|(_, point)| *point).find(is_match)?;
        Some(DurableSnapshot { spec: point.spec, file, serial: point.serial })
    }

    /// Takes a snapshot of all completed writes, unless one with this id exists.
    pub async fn take_snapshot(&self, id: u128, index: u64) -> io::Result<()> {
        let _listing = self.durable.listing.lock().await;
        if self.find_snapshot(id).is_some() {
            return Ok(());
        }
        let spec = SnapshotSpec { id, index, size_bytes: self.store().header().size_bytes };
        let snapshot = self.begin(spec, Origin::Taken).await?;
        self.complete(&snapshot).await
    }

    /// Starts receiving a snapshot. Its initial contents are arbitrary, and only [`DurableSnapshot::put`]
    /// changes them. Only one snapshot can be received at a time.
    pub async fn begin_receive(&self, spec: SnapshotSpec) -> io::Result<DurableSnapshot> {
        if spec.size_bytes > self.store().header().size_bytes {
            return Err(io::Error::other("the snapshot is larger than the replica"));
        }
        let _reclaiming = self.durable.reclaiming.lock().await;
        self.retain_locked(&|_| true).await?;
        let _listing = self.durable.listing.lock().await;
        self.begin(spec, Origin::Received).await
    }

    /// Completes the snapshot durably. It replaces an earlier one with its id.
    pub async fn finish_receive(&self, snapshot: &DurableSnapshot) -> io::Result<()> {
        let _reclaiming = self.durable.reclaiming.lock().await;
        // Commit the chunks before marking the snapshot complete, because the records of one commit become
        // durable in any order.
        snapshot.file.commit(self.store()).await?;
        self.complete(snapshot).await?;
        self.retain_locked(&|_| true).await
    }

    /// Removes the snapshots that are unwanted, incomplete or replaced, and frees their space.
    pub async fn retain_snapshots(&self, is_wanted: &dyn Fn(SnapshotSpec) -> bool) -> io::Result<()> {
        let _reclaiming = self.durable.reclaiming.lock().await;
        self.retain_locked(is_wanted).await
    }

    async fn retain_locked(&self, is_wanted: &dyn Fn(SnapshotSpec) -> bool) -> io::Result<()> {
        let listing = self.durable.listing.lock().await;
        let Some(file) = self.usable_file().await? else { return Ok(()) };
        // A snapshot that is incomplete or replaced is not the one that its id finds.
        let is_current = |point: &Point| {
            self.find_snapshot(point.spec.id).is_some_and(|snapshot| snapshot.serial == point.serial)
        };
        let is_kept = |point: &Point| is_wanted(point.spec) && is_current(point);
        let (kept, removed): (Vec<_>, Vec<_>) =
            file.table.borrow().points.values().copied().partition(|(_, point)| is_kept(point));

        if kept.is_empty() {
            return self.discard(&file, None).await;
        }

        if !removed.is_empty() {
            for (slot, _) in &removed {
                file.table.borrow_mut().stage(*slot, Record::Free);
            }
            // Until the commit, writes still save chunks for the dropped snapshots.
            file.commit(self.store()).await?;
            let _no_writes = self.writes.write().await;
            for (slot, point) in removed {
                file.table.borrow_mut().points.remove(&point.serial);
                file.table.borrow_mut().activate(slot, Record::Free);
            }
        }

        drop(listing);
        file.reclaim(self.store()).await
    }

    /// Runs one step of a scrub, starting at step 0. Returns the bytes read; `None` after the last step.
    pub async fn scrub_snapshots(&self, step: usize) -> io::Result<Option<u64>> {
        let Some(file) = self.usable_file().await? else { return Ok(None) };
        file.scrub(self.store(), step).await
    }

    /// Returns the snapshot file, if any. A file that has failed is discarded instead.
    async fn usable_file(&self) -> io::Result<Option<Rc<SnapshotFile>>> {
        match self.snapshot_file() {
            Some(file) if file.has_ended.get() => {
                self.discard(&file, Some("their file cannot be written".into())).await.map(|()| None)
            }
            file => Ok(file),
        }
    }

    async fn ensure_file(&self) -> io::Result<Rc<SnapshotFile>> {
        if let Some(file) = self.usable_file().await? {
            return Ok(file);
        }

        let number = self.store().header().generation;
        let file = Rc::new(SnapshotFile::new(number, self.directory()?.create(number).await?));
        self.store().set_snapshot_file(number).await?;
        self.durable.file.replace(Some(file.clone()));
        Ok(file)
    }

    /// Starts a snapshot, which exists only in memory until it is complete. The caller holds the `listing`
    /// lock.
    async fn begin(&self, spec: SnapshotSpec, origin: Origin) -> io::Result<DurableSnapshot> {
        let store = self.store();
        let file = self.ensure_file().await?;
        let slot = file.allocate(store).await?;
        let is_verified = store.unverified_regions(0, 1).await?.is_empty();
        let _no_writes = self.writes.write().await;

        // The snapshot shares the store's blocks, so these and their checksums must be durable.
        store.clean().await?;
        store.checkpoint().await?;

        let serials = file.table.borrow().serials.clone();
        // The serials of snapshots are even, so the next lower one is two away.
        let serial = match origin {
            Origin::Taken => serials.end,
            Origin::Received => serials.start - 2,
        };
        let point = Point { spec, serial, is_complete: false, is_verified };
        file.table.borrow_mut().activate(slot, Record::Point(point));
        Ok(DurableSnapshot { spec, file, serial })
    }

    async fn complete(&self, snapshot: &DurableSnapshot) -> io::Result<()> {
        let file = &snapshot.file;
        let listed = file.table.borrow().points.get(&snapshot.serial).copied();
        let (slot, point) = listed.ok_or_else(|| io::Error::other("the snapshot has been removed"))?;
        let record = Record::Point(Point { is_complete: true, ..point });
        file.table.borrow_mut().stage(slot, record);
        file.commit(self.store()).await?;
        file.table.borrow_mut().activate(slot, record);
        Ok(())
    }

    /// Saves the chunks that snapshots still need. Must be called before the store is changed. After a
    /// failure the store is not usable.
    pub(crate) async fn save_for_snapshots(&self, bytes: &Range<u64>, change: Change) -> io::Result<()> {
        let Some(file) = self.snapshot_file() else { return Ok(()) };
        match file.save(self.store(), bytes, change).await.and_then(|()| file.ensure_valid()) {
            Ok(()) => Ok(()),
            Err(error) => self.discard(&file, Some(error.to_string())).await,
        }
    }

    pub(crate) async fn discard_snapshots(&self, failure: &io::Error) -> io::Result<()> {
        match self.snapshot_file() {
            Some(file) => self.discard(&file, Some(failure.to_string())).await,
            None => Ok(()),
        }
    }

    /// Discards all snapshots by removing the reference to their file from the store's header. This works on a full disk too.
    async fn discard(&self, file: &SnapshotFile, failure: Option<String>) -> io::Result<()> {
        file.has_ended.set(true);
        let _discarding = self.durable.discarding.lock().await;
        self.store().ensure_usable()?;

        if self.store().header().snapshot_file == file.number {
            self.store().set_snapshot_file(0).await?;
            self.directory()?.remove(file.number, failure).await;
            self.durable.file.take();
        }

        Ok(())
    }
}
