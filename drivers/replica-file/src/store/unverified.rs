//! Blocks that recovery found different from their stored checksum. Each was either written shortly before the crash, or is
//! damaged, and one replica cannot know which. It is *unverified* until it is overwritten, replaced with the block of a replica
//! that has verified it, or accepted. The store reads such a block like any other: see [`Store::has_unverified`].

use std::{io, ops::Range};

use super::Store;
use crate::{
    Buffer,
    layout::{BLOCK, BLOCK_BYTES, Entry},
    locks::Mode,
};

/// Returns the offsets of this replica's unverified blocks for which a witness (another replica) has
/// different, verified contents.
///
/// `own` and `witness` are the [`Store::entries`] from `offset` on. The witness must hold every flushed write
/// to these blocks. A block that it confirms counts as verified in `own` afterwards, so that a later witness
/// cannot contradict it.
pub fn contradicted(offset: u64, own: &mut [u64], witness: &[u64]) -> Vec<u64> {
    let mut offsets = Vec::new();
    for ((own, witness), offset) in own.iter_mut().zip(witness).zip((offset..).step_by(BLOCK)) {
        let entry = Entry(*own);
        let witness = Entry(*witness);
        if !entry.is_unverified() || witness.is_unverified() || witness.is_damaged() {
            continue;
        }
        if entry.accepted() == witness {
            *own = witness.0;
        } else {
            offsets.push(offset);
        }
    }
    offsets
}

/// Returns the offsets of the blocks that crash recovery found damaged and without a checksum. They may be
/// replaced with any readable version from a witness (a replica that has all flushed writes to them). `own`
/// are this replica's [`Store::entries`] from `offset` on.
pub fn lost_at_crash(offset: u64, own: &[u64]) -> Vec<u64> {
    let blocks = own.iter().zip((offset..).step_by(BLOCK));
    blocks.filter(|(entry, _)| Entry(**entry) == Entry::LOST_AT_CRASH).map(|(_, offset)| offset).collect()
}

impl Store {
    pub async fn has_unverified(&self, bytes: Range<u64>) -> io::Result<bool> {
        for part in self.by_region(self.blocks(&bytes)?) {
            if self.region_of(part.start).await?.has_unverified(&part) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The offsets of the first regions from `offset` on with unverified or [lost](lost_at_crash) blocks. This
    /// recovers dirty regions.
    pub async fn unverified_regions(&self, offset: u64, count_max: usize) -> io::Result<Vec<u64>> {
        self.ensure_usable()?;
        let header = self.header();
        let mut offsets = Vec::new();
        for index in offset.div_ceil(header.region_bytes)..header.regions() {
            if offsets.len() == count_max {
                break;
            }

            let summary = self.summary(index);
            if !summary.is_dirty() && !summary.has_damage() {
                continue;
            }

            let entries = self.region(index).await?.get(&self.blocks_of(index));
            if entries.into_iter().any(Entry::is_replaceable) {
                offsets.push(index * header.region_bytes);
            }
        }

        Ok(offsets)
    }

    /// Returns the raw checksum entries of `count` blocks from `offset` on, as input for [`contradicted`].
    /// Blocks beyond the volume's end count as damaged.
    pub async fn entries(&self, offset: u64, count: usize) -> io::Result<Vec<u64>> {
        self.ensure_usable()?;
        let first = offset / BLOCK_BYTES;
        let mut entries = Vec::new();
        let end = (first + count as u64).min(self.header().size_bytes / BLOCK_BYTES);
        for part in self.by_region(first..end) {
            for (block, entry) in part.clone().zip(self.region_of(part.start).await?.get(&part)) {
                let is_image = entry == Entry::UNWRITTEN && self.is_in_image(block);
                entries.push(if is_image { Entry::IMAGE.0 } else { entry.0 });
            }
        }

        entries.resize(count, Entry::LOST.0);
        Ok(entries)
    }

    /// Overwrites one block durably, but only if it is still unverified or [lost](lost_at_crash), so that it
    /// cannot undo a newer write.
    pub async fn replace(&self, offset: u64, data: Buffer) -> io::Result<()> {
        if data.len() != BLOCK || !offset.is_multiple_of(BLOCK_BYTES) {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "only a whole block can be replaced"));
        }

        let block = self.blocks(&(offset..offset.saturating_add(BLOCK_BYTES)))?;
        // Hold the lock through the flush, so that nothing reads a version that a power cut could undo.
        let _lock = self.block_locks.lock(block.clone(), Mode::Exclusive).await;
        if !self.region_of(block.start).await?.get(&block)[0].is_replaceable() {
            return Ok(());
        }

        self.write_blocks(block, data, &[]).await?;
        self.flush().await
    }

    /// Accepts the current contents of the range's unverified blocks as valid. A crash may make them
    /// unverified again, unless the header has a [witness record](Self::record_witnesses).
    pub async fn accept(&self, bytes: Range<u64>) -> io::Result<()> {
        let blocks = self.blocks(&(bytes.start..bytes.end.min(self.header().size_bytes)))?;
        for part in self.by_region(blocks) {
            let _lock = self.block_locks.lock(part.clone(), Mode::Exclusive).await;
            let region = self.region_of(part.start).await?;
            if region.has_unverified(&part) {
                let entries: Vec<Entry> = region.get(&part).into_iter().map(Entry::accepted).collect();
                self.entry_writer(&region).await?.set(part.start, &entries);
                if self.settles_durably.get() {
                    self.flush_settled().await?;
                }
            }
        }

        Ok(())
    }
}
