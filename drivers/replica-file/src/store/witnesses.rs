//! Retains unverified blocks, across restarts and crashes, while their witness (another replica) is unavailable.
//!
//! The witness lacks all later writes, so it may decide only about blocks that nobody has written or read since. While the header
//! has a [`WitnessRecord`], the set of unverified blocks therefore only shrinks:
//! - a write to such a block, and its acceptance, complete only when the new entry is durable;
//! - recovery adds no block to the set. A block that differs from its entry counts as written.

use std::io;

use super::Store;
use crate::layout::{Entry, Header, NO_WITNESSES, WitnessRecord};

impl Store {
    /// Records which replicas (witnesses) may decide about the currently unverified blocks, if there are any.
    /// This recovers all dirty regions. [`NO_WITNESSES`] removes the record.
    pub async fn record_witnesses(&self, witnesses: WitnessRecord) -> io::Result<()> {
        let _recording = self.recording.lock().await;
        if witnesses == self.header().witnesses {
            return self.ensure_usable();
        }

        let has_witnesses = witnesses != NO_WITNESSES;
        if has_witnesses {
            self.recover(usize::MAX).await?;
            if self.unverified_regions(0, 1).await?.is_empty() {
                return Ok(());
            }
        }

        let _metadata = self.metadata.lock().await;
        if has_witnesses {
            self.settles_durably.set(true);
            self.write_dirty_entries().await?;
        }

        self.write_header(Header { witnesses, ..self.header() }).await?;
        self.settles_durably.set(has_witnesses);
        Ok(())
    }

    /// Writes the entries of the dirty regions, which may have writers. The caller holds the lock on the
    /// metadata.
    async fn write_dirty_entries(&self) -> io::Result<()> {
        let header = self.header();
        // Copy the entries before the flush, because an entry must not become durable before its block.
        let writes: Vec<_> = self
            .regions
            .borrow()
            .values()
            .filter(|region| self.summary(region.index).is_dirty())
            .map(|region| (header.entries_offset(region.index), Entry::encode(&region.entries.borrow())))
            .collect();

        self.flush_locked().await?;
        self.write_all(writes).await?;
        self.sync().await
    }

    /// Flushes after unverified blocks have been overwritten or accepted. The caller still holds the lock on these blocks.
    pub(super) async fn flush_settled(&self) -> io::Result<()> {
        let flushed = self.flush().await;
        // Stop the store on failure. Otherwise a read could return a block that, after a crash, is unverified
        // again and gets replaced with another replica's version.
        flushed.map_err(|error| self.fail(format!("checksums cannot be stored: {error}")))
    }

    /// Handles the blocks whose recomputed checksums differ from the stored ones during crash recovery. They
    /// become unverified, or are accepted as written if the file has a witness record from an earlier crash.
    pub(super) async fn resolve_differences(
        &self,
        region: u64,
        entries: &mut [Entry],
        stored: &[Entry],
    ) -> io::Result<()> {
        let mut has_settled = false;
        for (entry, stored) in entries.iter_mut().zip(stored).filter(|(entry, stored)| **entry != **stored) {
            *entry = if self.had_witnesses { entry.accepted() } else { entry.unverified() };
            has_settled |= self.had_witnesses && stored.is_unverified();
        }

        if !self.had_witnesses {
            entries
                .iter_mut()
                .filter(|entry| entry.is_lost())
                .for_each(|entry| *entry = Entry::LOST_AT_CRASH);
        }

        if !has_settled {
            return Ok(());
        }

        // Store the new entries now, or a later write of the old contents would match the stored entry again.
        // The blocks were synced when the file was opened.
        self.write_at(self.header().entries_offset(region), Entry::encode(entries)).await?;
        self.sync().await
    }
}
