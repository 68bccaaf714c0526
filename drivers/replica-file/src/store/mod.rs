//! A volume's blocks on a [`Disk`].
//!
//! ```text
//!            first write to a part: set it dirty, sync
//!   clean ──────────────────────────────────────────▶ dirty      its entries change in memory
//!     ▲                                                 │
//!     └── later: sync, write the entries, sync, set its checksum in the table
//! ```
//! Checksums of dirty parts are not made durable by a flush, because they can be computed again. Two kinds of change to an entry
//! cannot, and a flush writes them after it has synced the data: a block of the image has been overwritten, or a block has
//! become damaged or intact.
//!
//! Recovery cannot distinguish damage from a write, so as little as possible is dirty: parts of 64 KiB, for ten seconds. Only
//! under many writes is a whole region set dirty, which saves syncs. What is dirty is verified in the background, and each
//! checkpoint writes some changed entries. A block that still differs from its entry after a crash is *unverified*.

mod compare;
mod data;
mod journal;
mod metadata;
mod regions;
mod scrub;
mod unverified;
mod witnesses;

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, BTreeSet},
    io,
    ops::Range,
    rc::Rc,
};

use tokio::sync::Mutex;

pub use self::{
    compare::{Extent, REGION_SEGMENTS, Source},
    unverified::{contradicted, lost_at_crash},
};
use self::{journal::Journal, regions::Region};
use crate::{
    Buffer, Cipher, damage,
    disk::{Disk, Operation},
    layout::{
        BLOCK, BLOCK_BYTES, Entry, Header, NO_WITNESSES, PAGE_ENTRIES, Scrub, Summary, TABLE_PAGE_REGIONS,
        table_offset,
    },
    locks::Locks,
};

/// Maximum number of entry pages that a checkpoint writes, each covering 2 MiB of the volume. Flushes wait
/// for them.
const CHECKPOINT_PAGES_MAX: usize = 32;

/// The open file of one replica.
pub struct Store {
    disk: Rc<dyn Disk>,
    image: Option<Rc<dyn Disk>>,
    cipher: Option<Rc<Cipher>>,
    /// The header as it is on disk.
    header: Cell<Header>,
    /// The region table: a summary for each region, padded to whole pages. A summary must already be valid
    /// when it is set here, because it may be written to disk at any time afterwards.
    table: RefCell<Vec<Summary>>,
    /// The regions that are loaded in memory: all dirty ones that have been recovered, and some clean ones.
    regions: RefCell<BTreeMap<u64, Rc<Region>>>,
    /// Regions that were dirty when the file was opened, and have not been loaded since.
    unrecovered: RefCell<BTreeSet<u64>>,
    /// For each region, the parts that waiting writers need to be marked dirty.
    wanted: RefCell<BTreeMap<u64, Summary>>,
    /// Number of syncs that have marked something dirty since the last tick.
    markings: Cell<u32>,
    /// Pages of entries that the next flush must write, by region and page.
    urgent: RefCell<BTreeSet<(u64, usize)>>,
    journal: Option<Journal>,
    /// Whether the header had a witness record when the file was opened. That record names the replicas that
    /// can resolve the blocks left unverified by a crash.
    had_witnesses: bool,
    /// Whether overwriting or accepting an unverified block needs an immediate flush. It does while the
    /// header has, or is about to get, a witness record, which lets other replicas replace such blocks.
    settles_durably: Cell<bool>,
    /// Held while the header's witness record (the replicas that can resolve unverified blocks) is changed.
    recording: Mutex<()>,
    /// How many blocks of a region are known to be damaged.
    damaged: RefCell<BTreeMap<u64, u64>>,
    repaired_blocks: Cell<u64>,
    /// The snapshot file's commit count, for the next write of the header.
    pub(crate) snapshot_commits: Cell<u64>,
    block_locks: Locks,
    region_locks: Locks,
    /// Held while the header, the table or entries are written.
    metadata: Mutex<()>,
    /// Counts the completed changes; `flushed` is its value when the last successful flush started.
    changes: Cell<u64>,
    flushed: Cell<u64>,
    /// Counts the calls of [`Store::tick`].
    ticks: Cell<u64>,
    failure: RefCell<Option<String>>,
}

impl Store {
    /// Formats an empty disk, durably.
    pub async fn create(disk: &dyn Disk, header: Header) -> io::Result<()> {
        header.validate()?;
        disk.run(Operation::Grow { length: header.file_bytes() }).await?;

        let table = vec![Summary::EMPTY; header.table_pages() * TABLE_PAGE_REGIONS];
        for page in 0..header.table_pages() {
            let buffer = Summary::encode_page(&table, page);
            disk.run(Operation::Write { offset: table_offset(page), buffer }).await?;
        }
        disk.run(Operation::Write { offset: 0, buffer: header.encode() }).await?;
        disk.run(Operation::Sync).await.map(drop)
    }

    /// Opens a file. Dirty regions are recovered when they are first used, or by [`Self::tick`].
    pub async fn open(
        disk: Rc<dyn Disk>,
        image: Option<Rc<dyn Disk>>,
        cipher: Option<Rc<Cipher>>,
    ) -> io::Result<Self> {
        // Sync first, because the previous process may have ended between a write and its sync.
        disk.run(Operation::Sync).await?;
        let header = Header::decode(&read(&*disk, 0, BLOCK).await?)?;
        header.validate()?;

        if disk.length() < header.file_bytes() {
            return Err(damage("the file is truncated"));
        }
        if header.key != cipher.as_ref().map_or(0, |cipher| cipher.fingerprint()) {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, "the file has another key"));
        }
        if image.as_ref().map_or(0, |image| image.length()) != header.image_bytes {
            return Err(io::Error::other("the image does not have the length that it had at the start"));
        }

        let store = Self {
            disk,
            image,
            cipher,
            header: Cell::new(header),
            table: RefCell::default(),
            regions: RefCell::default(),
            unrecovered: RefCell::default(),
            wanted: RefCell::default(),
            markings: Cell::new(0),
            urgent: RefCell::default(),
            journal: None,
            had_witnesses: header.witnesses != NO_WITNESSES,
            settles_durably: Cell::new(header.witnesses != NO_WITNESSES),
            recording: Mutex::new(()),
            damaged: RefCell::default(),
            repaired_blocks: Cell::new(header.repaired_blocks),
            snapshot_commits: Cell::new(header.snapshot_commits),
            block_locks: Locks::default(),
            region_locks: Locks::default(),
            metadata: Mutex::new(()),
            changes: Cell::new(0),
            flushed: Cell::new(0),
            ticks: Cell::new(0),
            failure: RefCell::default(),
        };
        store.load_table().await?;

        let regions_where = |predicate: fn(Summary) -> bool| -> BTreeSet<u64> {
            (0..header.regions()).filter(|region| predicate(store.summary(*region))).collect()
        };
        store.unrecovered.replace(regions_where(Summary::is_dirty));

        // Loading a region counts its damaged blocks.
        for region in regions_where(Summary::has_damage) {
            store.region(region).await?;
        }

        Ok(store)
    }

    pub fn header(&self) -> Header {
        self.header.get()
    }

    pub fn cipher(&self) -> Option<Rc<Cipher>> {
        self.cipher.clone()
    }

    pub fn damaged_blocks(&self) -> u64 {
        self.damaged.borrow().values().sum()
    }

    pub fn repaired_blocks(&self) -> u64 {
        self.repaired_blocks.get()
    }

    /// Whether [`Self::tick`] has nothing to do until the next request.
    pub fn is_idle(&self) -> bool {
        self.regions.borrow().is_empty() && self.unrecovered.borrow().is_empty()
    }

    /// Fails if the store must be opened again.
    pub fn ensure_usable(&self) -> io::Result<()> {
        match &*self.failure.borrow() {
            Some(why) => Err(io::Error::other(why.clone())),
            None => Ok(()),
        }
    }

    fn fail(&self, why: String) -> io::Error {
        if let Some(journal) = &self.journal {
            journal.discard();
        }
        self.stop(why)
    }

    /// Makes the store refuse all further requests. Its files are left in the same state as if the process had crashed.
    pub(crate) fn stop(&self, why: String) -> io::Error {
        io::Error::other(self.failure.borrow_mut().get_or_insert(why).clone())
    }

    async fn sync(&self) -> io::Result<()> {
        let synced = self.disk.run(Operation::Sync).await;
        synced.map_err(|error| self.fail(format!("the file cannot be synced: {error}")))?;
        self.ensure_usable()
    }

    async fn write_at(&self, offset: u64, buffer: Buffer) -> io::Result<()> {
        self.ensure_usable()?;
        self.disk.run(Operation::Write { offset, buffer }).await.map(drop)
    }

    /// Makes all completed writes durable. Flushes that arrive during a sync share the next one.
    pub async fn flush(&self) -> io::Result<()> {
        let needed = self.changes.get();
        let _metadata = self.metadata.lock().await;
        if self.flushed.get() >= needed { self.ensure_usable() } else { self.flush_locked().await }
    }

    async fn flush_locked(&self) -> io::Result<()> {
        let changes = self.changes.get();
        let urgent = self.urgent.take();

        // Copy the entries before the sync, because an entry must not become durable before its block.
        let pages: Vec<_> = urgent.iter().map(|(region, page)| self.encode_page(*region, *page)).collect();
        self.sync().await?;
        if !pages.is_empty() {
            if let Err(error) = self.write_all(pages).await {
                self.urgent.borrow_mut().extend(urgent);
                return Err(error);
            }
            self.sync().await?;
        }

        self.flushed.set(changes);
        if let Some(journal) = &self.journal
            && self.urgent.borrow().is_empty()
        {
            journal.clear();
        }

        Ok(())
    }

    /// A page of a dirty region's entries, and its position in the file.
    fn encode_page(&self, region: u64, page: usize) -> (u64, Buffer) {
        let regions = self.regions.borrow();
        let entries = regions.get(&region).expect("a dirty region stays in memory").entries.borrow();
        let part = entries.chunks(PAGE_ENTRIES).nth(page).expect("the page is within its region");
        (self.header().entries_offset(region) + (page * BLOCK) as u64, Entry::encode(part))
    }

    /// Takes changed pages of checksum entries that are safe to write before their blocks are durable. Blocks
    /// that match these entries count as verified after a crash.
    fn take_changed_pages(&self) -> Vec<(u64, Buffer)> {
        let urgent = self.urgent.borrow();
        let mut pages = Vec::new();
        for (index, region) in self.regions.borrow().iter() {
            if !self.summary(*index).is_dirty() {
                continue;
            }

            let mut changed = region.changed_pages.borrow_mut();
            for (page, is_changed) in changed.iter_mut().enumerate() {
                if *is_changed && pages.len() < CHECKPOINT_PAGES_MAX && !urgent.contains(&(*index, page)) {
                    *is_changed = false;
                    pages.push(self.encode_page(*index, page));
                }
            }
        }

        pages
    }

    /// Waits for all writes, also after one has failed.
    async fn write_all(&self, writes: Vec<(u64, Buffer)>) -> io::Result<()> {
        let writes = writes.into_iter().map(|(offset, buffer)| self.write_at(offset, buffer));
        futures::future::join_all(writes).await.into_iter().collect()
    }

    /// Flushes, then increments the generation in the header. Any copy of the file with that generation has
    /// all writes that completed before this call.
    pub async fn checkpoint(&self) -> io::Result<u64> {
        self.flush().await?;
        let _metadata = self.metadata.lock().await;
        // The header's sync also covers these entry pages. Recovery does not need them, so a failure is
        // harmless.
        let _ = self.write_all(self.take_changed_pages()).await;
        self.write_header(self.header()).await?;
        Ok(self.header().generation)
    }

    pub async fn update_scrub(&self, update: impl FnOnce(&mut Scrub)) -> io::Result<()> {
        let _metadata = self.metadata.lock().await;
        let mut header = self.header();
        update(&mut header.scrub);
        if header == self.header() { Ok(()) } else { self.write_header(header).await }
    }

    pub(crate) async fn set_snapshot_file(&self, snapshot_file: u64) -> io::Result<()> {
        let _metadata = self.metadata.lock().await;
        self.snapshot_commits.set(0);
        self.write_header(Header { snapshot_file, ..self.header() }).await
    }

    async fn write_header(&self, header: Header) -> io::Result<()> {
        self.verify_header_locked().await?;

        let header = Header {
            generation: header.generation + 1,
            repaired_blocks: self.repaired_blocks(),
            snapshot_commits: self.snapshot_commits.get(),
            ..header
        };

        let written = self.write_at(0, header.encode()).await;
        written.map_err(|error| self.fail(format!("the header cannot be written: {error}")))?;
        self.sync().await?;
        self.header.set(header);
        Ok(())
    }

    /// Grows the volume, durably. A size that is not larger changes nothing.
    pub async fn grow(&self, size_bytes: u64) -> io::Result<()> {
        let _metadata = self.metadata.lock().await;
        let before = self.header();
        let after = Header { size_bytes, ..self.header() };

        if size_bytes <= before.size_bytes {
            return Ok(());
        }

        after.validate()?;
        self.disk.run(Operation::Grow { length: after.file_bytes() }).await?;
        self.table.borrow_mut().resize(after.table_pages() * TABLE_PAGE_REGIONS, Summary::EMPTY);
        self.write_table((before.table_pages()..after.table_pages()).collect()).await?;
        self.sync().await?;
        self.write_header(after).await
    }

    async fn write_table(&self, pages: BTreeSet<usize>) -> io::Result<()> {
        let encode = |page| (table_offset(page), Summary::encode_page(&self.table.borrow(), page));
        self.write_all(pages.into_iter().map(encode).collect()).await
    }

    /// The blocks that a range of bytes touches.
    fn blocks(&self, bytes: &Range<u64>) -> io::Result<Range<u64>> {
        self.ensure_usable()?;
        if bytes.start >= bytes.end || bytes.end > self.header().size_bytes {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the range is not within the volume"));
        }
        Ok(bytes.start / BLOCK_BYTES..bytes.end.div_ceil(BLOCK_BYTES))
    }

    /// Splits blocks at the boundaries of regions.
    fn by_region(&self, blocks: Range<u64>) -> impl Iterator<Item = Range<u64>> + use<> {
        split(blocks, self.header().region_blocks())
    }

    fn is_in_image(&self, block: u64) -> bool {
        block * BLOCK_BYTES < self.header().image_bytes
    }

    fn position(&self, block: u64) -> u64 {
        self.header().data_offset(block * BLOCK_BYTES)
    }
}

pub(crate) async fn read(disk: &dyn Disk, offset: u64, bytes: usize) -> io::Result<Buffer> {
    disk.run(Operation::Read { offset, buffer: Buffer::zeroed(bytes) }).await
}

/// Splits a range at the multiples of `unit`.
pub(crate) fn split(range: Range<u64>, unit: u64) -> impl Iterator<Item = Range<u64>> {
    let parts = range.start / unit..range.end.div_ceil(unit);
    let parts = parts.map(move |part| (part * unit).max(range.start)..((part + 1) * unit).min(range.end));
    parts.filter(|part| !part.is_empty())
}

fn bytes_of(blocks: &Range<u64>) -> usize {
    (blocks.end - blocks.start) as usize * BLOCK
}
