//! The dirty map, and the entries that are in memory.

use std::{
    cell::{Cell, RefCell},
    io,
    ops::Range,
    rc::Rc,
};

use super::{Store, read, split};
use crate::{
    layout::{BLOCK, BLOCK_BYTES, Entry, PAGE_ENTRIES, Summary, TABLE_PAGE_REGIONS},
    locks::Mode,
};

/// Regions whose entries are in memory: 32 GiB of a volume, in 64 MiB.
const CACHED_MAX: usize = 2048;
/// Dirty regions: at most 24 GiB are read again after a crash. Random writes to more than that cost extra syncs.
const DIRTY_MAX: usize = 1536;
/// A region is cleaned after so many ticks without a write, and leaves memory after so many without any use.
const QUIET_TICKS: u64 = 10;
/// Blocks that are read at one time to compute their checksums.
pub(super) const SCAN_BLOCKS: u64 = 256;

/// The state of a clean region's entries on the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stored {
    Intact,
    /// They are damaged, and were computed again from the data.
    Recomputed,
    /// They are damaged, and the data does not yield them.
    Lost,
}

pub(super) struct Region {
    pub(super) index: u64,
    first_block: u64,
    pub(super) entries: RefCell<Vec<Entry>>,
    pub(super) stored: Cell<Stored>,
    /// The disk durably says that it is dirty, so it may be changed.
    is_marked: Cell<bool>,
    writers: Cell<u32>,
    used_at: Cell<u64>,
    written_at: Cell<u64>,
}

impl Region {
    pub(super) fn get(&self, blocks: &Range<u64>) -> Vec<Entry> {
        let at = |block: u64| (block - self.first_block) as usize;
        self.entries.borrow()[at(blocks.start)..at(blocks.end)].to_vec()
    }
}

/// The right to change a region's data and entries. The region stays dirty meanwhile.
pub(super) struct Writer<'a> {
    store: &'a Store,
    region: &'a Region,
}

impl Writer<'_> {
    /// Sets the entries of blocks whose writes have completed.
    pub(super) fn set(&self, first_block: u64, entries: &[Entry]) {
        let Self { store, region } = *self;
        let mut known = region.entries.borrow_mut();
        for (block, entry) in (first_block..).zip(entries) {
            let at = (block - region.first_block) as usize;
            let before = std::mem::replace(&mut known[at], *entry);
            let covers_image = before == Entry::UNWRITTEN && store.is_in_image(block);
            if before != *entry && (covers_image || before.is_damaged() || entry.is_damaged()) {
                store.urgent.borrow_mut().insert((region.index, at / PAGE_ENTRIES));
            }
            if before.is_damaged() != entry.is_damaged() {
                let mut damaged = store.damaged.borrow_mut();
                let count = damaged.entry(region.index).or_default();
                *count = if entry.is_damaged() { *count + 1 } else { *count - 1 };
                if *count == 0 {
                    damaged.remove(&region.index);
                }
                store.repaired_blocks.set(store.repaired_blocks.get() + u64::from(before.is_damaged()));
            }
        }
        store.changes.set(store.changes.get() + 1);
    }
}

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        self.region.writers.set(self.region.writers.get() - 1);
        self.region.written_at.set(self.store.ticks.get());
    }
}

fn table_page(region: u64) -> usize {
    region as usize / TABLE_PAGE_REGIONS
}

impl Store {
    pub(super) fn summary(&self, region: u64) -> Summary {
        self.table.borrow()[region as usize]
    }

    fn set_summary(&self, region: u64, summary: Summary) {
        self.table.borrow_mut()[region as usize] = summary;
    }

    pub(super) async fn region_of(&self, block: u64) -> io::Result<Rc<Region>> {
        self.region(block / self.header().region_blocks()).await
    }

    fn cached(&self, index: u64) -> Option<Rc<Region>> {
        self.regions.borrow().get(&index).cloned().inspect(|region| region.used_at.set(self.ticks.get()))
    }

    pub(super) async fn region(&self, index: u64) -> io::Result<Rc<Region>> {
        if let Some(region) = self.cached(index) {
            return Ok(region);
        }
        let _loading = self.region_locks.lock(index..index + 1, Mode::Exclusive).await;
        if let Some(region) = self.cached(index) {
            return Ok(region);
        }
        let (entries, stored) = self.load(index).await?;
        match entries.iter().filter(|entry| entry.is_damaged()).count() {
            0 => self.damaged.borrow_mut().remove(&index),
            count => self.damaged.borrow_mut().insert(index, count as u64),
        };
        let region = Rc::new(Region {
            index,
            first_block: index * self.header().region_blocks(),
            entries: RefCell::new(entries),
            stored: Cell::new(stored),
            is_marked: Cell::new(self.unrecovered.borrow_mut().remove(&index)),
            writers: Cell::new(0),
            used_at: Cell::new(self.ticks.get()),
            written_at: Cell::new(self.ticks.get()),
        });
        self.regions.borrow_mut().insert(index, region.clone());
        if self.regions.borrow().len() > CACHED_MAX {
            let mut excess = CACHED_MAX / 16;
            self.evict(|_| excess.checked_sub(1).map(|left| excess = left).is_some());
        }
        Ok(region)
    }

    /// Drops clean regions that nobody uses.
    fn evict(&self, mut is_wanted: impl FnMut(&Region) -> bool) {
        self.regions.borrow_mut().retain(|index, region| {
            Rc::strong_count(region) > 1 || self.summary(*index) == Summary::DIRTY || !is_wanted(region)
        });
    }

    async fn load(&self, index: u64) -> io::Result<(Vec<Entry>, Stored)> {
        let (header, summary) = (self.header(), self.summary(index));
        let count = header.region_blocks() as usize;
        if summary == Summary::EMPTY {
            return Ok((vec![Entry::UNWRITTEN; count], Stored::Intact));
        }
        let bytes = self.read_stored(header.entries_offset(index), header.entries_bytes() as usize).await?;
        let mut entries = Entry::decode(&bytes.buffer, count);
        for page in bytes.unreadable {
            entries.iter_mut().skip(page * PAGE_ENTRIES).take(PAGE_ENTRIES).for_each(|it| *it = Entry::LOST);
        }
        if summary == Summary::DIRTY {
            self.recompute_region(index, &mut entries).await?;
            return Ok((entries, Stored::Intact));
        }
        if Summary::of(&entries).checksum() == summary.checksum() {
            return Ok((entries, Stored::Intact));
        }
        entries.iter_mut().for_each(|entry| *entry = if entry.0 == 0 { *entry } else { Entry::ZERO });
        self.recompute_region(index, &mut entries).await?;
        if Summary::of(&entries).checksum() == summary.checksum() {
            return Ok((entries, Stored::Recomputed));
        }
        // The entries stay on the disk until the region is written to: the next attempt may read them correctly.
        if !summary.has_damage() {
            let _metadata = self.metadata.lock().await;
            self.set_summary(index, summary.with_damage());
            self.write_table([table_page(index)].into()).await?;
            self.sync().await?;
        }
        let blocks = self.blocks_of(index);
        let mut entries = vec![Entry::LOST; (blocks.end - blocks.start) as usize];
        entries.resize(count, Entry::UNWRITTEN);
        Ok((entries, Stored::Lost))
    }

    pub(super) fn blocks_of(&self, region: u64) -> Range<u64> {
        let header = self.header();
        let first = region * header.region_blocks();
        first..(first + header.region_blocks()).min(header.size_bytes / BLOCK_BYTES)
    }

    async fn recompute_region(&self, index: u64, entries: &mut [Entry]) -> io::Result<()> {
        let blocks = self.blocks_of(index);
        for part in split(blocks.clone(), SCAN_BLOCKS) {
            let at = |block: u64| (block - blocks.start) as usize;
            self.recompute(part.start, &mut entries[at(part.start)..at(part.end)]).await?;
        }
        Ok(())
    }

    /// Makes entries agree with what their blocks contain, after writes whose outcome is unknown.
    pub(super) async fn recompute(&self, first_block: u64, entries: &mut [Entry]) -> io::Result<()> {
        let stored = self.read_stored(self.position(first_block), entries.len() * BLOCK).await?;
        for (at, (entry, bytes)) in entries.iter_mut().zip(stored.buffer.chunks_exact(BLOCK)).enumerate() {
            let block = first_block + at as u64;
            if entry.is_damaged() || *entry == Entry::UNWRITTEN && self.is_in_image(block) {
                continue;
            }
            *entry = if stored.unreadable.contains(&at) { Entry::LOST } else { self.entry_of(block, bytes) };
        }
        Ok(())
    }

    /// Reads pages of the file, and lists those that the disk cannot read.
    pub(super) async fn read_stored(&self, offset: u64, bytes: usize) -> io::Result<Pages> {
        const EIO: Option<i32> = Some(5);
        match read(&*self.disk, offset, bytes).await {
            Err(error) if error.raw_os_error() == EIO => {}
            result => return result.map(|buffer| Pages { buffer, unreadable: Vec::new() }),
        }
        // If this fails too, the whole disk has failed, and no block is to blame.
        read(&*self.disk, 0, BLOCK).await?;
        let mut pages = Pages { buffer: crate::Buffer::zeroed(bytes), unreadable: Vec::new() };
        for at in 0..bytes / BLOCK {
            match read(&*self.disk, offset + (at * BLOCK) as u64, BLOCK).await {
                Ok(page) => pages.buffer[at * BLOCK..][..BLOCK].copy_from_slice(&page),
                Err(error) if error.raw_os_error() == EIO => pages.unreadable.push(at),
                Err(error) => return Err(error),
            }
        }
        Ok(pages)
    }

    /// Sets the region dirty, if it is not.
    pub(super) async fn writer<'a>(&'a self, region: &'a Region) -> io::Result<Writer<'a>> {
        region.writers.set(region.writers.get() + 1);
        let writer = Writer { store: self, region };
        if !region.is_marked.get() {
            self.wanted.borrow_mut().insert(region.index);
            let _metadata = self.metadata.lock().await;
            if !region.is_marked.get() {
                // A batch that failed has taken it out.
                self.wanted.borrow_mut().insert(region.index);
                self.mark_wanted().await?;
            }
        }
        Ok(writer)
    }

    /// One sync serves all writers that wait.
    async fn mark_wanted(&self) -> io::Result<()> {
        let mut dirty = self.idle_dirty_regions();
        if dirty.len() >= DIRTY_MAX {
            dirty.sort_by_key(|region| region.written_at.get());
            dirty.truncate(DIRTY_MAX / 16);
            self.clean_locked(dirty).await?;
        }
        let wanted: Vec<Rc<Region>> =
            self.wanted.take().into_iter().filter_map(|it| self.cached(it)).collect();
        // Recovery trusts the stored entries of a dirty region.
        let broken: Vec<_> = wanted.iter().filter(|it| it.stored.get() != Stored::Intact).cloned().collect();
        if !broken.is_empty() {
            self.write_entries(&broken).await?;
        }
        wanted.iter().for_each(|region| self.set_summary(region.index, Summary::DIRTY));
        self.write_table(wanted.iter().map(|region| table_page(region.index)).collect()).await?;
        self.sync().await?;
        wanted.iter().for_each(|region| region.is_marked.set(true));
        Ok(())
    }

    async fn write_entries(&self, regions: &[Rc<Region>]) -> io::Result<()> {
        let header = self.header();
        let writes =
            regions.iter().map(|it| (header.entries_offset(it.index), Entry::encode(&it.entries.borrow())));
        self.write_all(writes.collect()).await?;
        self.sync().await?;
        regions.iter().for_each(|region| region.stored.set(Stored::Intact));
        Ok(())
    }

    fn idle_dirty_regions(&self) -> Vec<Rc<Region>> {
        let is_idle = |it: &&Rc<Region>| it.writers.get() == 0 && self.summary(it.index) == Summary::DIRTY;
        self.regions.borrow().values().filter(is_idle).cloned().collect()
    }

    /// The regions have no writers. New ones wait for the lock on the metadata.
    async fn clean_locked(&self, regions: Vec<Rc<Region>>) -> io::Result<()> {
        if regions.is_empty() {
            return Ok(());
        }
        regions.iter().for_each(|region| region.is_marked.set(false));
        self.flush_locked().await?;
        self.write_entries(&regions).await?;
        regions
            .iter()
            .for_each(|region| self.set_summary(region.index, Summary::of(&region.entries.borrow())));
        self.write_table(regions.iter().map(|region| table_page(region.index)).collect()).await?;
        self.sync().await
    }

    /// Recovers one region, cleans those that are quiet, and frees memory. To be called about once a second.
    pub async fn tick(&self) -> io::Result<()> {
        let now = self.ticks.get() + 1;
        self.ticks.set(now);
        self.recover(1).await?;
        let _metadata = self.metadata.lock().await;
        let mut quiet = self.idle_dirty_regions();
        quiet.retain(|region| region.written_at.get() + QUIET_TICKS <= now);
        self.clean_locked(quiet).await?;
        self.evict(|region| region.used_at.get() + QUIET_TICKS <= now);
        Ok(())
    }

    /// Recovers up to so many of the regions that were dirty when the file was opened. Returns how many are left.
    pub async fn recover(&self, regions_max: usize) -> io::Result<usize> {
        let regions: Vec<u64> = self.unrecovered.borrow().iter().take(regions_max).copied().collect();
        for region in regions {
            self.region(region).await?;
        }
        Ok(self.unrecovered.borrow().len())
    }

    /// Makes all checksums durable, except those of regions that are being written to or have not been recovered.
    pub async fn clean(&self) -> io::Result<()> {
        let _metadata = self.metadata.lock().await;
        self.clean_locked(self.idle_dirty_regions()).await
    }
}

pub(super) struct Pages {
    pub(super) buffer: crate::Buffer,
    /// The numbers of pages in the buffer. These are zero.
    pub(super) unreadable: Vec<usize>,
}
