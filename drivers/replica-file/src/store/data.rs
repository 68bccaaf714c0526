//! Reads, writes and trims.

use std::{io, ops::Range};

use super::{
    Store, bytes_of, read,
    regions::{Region, SCAN_BLOCKS, Writer},
    split,
};
use crate::{
    Buffer, damage,
    disk::Operation,
    image::is_image_damage,
    is_damage, is_zero,
    layout::{BLOCK, BLOCK_BYTES, Entry},
    locks::Mode,
};

impl Store {
    pub async fn read(&self, offset: u64, bytes: usize) -> io::Result<Buffer> {
        let blocks = self.blocks(&(offset..offset.saturating_add(bytes as u64)))?;
        let _lock = self.block_locks.lock(blocks.clone(), Mode::Shared).await;

        // Check only after locking, because the lock's previous holder may have stopped the store. It does so
        // if it accepts a block left in doubt by a crash but cannot persist that. Such a block must not be
        // read, since another replica's version could still replace it.
        self.ensure_usable()?;
        let mut parts = Vec::new();
        for part in self.by_region(blocks) {
            parts.push(self.read_blocks(part).await?);
        }

        // An aligned read within one region needs no copy.
        if let [only] = &mut parts[..]
            && only.len() == bytes
        {
            return Ok(std::mem::take(only));
        }

        let joined = parts.iter().map(|part| &part[..]).collect::<Vec<_>>().concat();
        let skipped = offset as usize % BLOCK;
        Ok(Buffer::from(&joined[skipped..][..bytes]))
    }

    /// Reads blocks within one region. The caller holds their locks.
    async fn read_blocks(&self, blocks: Range<u64>) -> io::Result<Buffer> {
        let region = self.region_of(blocks.start).await?;
        let (mut buffer, bad) = self.read_verified(&region, &blocks).await?;
        if let Some(block) = bad.first() {
            return Err(damage(format!("the block at offset {} is damaged", block * BLOCK_BYTES)));
        }

        let entries = region.get(&blocks);
        let mut first = blocks.start;
        // A run is one block of data, or consecutive blocks without data that have the same entry.
        for run in entries.chunk_by(|one, other| one == other && !one.is_data()) {
            let bytes = &mut buffer[(first - blocks.start) as usize * BLOCK..][..run.len() * BLOCK];
            if run[0].is_data() {
                if let Some(cipher) = &self.cipher {
                    cipher.decrypt(first, bytes);
                }
            } else if let Some(image) = &self.image
                && run[0] == Entry::UNWRITTEN
                && self.is_in_image(first)
            {
                bytes.copy_from_slice(&read(&**image, first * BLOCK_BYTES, bytes.len()).await?);
            } else {
                bytes.fill(0);
            }

            first += run.len() as u64;
        }

        Ok(buffer)
    }

    /// Reads blocks within one region without decrypting them; the caller holds their locks. Also returns
    /// which blocks are damaged, and records that durably.
    pub(super) async fn read_verified(
        &self,
        region: &Region,
        blocks: &Range<u64>,
    ) -> io::Result<(Buffer, Vec<u64>)> {
        let entries = region.get(blocks);
        let mut buffer = if entries.iter().any(|entry| entry.is_data()) {
            self.read_stored(self.position(blocks.start), bytes_of(blocks)).await?.buffer
        } else {
            Buffer::zeroed(bytes_of(blocks))
        };

        let mut bad = Vec::new();
        let mut findings = Vec::new();
        for ((block, entry), bytes) in blocks.clone().zip(entries).zip(buffer.as_chunks_mut::<BLOCK>().0) {
            let mut is_intact =
                if entry.is_data() { Entry::of(bytes) == entry.intact() } else { !entry.is_damaged() };
            if !is_intact && !entry.is_damaged() {
                // Read again, because the fault may have occurred in transit from the disk.
                bytes.copy_from_slice(&self.read_stored(self.position(block), BLOCK).await?.buffer);
                is_intact = Entry::of(bytes) == entry.intact();
            }

            if !is_intact {
                bad.push(block);
            }
            if is_intact && entry.is_damaged() {
                findings.push((block, entry.intact()));
            } else if !is_intact && !entry.is_damaged() {
                findings.push((block, entry.damaged()));
            }
        }

        if !findings.is_empty() {
            let writer = self.entry_writer(region).await?;
            for (block, entry) in findings {
                writer.set(block, &[entry]);
            }
            self.flush().await?;
        }

        Ok((buffer, bad))
    }

    /// Writes data. A damaged block that is written only in part stays damaged. After a failure, the range
    /// has old or new contents.
    pub async fn write(&self, offset: u64, data: Buffer) -> io::Result<()> {
        let bytes = offset..offset.saturating_add(data.len() as u64);
        let blocks = self.blocks(&bytes)?;
        let _lock = self.block_locks.lock(blocks.clone(), Mode::Exclusive).await;

        let (data, lost) = if data.len() == bytes_of(&blocks) {
            (data, Vec::new())
        } else {
            self.pad(&bytes, &data).await?
        };
        if self.by_region(blocks.clone()).count() == 1 {
            return self.write_blocks(blocks, data, &lost).await;
        }

        for part in self.by_region(blocks.clone()) {
            let data = Buffer::from(&data[bytes_of(&(blocks.start..part.start))..][..bytes_of(&part)]);
            self.write_blocks(part, data, &lost).await?;
        }

        Ok(())
    }

    /// Pads the first and last block of a write with their current contents. Also returns which of those
    /// blocks are damaged.
    async fn pad(&self, bytes: &Range<u64>, data: &[u8]) -> io::Result<(Buffer, Vec<u64>)> {
        let blocks = self.blocks(bytes)?;
        let mut padded = Buffer::zeroed(bytes_of(&blocks));
        let mut lost = Vec::new();
        let edges = [bytes.start, bytes.end].into_iter().filter(|edge| !edge.is_multiple_of(BLOCK_BYTES));
        let mut edges: Vec<u64> = edges.map(|edge| edge / BLOCK_BYTES).collect();
        edges.dedup();

        for block in edges {
            match self.read_blocks(block..block + 1).await {
                Ok(present) => padded[bytes_of(&(blocks.start..block))..][..BLOCK].copy_from_slice(&present),
                // Give up a damaged block of the replica as lost. Damage in the base image fails the write
                // instead, because the image can be repaired.
                Err(error) if is_damage(&error) && !is_image_damage(&error) => lost.push(block),
                Err(error) => return Err(error),
            }
        }

        padded[bytes.start as usize % BLOCK..][..data.len()].copy_from_slice(data);
        Ok((padded, lost))
    }

    pub(super) async fn write_blocks(
        &self,
        blocks: Range<u64>,
        mut data: Buffer,
        lost: &[u64],
    ) -> io::Result<()> {
        let mut entries = Vec::with_capacity(data.len() / BLOCK);
        for (block, bytes) in blocks.clone().zip(data.as_chunks_mut::<BLOCK>().0) {
            if let Some(cipher) = self.cipher.as_ref()
                && !is_zero(bytes)
            {
                cipher.encrypt(block, bytes);
            }
            entries.push(if lost.contains(&block) { Entry::LOST } else { self.entry_of(block, bytes) });
        }

        let region = self.region_of(blocks.start).await?;
        let writer = self.writer(&region, &blocks).await?;
        let written = self.write_at(self.position(blocks.start), data).await;
        match written {
            Ok(()) => self.commit(&writer, &region, &blocks, &entries).await?,
            Err(_) => self.after_failed_write(&writer, &region, blocks).await,
        }

        written
    }

    /// Updates the checksum entries of blocks that were just written. Flushes or journals them where needed
    /// for the write to survive a crash of the process.
    async fn commit(
        &self,
        writer: &Writer<'_>,
        region: &Region,
        blocks: &Range<u64>,
        entries: &[Entry],
    ) -> io::Result<()> {
        let before = region.get(blocks);
        let covers_image = self.is_in_image(blocks.start) && before.contains(&Entry::UNWRITTEN);
        writer.set(blocks.start, entries);
        if self.settles_durably.get() && before.iter().any(|entry| entry.is_unverified()) {
            return self.flush_settled().await;
        }

        // If the write replaced a damaged block, flush immediately. Otherwise crash recovery would keep the
        // old entry, which says that the block is damaged.
        if before.into_iter().any(Entry::is_damaged) {
            return self.flush().await;
        }

        if covers_image
            && let Some(journal) = &self.journal
            && journal.record(blocks).is_err()
        {
            return self.flush().await;
        }
        Ok(())
    }

    /// Computes a block's checksum entry from its bytes on disk.
    pub(super) fn entry_of(&self, block: u64, stored: &[u8]) -> Entry {
        if is_zero(stored) { self.zero_entry(block) } else { Entry::of(stored) }
    }

    fn zero_entry(&self, block: u64) -> Entry {
        if self.is_in_image(block) { Entry::ZERO } else { Entry::UNWRITTEN }
    }

    /// Repairs the entries after a failed write, part of which a full disk may have accepted.
    async fn after_failed_write(&self, writer: &Writer<'_>, region: &Region, blocks: Range<u64>) {
        for part in split(blocks, SCAN_BLOCKS) {
            let mut entries = region.get(&part);
            match self.recompute(part.start, &mut entries).await {
                Ok(()) => writer.set(part.start, &entries),
                // The region stays dirty, and is recovered at the next start.
                Err(error) => {
                    self.fail(format!("the file cannot be read: {error}"));
                    return;
                }
            }
        }
    }

    /// Zeroes a range, and frees the space of its whole blocks.
    pub async fn zero(&self, bytes: Range<u64>) -> io::Result<()> {
        self.blocks(&bytes)?;
        let start = bytes.start.next_multiple_of(BLOCK_BYTES).min(bytes.end);
        let end = (bytes.end - bytes.end % BLOCK_BYTES).max(start);
        for edge in [bytes.start..start, end..bytes.end].into_iter().filter(|edge| !edge.is_empty()) {
            self.write(edge.start, Buffer::zeroed((edge.end - edge.start) as usize)).await?;
        }

        for part in self.by_region(start / BLOCK_BYTES..end / BLOCK_BYTES) {
            self.zero_blocks(part).await?;
        }

        Ok(())
    }

    async fn zero_blocks(&self, blocks: Range<u64>) -> io::Result<()> {
        let _lock = self.block_locks.lock(blocks.clone(), Mode::Exclusive).await;
        let region = self.region_of(blocks.start).await?;
        let entries: Vec<Entry> = blocks.clone().map(|block| self.zero_entry(block)).collect();
        if region.get(&blocks) == entries {
            return Ok(());
        }

        let writer = self.writer(&region, &blocks).await?;
        let offset = self.position(blocks.start);
        let bytes = bytes_of(&blocks);
        let punched = match self.disk.run(Operation::Punch { offset, bytes: bytes as u64 }).await {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => {
                self.write_at(offset, Buffer::zeroed(bytes)).await
            }
            punched => punched.map(drop),
        };

        match punched {
            Ok(()) => self.commit(&writer, &region, &blocks, &entries).await?,
            Err(_) => self.after_failed_write(&writer, &region, blocks).await,
        }

        punched
    }
}
