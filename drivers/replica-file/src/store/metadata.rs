//! Verifies and repairs the header, the region table and the entries. Each repaired page counts as a repaired block.

use std::{collections::BTreeSet, io};

use super::{
    Store, read,
    regions::{Region, Stored},
};
use crate::{
    is_damage, is_unreadable,
    layout::{BLOCK, Entry, Header, Summary, table_offset},
};

impl Store {
    fn count_repairs(&self, pages: usize) {
        self.repaired_blocks.set(self.repaired_blocks.get() + pages as u64);
    }

    /// Loads the region table. The regions of a bad sector are marked dirty, so recovery compares their
    /// entries with their data, as after a crash.
    pub(super) async fn load_table(&self) -> io::Result<()> {
        let header = self.header();
        let mut table = Vec::new();
        let mut bad = BTreeSet::new();
        let stored = self.read_stored(table_offset(0), header.table_pages() * BLOCK).await?;
        for (page, bytes) in stored.buffer.as_chunks::<BLOCK>().0.iter().enumerate() {
            for summary in Summary::decode_page(bytes, page) {
                if summary.is_none() {
                    bad.insert(page);
                }
                let is_used = (table.len() as u64) < header.regions();
                let fallback = if is_used { Summary::DIRTY } else { Summary::EMPTY };
                table.push(summary.unwrap_or(fallback));
            }
        }

        self.table.replace(table);
        self.repair_table(bad).await
    }

    async fn repair_table(&self, pages: BTreeSet<usize>) -> io::Result<()> {
        if pages.is_empty() {
            return Ok(());
        }
        self.count_repairs(pages.len());
        self.write_table(pages).await?;
        self.sync().await
    }

    /// Rewrites a damaged header. Fails permanently if another program has replaced the file's contents, for
    /// example with an earlier copy.
    pub async fn verify_header(&self) -> io::Result<()> {
        let _metadata = self.metadata.lock().await;
        self.verify_header_locked().await
    }

    pub(super) async fn verify_header_locked(&self) -> io::Result<()> {
        let error = match read(&*self.disk, 0, BLOCK).await.and_then(|page| Header::decode(&page)) {
            Ok(found) if found == self.header() => return self.ensure_usable(),
            Ok(_) => return Err(self.fail("another program has changed the file".into())),
            Err(error) => error,
        };

        // Repair the header only if the region table is still readable. Otherwise the failure is larger than one bad sector.
        let table = read(&*self.disk, table_offset(0), BLOCK).await;
        let has_table = table.is_ok_and(|page| Summary::decode_page(&page, 0).iter().any(Option::is_some));
        let is_bad_sector = has_table && (is_damage(&error) || is_unreadable(&error));
        if !is_bad_sector || self.write_at(0, self.header().encode()).await.is_err() {
            return Err(self.fail(format!("the header cannot be read: {error}")));
        }

        self.count_repairs(1);
        self.sync().await
    }

    pub(super) async fn scrub_header_and_table(&self) -> io::Result<()> {
        self.verify_header().await?;
        for page in 0..self.header().table_pages() {
            let _metadata = self.metadata.lock().await;
            let stored = self.read_stored(table_offset(page), BLOCK).await?;
            if stored.buffer[..] != Summary::encode_page(&self.table.borrow(), page)[..] {
                self.repair_table([page].into()).await?;
            }
        }

        Ok(())
    }

    /// Verifies and repairs a clean region's stored entries. A dirty region is skipped, because its entries
    /// are rewritten when it is cleaned.
    pub(super) async fn scrub_entries(&self, region: &Region) -> io::Result<()> {
        let _metadata = self.metadata.lock().await;
        if self.summary(region.index).is_dirty() || region.stored.get() == Stored::Lost {
            return Ok(());
        }

        let offset = self.header().entries_offset(region.index);
        let entries = Entry::encode(&region.entries.borrow());
        let stored = self.read_stored(offset, entries.len()).await?;
        if stored.buffer[..] != entries[..] || !stored.unreadable.is_empty() {
            self.write_at(offset, entries).await?;
            self.sync().await?;
            self.count_repairs(1);
        }

        region.stored.set(Stored::Intact);
        Ok(())
    }

    /// The entries of a clean region, computed from its data. `None` if no attempt matches the checksum in
    /// the table.
    ///
    /// Where a clone's file has zeros, only the damaged entries say whether a block is zero or the image's.
    pub(super) async fn rebuild_entries(
        &self,
        index: u64,
        stored: &[Entry],
    ) -> io::Result<Option<Vec<Entry>>> {
        let blocks = self.blocks_of(index);
        let mut computed = vec![Entry::ZERO; (blocks.end - blocks.start) as usize];
        self.recompute_region(index, &mut computed).await?;
        computed.resize(stored.len(), Entry::UNWRITTEN);

        // Each guess says, from a block's stored and computed entries, whether it was never written.
        let guesses: [fn(Entry, Entry) -> bool; 4] = [
            |stored, _| stored == Entry::UNWRITTEN,
            |stored, computed| computed == Entry::ZERO && stored != Entry::ZERO,
            |stored, computed| computed == Entry::ZERO && stored == Entry::UNWRITTEN,
            |_, _| false,
        ];

        for is_unwritten in guesses {
            let mut entries = computed.clone();
            for (entry, stored) in entries.iter_mut().zip(stored) {
                if is_unwritten(*stored, *entry) {
                    *entry = Entry::UNWRITTEN;
                }
            }

            if Summary::of(&entries).checksum() == self.summary(index).checksum() {
                return Ok(Some(entries));
            }
        }
        Ok(None)
    }
}
