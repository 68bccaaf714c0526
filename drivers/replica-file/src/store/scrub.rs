//! Finds and lists damaged blocks. Checksums cover the ciphertext, so nothing is decrypted.

use std::{io, ops::Range};

use super::{
    Store, bytes_of,
    regions::{Region, SCAN_BLOCKS},
    split,
};
use crate::{
    damage,
    layout::{BLOCK, BLOCK_BYTES, Entry, Summary},
    locks::Mode,
};

impl Store {
    /// Flag to add to the offset passed to [`Self::checksum`], once the caller has tried to recover the block
    /// from other replicas. A lost checksum is then returned as a value that no block matches, instead of an
    /// error. Release 0.3 neither sets nor reads this flag.
    pub const OR_LOST: u64 = 1;

    /// Verifies the next written blocks from `offset` on, at most 1 MiB. Returns the offset at which to continue, and how many
    /// bytes were read. A pass from offset 0 also verifies and repairs all metadata.
    pub async fn scrub(&self, offset: u64) -> io::Result<(u64, u64)> {
        self.ensure_usable()?;
        if offset == 0 {
            self.scrub_header_and_table().await?;
        }

        let header = self.header();
        let mut regions = offset / header.region_bytes..header.regions();
        let Some(index) = regions.find(|region| self.summary(*region) != Summary::EMPTY) else {
            return Ok((header.size_bytes, 0));
        };

        let region = self.region(index).await?;
        let blocks = self.blocks_of(index);
        if offset <= blocks.start * BLOCK_BYTES {
            self.scrub_entries(&region).await?;
        }

        let mut parts = split(blocks.start.max(offset / BLOCK_BYTES)..blocks.end, SCAN_BLOCKS);
        let Some(part) = parts.find(|part| region.get(part).into_iter().any(Entry::is_data)) else {
            return Ok((blocks.end * BLOCK_BYTES, 0));
        };

        self.verify(&region, part.clone()).await?;
        Ok((part.end * BLOCK_BYTES, bytes_of(&part) as u64))
    }

    /// Records which of these blocks of the region are damaged.
    pub(super) async fn verify(&self, region: &Region, blocks: Range<u64>) -> io::Result<()> {
        let _lock = self.block_locks.lock(blocks.clone(), Mode::Shared).await;
        self.read_verified(region, &blocks).await.map(drop)
    }

    /// The offsets of the first blocks from `offset` on that are known to be damaged.
    pub async fn damage(&self, offset: u64, count_max: usize) -> io::Result<Vec<u64>> {
        let first = offset / self.header().region_bytes;
        let regions: Vec<u64> = self.damaged.borrow().range(first..).map(|(region, _)| *region).collect();
        let mut offsets = Vec::new();
        for index in regions {
            let blocks = self.blocks_of(index);
            let entries = self.region(index).await?.get(&blocks);
            let damaged = blocks.zip(entries).filter(|(_, entry)| entry.is_damaged());
            offsets.extend(damaged.map(|(block, _)| block * BLOCK_BYTES).filter(|at| *at >= offset));
            if offsets.len() >= count_max {
                break;
            }
        }

        offsets.truncate(count_max);
        Ok(offsets)
    }

    fn block_at(&self, offset: u64) -> io::Result<Range<u64>> {
        self.blocks(&(offset..offset.saturating_add(1)))
    }

    /// The checksum that a block should have, for [`Self::expect`] on another replica. Fails if that is not known,
    /// except with [`Self::OR_LOST`].
    pub async fn checksum(&self, offset: u64) -> io::Result<u64> {
        let block = self.block_at(offset)?;
        let entry = self.region_of(block.start).await?.get(&block)[0];
        let accepts_lost = offset % BLOCK_BYTES == Self::OR_LOST;
        if entry.is_data() || (entry.is_lost() && accepts_lost) {
            Ok(entry.intact().0)
        } else {
            Err(damage("the block has no checksum"))
        }
    }

    /// Whether this write gives a damaged block the contents that it should have.
    pub(crate) async fn is_repair(&self, offset: u64, data: &[u8]) -> bool {
        if self.damaged.borrow().is_empty() || data.len() != BLOCK || !offset.is_multiple_of(BLOCK_BYTES) {
            return false;
        }
        let mut stored = data.to_vec();
        if let Some(cipher) = &self.cipher {
            cipher.encrypt(offset / BLOCK_BYTES, &mut stored);
        }
        self.checksum(offset).await.is_ok_and(|checksum| checksum == Entry::of(&stored).0)
    }

    /// Handles a block that a resync cannot copy because it is damaged at the source. If this replica has the
    /// block with that checksum, it keeps it. Otherwise its block is outdated and counts as damaged, so it is
    /// never read.
    pub async fn expect(&self, offset: u64, checksum: u64) -> io::Result<()> {
        let block = self.block_at(offset)?;
        let expected = Entry(checksum);
        let _lock = self.block_locks.lock(block.clone(), Mode::Exclusive).await;
        let region = self.region_of(block.start).await?;
        if region.get(&block)[0].intact() != expected {
            self.entry_writer(&region).await?.set(block.start, &[expected.damaged()]);
        }

        Ok(())
    }
}
