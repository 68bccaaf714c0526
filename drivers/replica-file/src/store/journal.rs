//! Lets completed writes survive the process without a flush.
//!
//! A write to a block of the image changes its entry in memory only, until the next flush. A head resends such writes to a replica
//! whose process has crashed, but not if the head was in that process. The journal therefore lists these blocks in a file that
//! survives the process and not the machine: the store's generation, and then one byte for each block.

use std::{cell::Cell, fs::File, io, ops::Range, os::unix::fs::FileExt};

use super::Store;
use crate::layout::Entry;

const HEADER_BYTES: u64 = 8;
/// Maximum number of generations by which a journal may lag its file. Each file starts at a random
/// generation, so a journal that is further behind belongs to another file.
const GENERATION_LAG_MAX: u64 = 1 << 32;

pub(super) struct Journal {
    file: File,
    is_empty: Cell<bool>,
}

impl Journal {
    pub(super) fn record(&self, blocks: &Range<u64>) -> io::Result<()> {
        self.is_empty.set(false);
        self.file.write_all_at(&vec![1; (blocks.end - blocks.start) as usize], HEADER_BYTES + blocks.start)
    }

    /// Clears the journal once all block entries are durable. A leftover record is harmless: it only says
    /// that a block of the base image was overwritten, which stays true.
    pub(super) fn clear(&self) {
        if !self.is_empty.get() {
            self.is_empty.set(self.file.set_len(HEADER_BYTES).is_ok());
        }
    }

    /// Discards the journal after a failed sync, because the blocks that it lists may never have reached the replica's file.
    pub(super) fn discard(&self) {
        // Nothing else can be done about a failure, and the head resends these writes.
        let _ = self.file.set_len(0);
    }
}

impl Store {
    /// Applies the journal of the previous process, and keeps one from now on. To be called directly after [`Self::open`]. The
    /// file must be deleted when the machine restarts, as in `/run`.
    pub async fn use_journal(&mut self, file: File) -> io::Result<()> {
        let header = self.header();
        let length = file.metadata()?.len();
        let mut generation = [0; 8];
        if length > HEADER_BYTES {
            file.read_exact_at(&mut generation, 0)?;
            if header.generation.wrapping_sub(u64::from_le_bytes(generation)) < GENERATION_LAG_MAX {
                self.apply_journal(&file, length - HEADER_BYTES).await?;
            }
        }

        file.set_len(0)?;
        file.write_all_at(&header.generation.to_le_bytes(), 0)?;
        self.journal = Some(Journal { file, is_empty: Cell::new(true) });
        Ok(())
    }

    /// Replays the journal, which lists the overwritten blocks of the base image. [`Self::open`] has already synced their data.
    /// Their checksums are computed when their region is recovered, as for every block that is not read from the image.
    async fn apply_journal(&self, file: &File, journal_blocks: u64) -> io::Result<()> {
        let header = self.header();
        let dirty = self.unrecovered.borrow().clone();
        for region in dirty {
            let blocks = self.blocks_of(region);
            let mut listed = vec![0; blocks.end.min(journal_blocks).saturating_sub(blocks.start) as usize];
            file.read_exact_at(&mut listed, HEADER_BYTES + blocks.start)?;
            if !listed.contains(&1) {
                continue;
            }

            let offset = header.entries_offset(region);
            let mut entries = self.read_entries(region).await?;
            for (entry, is_listed) in entries.iter_mut().zip(listed) {
                if is_listed == 1 && *entry == Entry::UNWRITTEN {
                    *entry = Entry::ZERO;
                }
            }
            self.write_at(offset, Entry::encode(&entries)).await?;
        }

        self.sync().await
    }
}
