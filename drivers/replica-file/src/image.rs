//! The read-only image under a clone, verified against a separate file of checksums.
//!
//! That file has eight bytes for each block, and 0 for a block of zeros. It needs no protection of its own: a damaged
//! checksum makes its block count as damaged, and the caller's repair replaces the file.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io,
    ops::Range,
    os::unix::fs::FileExt,
    rc::Rc,
};

use futures::future::LocalBoxFuture;

use crate::{
    Buffer,
    disk::{Disk, Operation},
    is_unreadable, is_zero,
    layout::{BLOCK, BLOCK_BYTES, Entry, PAGE_ENTRIES},
    store::{read, split},
};

const PAGE_BLOCKS: u64 = PAGE_ENTRIES as u64;
/// Maximum number of pages of checksums in memory: 4 MiB for 2 GiB of the image.
const CACHED_MAX: usize = 1024;
/// Maximum number of damaged blocks that are recorded. The list need not be complete, because a repair covers the whole image.
const LISTED_MAX: usize = 1024;

#[derive(Debug)]
struct ImageDamage;

impl std::fmt::Display for ImageDamage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a block of the image is damaged")
    }
}

impl std::error::Error for ImageDamage {}

pub(crate) fn is_image_damage(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|cause| cause.is::<ImageDamage>())
}

fn checksum(block: &[u8]) -> Entry {
    if is_zero(block) { Entry::UNWRITTEN } else { Entry::of(block) }
}

/// An image whose reads are verified against checksums, once it has them, so that no damaged block is returned.
pub struct VerifiedImage {
    data: Box<dyn Disk>,
    checksums: RefCell<Option<Rc<dyn Disk>>>,
    pages: RefCell<BTreeMap<u64, Rc<[Entry]>>>,
    damaged: RefCell<BTreeSet<u64>>,
}

impl VerifiedImage {
    pub fn new(data: Box<dyn Disk>) -> Self {
        Self { data, checksums: RefCell::default(), pages: RefCell::default(), damaged: RefCell::default() }
    }

    /// Writes an image's checksums to an empty file. This blocks. `pace` is called with the length of each
    /// piece of data, so that the caller can limit the rate.
    pub fn write_checksums(image: &File, checksums: &File, pace: fn(u64)) -> io::Result<()> {
        let mut piece = vec![0; PAGE_ENTRIES * BLOCK];
        let mut position = 0;
        for part in split(0..image.metadata()?.len(), PAGE_BLOCKS * BLOCK_BYTES) {
            let (data, padding) = piece.split_at_mut((part.end - part.start) as usize);
            image.read_exact_at(data, part.start)?;
            padding.fill(0);
            if !is_zero(&piece) {
                let entries: Vec<Entry> = piece.chunks(BLOCK).map(checksum).collect();
                checksums.write_all_at(&Entry::encode(&entries), position)?;
                pace(part.end - part.start);
            }
            position += BLOCK_BYTES;
        }

        checksums.set_len(position)
    }

    pub fn use_checksums(&self, checksums: Rc<dyn Disk>) {
        self.checksums.replace(Some(checksums));
        self.pages.borrow_mut().clear();
    }

    pub fn has_checksums(&self) -> bool {
        self.checksums.borrow().is_some()
    }

    /// The offsets of the blocks that reads have found damaged.
    pub fn damage(&self) -> Vec<u64> {
        self.damaged.borrow().iter().map(|block| block * BLOCK_BYTES).collect()
    }

    pub fn forget_damage(&self, offset: u64) {
        self.damaged.borrow_mut().remove(&(offset / BLOCK_BYTES));
    }

    async fn page(&self, index: u64) -> io::Result<Rc<[Entry]>> {
        let cached = self.pages.borrow().get(&index).cloned();
        if let Some(page) = cached {
            return Ok(page);
        }

        let file = self.checksums.borrow().clone().ok_or(io::ErrorKind::NotFound)?;
        let bytes = read(&*file, index * BLOCK_BYTES, BLOCK).await?;
        let page: Rc<[Entry]> = Entry::decode(&bytes, PAGE_ENTRIES).into();

        let mut pages = self.pages.borrow_mut();
        if pages.len() >= CACHED_MAX {
            pages.clear();
        }
        pages.insert(index, page.clone());
        Ok(page)
    }

    /// The checksums of these blocks. An unreadable checksum is [`Entry::LOST`], which matches no block.
    async fn expected(&self, blocks: Range<u64>) -> Vec<Entry> {
        let mut entries = Vec::new();
        for part in split(blocks, PAGE_BLOCKS) {
            let page = self.page(part.start / PAGE_BLOCKS).await.ok();
            let entry =
                |block: u64| page.as_ref().map_or(Entry::LOST, |page| page[(block % PAGE_BLOCKS) as usize]);
            entries.extend(part.map(entry));
        }
        entries
    }

    async fn read_verified(&self, offset: u64, buffer: Buffer) -> io::Result<Buffer> {
        let blocks = offset / BLOCK_BYTES..(offset + buffer.len() as u64) / BLOCK_BYTES;
        let data = self.data.run(Operation::Read { offset, buffer });
        let (mut data, expected) = futures::future::join(data, self.expected(blocks.clone())).await;
        let bad: Vec<u64> = match &mut data {
            Ok(data) => {
                // Zero the buffer beyond the end of the file, where direct I/O can return arbitrary bytes.
                let end = self.length().saturating_sub(offset).min(data.len() as u64) as usize;
                data[end..].fill(0);
                let matches = data.chunks(BLOCK).zip(expected).map(|(bytes, entry)| checksum(bytes) == entry);
                blocks.zip(matches).filter(|(_, is_intact)| !is_intact).map(|(block, _)| block).collect()
            }
            Err(error) if is_unreadable(error) => blocks.collect(),
            Err(_) => Vec::new(),
        };

        if bad.is_empty() {
            return data;
        }

        // Drop the cached checksums, because the mismatch may be caused by one of them and not by the data.
        self.pages.borrow_mut().clear();

        let free_slots = LISTED_MAX - self.damaged.borrow().len();
        self.damaged.borrow_mut().extend(bad.into_iter().take(free_slots));
        Err(io::Error::new(io::ErrorKind::InvalidData, ImageDamage))
    }
}

impl Disk for VerifiedImage {
    fn run(&self, operation: Operation) -> LocalBoxFuture<'_, io::Result<Buffer>> {
        match operation {
            Operation::Read { offset, buffer } if self.has_checksums() => {
                Box::pin(self.read_verified(offset, buffer))
            }
            operation => self.data.run(operation),
        }
    }

    fn length(&self) -> u64 {
        self.data.length()
    }

    fn is_hole(&self, bytes: Range<u64>) -> LocalBoxFuture<'_, bool> {
        let blocks = bytes.start / BLOCK_BYTES..bytes.end.div_ceil(BLOCK_BYTES);
        Box::pin(async move {
            // Report a hole only if the checksums also expect zeros. A hole in place of data is damage, which a read must find.
            self.data.is_hole(bytes).await
                && (!self.has_checksums()
                    || self.expected(blocks).await.iter().all(|entry| *entry == Entry::UNWRITTEN))
        })
    }
}
