//! The dirty map, and the entries that are in memory.

use std::{
    cell::{Cell, RefCell},
    io,
    ops::Range,
    rc::Rc,
};

use super::{Store, read, split};
use crate::{
    is_unreadable,
    layout::{BLOCK, BLOCK_BYTES, Entry, PAGE_ENTRIES, Summary, TABLE_PAGE_REGIONS},
    locks::Mode,
};

/// Maximum number of regions whose entries are in memory: 64 MiB for 32 GiB of a volume.
const CACHED_MAX: usize = 2048;
/// Maximum number of dirty regions, so that at most 24 GiB are reread after a crash. Random writes to more
/// than that cost extra syncs.
const DIRTY_MAX: usize = 1536;
/// A region is cleaned after this many ticks without a write, and is evicted from memory after this many
/// without any use.
const QUIET_TICKS: u64 = 10;
/// Ticks after which a wholly dirty region is cleaned even though it is still being written to. For a partly
/// dirty region, the limit is [`QUIET_TICKS`].
const DIRTY_TICKS_MAX: u64 = 60;
/// Maximum number of regions that are cleaned in one tick while they are being written to, because their
/// writers must wait.
const RENEWED_MAX: usize = 32;
/// Maximum number of syncs per tick that mark single parts of regions dirty. Beyond it, entire regions are
/// marked dirty, which saves syncs.
const PART_MARKINGS_MAX: u32 = 16;
/// Interval in ticks at which a region that stays wholly dirty is verified.
const VERIFY_TICKS: u64 = 600;
/// Number of blocks that are read at one time to compute their checksums.
pub(super) const SCAN_BLOCKS: u64 = 256;

/// The state of a clean region's entries on the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stored {
    Intact,
    /// The entries are damaged, and were recomputed from the data.
    Recomputed,
    /// The entries are damaged, and cannot be recomputed from the data.
    Lost,
}

pub(super) struct Region {
    pub(super) index: u64,
    first_block: u64,
    pub(super) entries: RefCell<Vec<Entry>>,
    /// Which pages of the entries have changed since they were written.
    pub(super) changed_pages: RefCell<Vec<bool>>,
    pub(super) stored: Cell<Stored>,
    /// The parts that are durably marked dirty, and so may be changed.
    marked: Cell<Summary>,
    dirty_since: Cell<u64>,
    /// The dirty parts that have been verified since the region was last clean.
    verified: Cell<Summary>,
    /// When the entire region was last verified.
    verified_at: Cell<Option<u64>>,
    writers: Cell<u32>,
    used_at: Cell<u64>,
    written_at: Cell<u64>,
}

impl Region {
    pub(super) fn get(&self, blocks: &Range<u64>) -> Vec<Entry> {
        let at = |block: u64| (block - self.first_block) as usize;
        self.entries.borrow()[at(blocks.start)..at(blocks.end)].to_vec()
    }

    pub(super) fn has_unverified(&self, blocks: &Range<u64>) -> bool {
        let at = |block: u64| (block - self.first_block) as usize;
        self.entries.borrow()[at(blocks.start)..at(blocks.end)].iter().any(|entry| entry.is_unverified())
    }
}

/// A guard that permits changing a region's data and entries. The region stays dirty while it is held.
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
            region.changed_pages.borrow_mut()[at / PAGE_ENTRIES] |= before != *entry;

            let covers_image = before == Entry::UNWRITTEN && store.is_in_image(block);
            let settles = before.is_unverified() && store.settles_durably.get();
            if before != *entry && (covers_image || settles || before.is_damaged() || entry.is_damaged()) {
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
        let damaged_blocks = entries.iter().filter(|entry| entry.is_damaged()).count() as u64;
        if damaged_blocks == 0 {
            self.damaged.borrow_mut().remove(&index);
        } else {
            self.damaged.borrow_mut().insert(index, damaged_blocks);
        }

        let was_dirty = self.unrecovered.borrow_mut().remove(&index);
        let region = Rc::new(Region {
            index,
            first_block: index * self.header().region_blocks(),
            changed_pages: RefCell::new(vec![false; entries.len().div_ceil(PAGE_ENTRIES)]),
            entries: RefCell::new(entries),
            stored: Cell::new(stored),
            marked: Cell::new(if was_dirty { self.summary(index) } else { Summary::EMPTY }),
            dirty_since: Cell::new(self.ticks.get()),
            verified: Cell::new(Summary::EMPTY),
            verified_at: Cell::new(None),
            writers: Cell::new(0),
            used_at: Cell::new(self.ticks.get()),
            written_at: Cell::new(self.ticks.get()),
        });

        self.regions.borrow_mut().insert(index, region.clone());
        if self.regions.borrow().len() > CACHED_MAX {
            self.evict(CACHED_MAX / 16, |_| true);
        }

        Ok(region)
    }

    /// Drops up to `count_max` clean regions that nobody uses and that `is_due` selects.
    fn evict(&self, count_max: usize, is_due: impl Fn(&Region) -> bool) {
        let mut evicted = 0;
        self.regions.borrow_mut().retain(|index, region| {
            let is_needed = Rc::strong_count(region) > 1 || self.summary(*index).is_dirty();
            if is_needed || evicted == count_max || !is_due(region) {
                return true;
            }
            evicted += 1;
            false
        });
    }

    /// The stored entries of a region. Those of an unreadable page are [`Entry::LOST`].
    pub(super) async fn read_entries(&self, index: u64) -> io::Result<Vec<Entry>> {
        let header = self.header();
        let bytes = self.read_stored(header.entries_offset(index), header.entries_bytes() as usize).await?;
        let mut entries = Entry::decode(&bytes.buffer, header.region_blocks() as usize);
        for page in bytes.unreadable {
            for entry in entries.iter_mut().skip(page * PAGE_ENTRIES).take(PAGE_ENTRIES) {
                *entry = Entry::LOST;
            }
        }

        Ok(entries)
    }

    async fn load(&self, index: u64) -> io::Result<(Vec<Entry>, Stored)> {
        let header = self.header();
        let summary = self.summary(index);
        let count = header.region_blocks() as usize;
        if summary == Summary::EMPTY {
            return Ok((vec![Entry::UNWRITTEN; count], Stored::Intact));
        }

        let mut entries = self.read_entries(index).await?;
        if summary.is_dirty() {
            let stored = entries.clone();
            if summary == Summary::DIRTY {
                self.recompute_region(index, &mut entries).await?;
            } else {
                self.recompute_parts(index, &mut entries).await?;
            }
            self.resolve_differences(index, &mut entries, &stored).await?;
            return Ok((entries, Stored::Intact));
        }

        if Summary::of(&entries).checksum() == summary.checksum() {
            return Ok((entries, Stored::Intact));
        }
        if let Some(entries) = self.rebuild_entries(index, &entries).await? {
            return Ok((entries, Stored::Recomputed));
        }

        // The entries cannot be rebuilt, so flag the region as damaged. Do not overwrite them on disk before
        // the region's next write, because a later read may return them intact.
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

    pub(super) async fn recompute_region(&self, index: u64, entries: &mut [Entry]) -> io::Result<()> {
        let blocks = self.blocks_of(index);
        for part in split(blocks.clone(), SCAN_BLOCKS) {
            let at = |block: u64| (block - blocks.start) as usize;
            self.recompute(part.start, &mut entries[at(part.start)..at(part.end)]).await?;
        }
        Ok(())
    }

    /// Recomputes the entries of the dirty parts. The other parts keep their checksums, so damage in them is
    /// still found.
    async fn recompute_parts(&self, index: u64, entries: &mut [Entry]) -> io::Result<()> {
        let first = self.blocks_of(index).start;
        let at = |block: u64| (block - first) as usize;
        for part in self.summary(index).dirty_parts().map(|part| self.blocks_of_part(index, part)) {
            self.recompute(part.start, &mut entries[at(part.start)..at(part.end)]).await?;
        }
        Ok(())
    }

    fn blocks_of_part(&self, region: u64, part: u8) -> Range<u64> {
        let blocks = self.blocks_of(region);
        let count = self.header().part_blocks();
        let start = blocks.start + u64::from(part) * count;
        start..(start + count).min(blocks.end)
    }

    /// Recomputes entries from their blocks' contents, after writes whose outcome is unknown. Unverified
    /// entries stay unverified.
    pub(super) async fn recompute(&self, first_block: u64, entries: &mut [Entry]) -> io::Result<()> {
        let stored = self.read_stored(self.position(first_block), entries.len() * BLOCK).await?;
        for (at, (entry, bytes)) in entries.iter_mut().zip(stored.buffer.as_chunks::<BLOCK>().0).enumerate() {
            let block = first_block + at as u64;
            let is_image = *entry == Entry::UNWRITTEN && self.is_in_image(block);
            if entry.is_damaged() || is_image {
                continue;
            }
            let computed =
                if stored.unreadable.contains(&at) { Entry::LOST } else { self.entry_of(block, bytes) };
            *entry = if entry.is_unverified() { computed.unverified() } else { computed };
        }

        Ok(())
    }

    /// Reads pages of the file, and lists those that the disk cannot read.
    pub(super) async fn read_stored(&self, offset: u64, bytes: usize) -> io::Result<Pages> {
        match read(&*self.disk, offset, bytes).await {
            Err(error) if is_unreadable(&error) => {}
            result => return result.map(|buffer| Pages { buffer, unreadable: Vec::new() }),
        }

        // Read the header as a test. If that fails too, the whole disk has failed, and no single block should
        // be marked as damaged.
        read(&*self.disk, 0, BLOCK).await?;

        let mut pages = Pages { buffer: crate::Buffer::zeroed(bytes), unreadable: Vec::new() };
        for at in 0..bytes / BLOCK {
            match read(&*self.disk, offset + (at * BLOCK) as u64, BLOCK).await {
                Ok(page) => pages.buffer[at * BLOCK..][..BLOCK].copy_from_slice(&page),
                Err(error) if is_unreadable(&error) => pages.unreadable.push(at),
                Err(error) => return Err(error),
            }
        }
        Ok(pages)
    }

    /// Returns a guard for changing the region's entries, but not its data.
    pub(super) async fn entry_writer<'a>(&'a self, region: &'a Region) -> io::Result<Writer<'a>> {
        self.mark(region, Summary::PARTLY_DIRTY).await
    }

    /// Returns a guard for changing these blocks of the region.
    pub(super) async fn writer<'a>(
        &'a self,
        region: &'a Region,
        blocks: &Range<u64>,
    ) -> io::Result<Writer<'a>> {
        self.mark(region, Summary::PARTLY_DIRTY.with_dirty(self.header().parts(blocks))).await
    }

    async fn mark<'a>(&'a self, region: &'a Region, needed: Summary) -> io::Result<Writer<'a>> {
        region.writers.set(region.writers.get() + 1);
        let writer = Writer { store: self, region };

        if !region.marked.get().covers(needed) {
            self.add_wanted(region.index, needed);
            let _metadata = self.metadata.lock().await;
            if !region.marked.get().covers(needed) {
                // Add the region to `wanted` again: while we waited for the lock, another writer's failed
                // `mark_wanted` may have removed it.
                self.add_wanted(region.index, needed);
                self.mark_wanted().await?;
            }
        }
        Ok(writer)
    }

    fn add_wanted(&self, region: u64, needed: Summary) {
        let mut wanted = self.wanted.borrow_mut();
        wanted.entry(region).and_modify(|parts| *parts = parts.union(needed)).or_insert(needed);
    }

    /// Marks the wanted parts dirty. One sync serves all waiting writers.
    async fn mark_wanted(&self) -> io::Result<()> {
        let mut dirty = self.idle_dirty_regions();
        if dirty.len() >= DIRTY_MAX {
            dirty.sort_by_key(|region| region.written_at.get());
            dirty.truncate(DIRTY_MAX / 16);
            self.clean_locked(dirty).await?;
        }

        let needed = self.wanted.take();
        let wanted: Vec<Rc<Region>> = needed.keys().filter_map(|index| self.cached(*index)).collect();
        // Repair damaged entries on disk first, because recovery trusts the stored entries of a dirty region.
        let broken: Vec<_> =
            wanted.iter().filter(|region| region.stored.get() != Stored::Intact).cloned().collect();
        if !broken.is_empty() {
            self.write_entries(&broken).await?;
        }

        let is_busy = self.markings.get() >= PART_MARKINGS_MAX;
        self.markings.set(self.markings.get().saturating_add(1));
        for region in &wanted {
            let before = self.summary(region.index);
            if !before.is_dirty() {
                region.dirty_since.set(self.ticks.get());
                region.verified.set(Summary::EMPTY);
            }
            let needed = if is_busy { Summary::DIRTY } else { needed[&region.index] };
            self.set_summary(region.index, before.union(needed));
        }

        self.write_table(wanted.iter().map(|region| table_page(region.index)).collect()).await?;
        self.sync().await?;
        wanted.iter().for_each(|region| region.marked.set(self.summary(region.index)));
        Ok(())
    }

    async fn write_entries(&self, regions: &[Rc<Region>]) -> io::Result<()> {
        let header = self.header();
        let writes = regions
            .iter()
            .map(|region| (header.entries_offset(region.index), Entry::encode(&region.entries.borrow())));
        self.write_all(writes.collect()).await?;
        self.sync().await?;

        for region in regions {
            region.stored.set(Stored::Intact);
            region.changed_pages.borrow_mut().fill(false);
        }

        Ok(())
    }

    fn idle_dirty_regions(&self) -> Vec<Rc<Region>> {
        let is_idle =
            |region: &&Rc<Region>| region.writers.get() == 0 && self.summary(region.index).is_dirty();
        self.regions.borrow().values().filter(is_idle).cloned().collect()
    }

    /// Cleans regions that have no writers. New writers wait for the lock on the metadata.
    async fn clean_locked(&self, regions: Vec<Rc<Region>>) -> io::Result<()> {
        if regions.is_empty() {
            return Ok(());
        }

        regions.iter().for_each(|region| region.marked.set(Summary::EMPTY));
        self.flush_locked().await?;
        self.write_entries(&regions).await?;
        for region in &regions {
            self.set_summary(region.index, Summary::of(&region.entries.borrow()));
        }
        self.write_table(regions.iter().map(|region| table_page(region.index)).collect()).await?;
        self.sync().await
    }

    /// Recovers one region, cleans those that are quiet or have long been dirty, frees memory, and verifies what is dirty. To be
    /// called about once a second.
    pub async fn tick(&self) -> io::Result<()> {
        let now = self.ticks.get() + 1;
        self.ticks.set(now);
        self.markings.set(0);
        self.recover(1).await?;

        let metadata = self.metadata.lock().await;
        let is_quiet = |region: &Rc<Region>| region.written_at.get() + QUIET_TICKS <= now;
        let (mut due, mut busy): (Vec<_>, Vec<_>) = self.idle_dirty_regions().into_iter().partition(is_quiet);
        busy.retain(|region| {
            let is_whole = self.summary(region.index) == Summary::DIRTY;
            let ticks_max = if is_whole { DIRTY_TICKS_MAX } else { QUIET_TICKS };
            region.dirty_since.get() + ticks_max <= now
        });

        busy.sort_by_key(|region| region.dirty_since.get());
        due.extend(busy.into_iter().take(RENEWED_MAX));
        self.clean_locked(due).await?;
        drop(metadata);
        self.evict(usize::MAX, |region| region.used_at.get() + QUIET_TICKS <= now);
        self.verify_dirty(now).await
    }

    /// Verifies newly dirty parts, and one region that stays wholly dirty. After a crash, damage there could
    /// not be distinguished from a write.
    async fn verify_dirty(&self, now: u64) -> io::Result<()> {
        let is_dirty = |region: &&Rc<Region>| self.summary(region.index).is_dirty();
        let dirty: Vec<Rc<Region>> = self.regions.borrow().values().filter(is_dirty).cloned().collect();
        let (mut whole, partly): (Vec<_>, Vec<_>) =
            dirty.into_iter().partition(|region| self.summary(region.index) == Summary::DIRTY);
        for region in partly {
            let summary = self.summary(region.index);
            let verified = region.verified.replace(summary);
            // The region may have been cleaned while an earlier one was verified.
            if !summary.is_dirty() {
                continue;
            }
            for part in summary.dirty_parts().filter(|part| !verified.is_dirty_at(*part)) {
                self.verify(&region, self.blocks_of_part(region.index, part)).await?;
            }
        }

        // Skip regions that sequential writes only passed through, because they are cleaned soon anyway.
        whole.retain(|region| region.dirty_since.get() + QUIET_TICKS < region.written_at.get());
        whole.retain(|region| region.verified_at.get().is_none_or(|at| at + VERIFY_TICKS <= now));

        let Some(region) = whole.into_iter().min_by_key(|region| region.verified_at.get()) else {
            return Ok(());
        };
        region.verified_at.set(Some(now));

        for blocks in split(self.blocks_of(region.index), SCAN_BLOCKS) {
            self.verify(&region, blocks).await?;
        }

        Ok(())
    }

    /// Recovers up to `regions_max` of the regions that were dirty when the file was opened. Returns how many
    /// are left.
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

    /// Like `clean`, but fails if a region is being written to. After a success, no earlier write is left
    /// unverified when the file is next opened.
    pub async fn clean_all(&self) -> io::Result<()> {
        let _metadata = self.metadata.lock().await;
        if self.regions.borrow().values().any(|region| region.writers.get() > 0) {
            return Err(io::Error::other("a region is being written to"));
        }
        self.clean_locked(self.idle_dirty_regions()).await
    }
}

pub(super) struct Pages {
    pub(super) buffer: crate::Buffer,
    /// Indexes of the unreadable pages in the buffer, which are zeroed.
    pub(super) unreadable: Vec<usize>,
}
