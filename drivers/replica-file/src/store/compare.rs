//! Describes the contents without reading them, so that a resync or a backup copies only what differs.

use std::{io, ops::Range};

use super::{Store, regions::Stored, split};
use crate::{
    CHUNK_BYTES, UNKNOWN_DIGEST, damage,
    layout::{BLOCK_BYTES, Entry, Summary},
};

/// The number of segments in a region. A segment is the unit in which backups read and store a volume.
pub const REGION_SEGMENTS: usize = 4;

/// Constant mixed into the digests of blocks that may be read from the base image. In a flattened replica,
/// which has no base image, an unwritten block reads as zeros instead, so its digest must differ.
const FROM_IMAGE: u64 = 0x9e37_79b9_7f4a_7c15;

/// Where the bytes of an extent come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// Zeros beyond the end of the base image.
    Hole,
    Image,
    /// Zeros that have overwritten data of the base image.
    Zeroed,
    Data,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Extent {
    pub bytes: u64,
    pub source: Source,
}

/// Computes a chunk's digest from its [`Store::entries`].
fn chunk_digest(numbers: &[u64]) -> u64 {
    let mut entries = [Entry::UNWRITTEN; (CHUNK_BYTES / BLOCK_BYTES) as usize];
    for (entry, found) in entries.iter_mut().zip(numbers.iter().copied().map(Entry)) {
        if found.is_lost() || found.is_unverified() {
            return UNKNOWN_DIGEST;
        }
        if found.is_data() {
            *entry = found;
        }
    }
    Entry::digest(&entries)
}

impl Store {
    /// Consecutive extents that cover the range.
    pub async fn extents(&self, bytes: Range<u64>) -> io::Result<Vec<Extent>> {
        let mut extents: Vec<Extent> = Vec::new();
        let mut push = |blocks: Range<u64>, source: Source| {
            let length =
                (blocks.end * BLOCK_BYTES).min(bytes.end) - (blocks.start * BLOCK_BYTES).max(bytes.start);
            match extents.last_mut().filter(|last| last.source == source) {
                Some(last) => last.bytes += length,
                None => extents.push(Extent { bytes: length, source }),
            }
        };

        for part in self.by_region(self.blocks(&bytes)?) {
            if self.is_hole_from(part.start) {
                push(part, Source::Hole);
                continue;
            }

            let index = part.start / self.header().region_blocks();
            for (block, entry) in part.clone().zip(self.region(index).await?.get(&part)) {
                let source = match entry.accepted() {
                    Entry::UNWRITTEN if self.is_in_image(block) => Source::Image,
                    Entry::UNWRITTEN => Source::Hole,
                    Entry::ZERO => Source::Zeroed,
                    _ => Source::Data,
                };
                push(block..block + 1, source);
            }
        }
        Ok(extents)
    }

    /// Returns a region's digest. Two replicas of a volume have equal digests only if they should have the
    /// same contents there; damage does not change the digest. It is 0 for a never-written region beyond the
    /// base image, and for a region beyond the volume's end.
    pub async fn region_digest(&self, index: u64) -> io::Result<u64> {
        Ok(self.digest_of_entries(index).await? ^ self.image_salt(index * self.header().region_blocks()))
    }

    /// Whether the block's region is empty, and has no image under it from this block on.
    fn is_hole_from(&self, block: u64) -> bool {
        self.summary(block / self.header().region_blocks()) == Summary::EMPTY && !self.is_in_image(block)
    }

    fn image_salt(&self, block: u64) -> u64 {
        if self.is_in_image(block) { FROM_IMAGE } else { 0 }
    }

    async fn digest_of_entries(&self, index: u64) -> io::Result<u64> {
        self.ensure_usable()?;
        if index >= self.header().regions() {
            return Ok(0);
        }

        let summary = self.summary(index);
        if !summary.is_dirty() && !summary.has_damage() {
            return Ok(summary.checksum());
        }

        let region = self.region(index).await?;
        if region.stored.get() == Stored::Lost {
            return Ok(self.summary(index).checksum());
        }
        let entries: Vec<Entry> = region.entries.borrow().iter().map(|entry| entry.intact()).collect();
        Ok(Summary::of(&entries).checksum())
    }

    /// Like `region_digest`, for each part of `part_bytes` of a region.
    pub async fn digests(&self, index: u64, part_bytes: u64) -> io::Result<Vec<u64>> {
        self.ensure_usable()?;
        let blocks = self.header().region_blocks();
        let part_blocks = part_bytes / BLOCK_BYTES;
        if index >= self.header().regions() {
            return Ok(split(0..blocks, part_blocks).map(|_| 0).collect());
        }

        let region = self.region(index).await?;
        let digest = |(part, entries): (u64, &[Entry])| {
            let first_block = index * blocks + part * part_blocks;
            let salt = if entries.contains(&Entry::UNWRITTEN) { self.image_salt(first_block) } else { 0 };
            Entry::digest(entries) ^ salt
        };
        Ok((0..).zip(region.entries.borrow().chunks(part_blocks as usize)).map(digest).collect())
    }

    /// Returns a digest for each chunk, or [`UNKNOWN_DIGEST`]. Equal digests on two replicas of a volume imply equal
    /// contents. The digest is 0 for a chunk that is known to be zero, or is beyond the volume's end.
    pub async fn chunk_digests(&self, chunks: Range<u64>) -> io::Result<Vec<u64>> {
        const BLOCKS: u64 = CHUNK_BYTES / BLOCK_BYTES;
        self.ensure_usable()?;

        let header = self.header();
        let mut digests = Vec::new();
        for first in chunks.map(|chunk| chunk.saturating_mul(BLOCKS)) {
            let blocks = first..first.saturating_add(BLOCKS).min(header.size_bytes / BLOCK_BYTES);
            if self.by_region(blocks.clone()).all(|part| self.is_hole_from(part.start)) {
                digests.push(0);
                continue;
            }

            let numbers = self.entries(first * BLOCK_BYTES, (blocks.end - first) as usize).await?;
            digests.push(chunk_digest(&numbers));
        }

        Ok(digests)
    }

    /// A digest for each segment of a region, or 0 if the segment is known to be zero. Checksums cover the ciphertext, so
    /// the digest of data depends on the key. It does not identify the image.
    pub(crate) async fn segment_digests(&self, index: u64) -> io::Result<[u64; REGION_SEGMENTS]> {
        self.ensure_usable()?;
        let header = self.header();
        let mut digests = [0; REGION_SEGMENTS];
        let first = index.saturating_mul(header.region_blocks());
        let count = header.region_blocks();

        if index >= header.regions() || self.is_hole_from(first) {
            return Ok(digests);
        }

        let region = self.region(index).await?;
        let segments = split(first..first + count, count.div_ceil(REGION_SEGMENTS as u64));
        for (digest, blocks) in digests.iter_mut().zip(segments) {
            *digest = self.segment_digest(&region.get(&blocks), blocks).await?;
        }

        Ok(digests)
    }

    async fn segment_digest(&self, entries: &[Entry], blocks: Range<u64>) -> io::Result<u64> {
        if entries.iter().any(|entry| entry.is_lost()) {
            return Err(damage("the checksum of a block is lost"));
        }

        let unwritten = entries.iter().position(|entry| entry.accepted() == Entry::UNWRITTEN);
        let salt = unwritten.map_or(0, |at| self.image_salt(blocks.start + at as u64));
        let is_zero = if entries.iter().any(|entry| entry.is_data()) {
            false
        } else if let Some(image) = &self.image
            && salt != 0
        {
            image.is_hole(blocks.start * BLOCK_BYTES..blocks.end * BLOCK_BYTES).await
        } else {
            true
        };
        Ok(if is_zero { 0 } else { (Entry::digest(entries) ^ salt).max(1) })
    }
}
