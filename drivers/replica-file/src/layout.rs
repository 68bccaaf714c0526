//! The file format. Numbers are little-endian.
//!
//! ```text
//!  0        header           one sector
//!  4 KiB    region table     8 bytes for each region of 16 MiB: empty, what is dirty, or the checksum of its entries
//!  64 MiB   entries          1 MiB: 8 bytes for each block of the next 32 regions
//!  65 MiB   data             512 MiB: these regions, in the order of the volume
//!  577 MiB  entries, data, ...
//! ```
//! The header and each sector of the table end with their own checksum. The table's checksums cover the entries, and the
//! entries cover the data. So a zeroed or outdated part of the file is not mistaken for one that was never written.

use std::{fs::File, io, ops::Range, os::unix::fs::FileExt};

use twox_hash::XxHash3_64;

use crate::{Buffer, Cipher, damage};

pub(crate) const SECTOR: usize = 512;
pub(crate) const BLOCK: usize = 4096;
/// The unit of checksums and of copy-on-write.
pub const BLOCK_BYTES: u64 = BLOCK as u64;
/// The size of a region. Each region has a summary of where its checksums may be outdated (dirty). The first
/// write to a clean part of a region costs a sync, and dirty parts are read again after a crash.
pub const REGION_BYTES: u64 = 16 << 20;

const MAGIC: u64 = u64::from_le_bytes(*b"scpstore");
const VERSION: u64 = 1;
const TABLE_END: u64 = 64 << 20;
const GROUP_REGIONS: u64 = 32;
/// Number of 64 KiB parts in a region. The index of a part fits in a byte.
const REGION_PARTS: u64 = 256;
/// Count of numbers stored in a sector, before its checksum.
const SECTOR_NUMBERS: usize = SECTOR / 8 - 1;
pub(crate) const TABLE_PAGE_REGIONS: usize = SECTOR_NUMBERS * (BLOCK / SECTOR);
pub(crate) const PAGE_ENTRIES: usize = BLOCK / 8;

/// Identifies the witnesses: the replicas that may decide the contents of blocks which a crash has left
/// unverified. The store does not interpret the numbers.
pub type WitnessRecord = [u64; 12];
pub const NO_WITNESSES: WitnessRecord = [0; 12];

/// The first sector of the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header {
    pub size_bytes: u64,
    /// Unwritten blocks below this offset are read from the image.
    pub image_bytes: u64,
    /// The size of a region: [`REGION_BYTES`], except in tests.
    pub region_bytes: u64,
    /// [`Cipher::fingerprint`], or 0 if the data is not encrypted.
    pub key: u64,
    /// Counter that increases with each write of the header. An earlier copy of the file has a lower value.
    pub generation: u64,
    /// Number of damaged blocks that have been overwritten or have become readable again.
    pub repaired_blocks: u64,
    pub scrub: Scrub,
    /// The replicas that may decide the contents of blocks which a crash has left unverified: see
    /// [`Store::record_witnesses`](crate::Store::record_witnesses).
    pub witnesses: WitnessRecord,
    /// The number of the file with the durable snapshots, or 0 for none. Release 0.3 writes 0.
    pub snapshot_file: u64,
    /// Minimum number of commits that the snapshot file has.
    pub snapshot_commits: u64,
}

/// The progress of scrubbing. The store only persists it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Scrub {
    /// The offset at which the current pass continues.
    pub offset: u64,
    /// When the last pass ended, in seconds since 1970.
    pub ended_at: u64,
    /// The number of the newest scrub request received.
    pub requested: u64,
    /// The number of the newest scrub request that a complete pass has covered.
    pub completed: u64,
}

impl Header {
    pub fn new(size_bytes: u64, image_bytes: u64, cipher: Option<&Cipher>) -> Self {
        Self {
            size_bytes,
            image_bytes,
            region_bytes: REGION_BYTES,
            key: cipher.map_or(0, Cipher::fingerprint),
            generation: 1,
            repaired_blocks: 0,
            scrub: Scrub::default(),
            witnesses: NO_WITNESSES,
            snapshot_file: 0,
            snapshot_commits: 0,
        }
    }

    /// Reads the header of a file that another process may be serving.
    pub fn read(file: &File) -> io::Result<Self> {
        let read = || {
            let mut sector = [0; SECTOR];
            file.read_exact_at(&mut sector, 0)?;
            Self::decode(&sector)
        };
        // Retry once, because a read that races with a write of the header can return a mix of old and new bytes.
        read().or_else(|_| read())
    }

    /// Reads the header of a file that no process has open, and fails if the file ends within its region table.
    pub fn verify(file: &File) -> io::Result<Self> {
        let header = Self::read(file)?;
        header.validate()?;
        let has_table = file.metadata()?.len() >= table_offset(header.table_pages());
        if has_table { Ok(header) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    pub(crate) fn encode(&self) -> Buffer {
        let Self { size_bytes, image_bytes, region_bytes, key, generation, repaired_blocks, scrub, .. } =
            *self;
        let fixed = [MAGIC, VERSION, size_bytes, image_bytes, region_bytes, key, generation, repaired_blocks];
        let scrub = [scrub.offset, scrub.ended_at, scrub.requested, scrub.completed];
        let snapshots = [self.snapshot_file, self.snapshot_commits];
        let mut page = Buffer::zeroed(BLOCK);
        seal(&mut page[..SECTOR], 0, &[&fixed[..], &scrub[..], &self.witnesses[..], &snapshots[..]].concat());
        page
    }

    pub(crate) fn decode(bytes: &[u8]) -> io::Result<Self> {
        let numbers = unseal(&bytes[..SECTOR], 0).filter(|numbers| numbers[0] == MAGIC);
        let numbers = numbers.ok_or_else(|| damage("the header does not match its checksum"))?;
        if numbers[1] != VERSION {
            return Err(io::Error::other(format!("the file has format {}, of a later release", numbers[1])));
        }

        Ok(Self {
            size_bytes: numbers[2],
            image_bytes: numbers[3],
            region_bytes: numbers[4],
            key: numbers[5],
            generation: numbers[6],
            repaired_blocks: numbers[7],
            scrub: Scrub {
                offset: numbers[8],
                ended_at: numbers[9],
                requested: numbers[10],
                completed: numbers[11],
            },
            witnesses: std::array::from_fn(|at| numbers[12 + at]),
            snapshot_file: numbers[24],
            snapshot_commits: numbers[25],
        })
    }

    /// Checks that the file format can hold a volume with this header's sizes.
    pub(crate) fn validate(&self) -> io::Result<()> {
        let is_valid = self.size_bytes > 0
            && self.size_bytes.is_multiple_of(BLOCK_BYTES)
            && self.region_bytes.is_power_of_two()
            && self.region_bytes >= BLOCK_BYTES
            && table_offset(self.table_pages()) <= TABLE_END;
        if !is_valid {
            let why = format!("a replica cannot have {} bytes", self.size_bytes);
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }
        Ok(())
    }

    pub(crate) fn region_blocks(&self) -> u64 {
        self.region_bytes / BLOCK_BYTES
    }

    pub(crate) fn part_blocks(&self) -> u64 {
        self.region_blocks().div_ceil(REGION_PARTS)
    }

    /// Returns the indexes of the region's parts (the units of dirty tracking) that these blocks touch.
    pub(crate) fn parts(&self, blocks: &Range<u64>) -> impl Iterator<Item = u8> + use<> {
        let region = self.region_blocks();
        let part = self.part_blocks();
        let first = blocks.start % region;
        (first / part..(first + blocks.end - blocks.start).div_ceil(part)).map(|part| part as u8)
    }

    pub(crate) fn regions(&self) -> u64 {
        self.size_bytes.div_ceil(self.region_bytes)
    }

    pub(crate) fn table_pages(&self) -> usize {
        (self.regions() as usize).div_ceil(TABLE_PAGE_REGIONS)
    }

    pub(crate) fn entries_bytes(&self) -> u64 {
        (self.region_blocks() * 8).max(BLOCK_BYTES)
    }

    fn group_offset(&self, region: u64) -> u64 {
        TABLE_END + region / GROUP_REGIONS * GROUP_REGIONS * (self.entries_bytes() + self.region_bytes)
    }

    /// File offset of a region's entries, which hold the checksum or state of each block.
    pub fn entries_offset(&self, region: u64) -> u64 {
        self.group_offset(region) + region % GROUP_REGIONS * self.entries_bytes()
    }

    /// File offset of a byte of the volume.
    pub fn data_offset(&self, offset: u64) -> u64 {
        self.group_offset(offset / self.region_bytes)
            + GROUP_REGIONS * self.entries_bytes()
            + offset % (GROUP_REGIONS * self.region_bytes)
    }

    pub fn file_bytes(&self) -> u64 {
        self.data_offset(self.size_bytes - 1) + 1
    }

    /// The volume size for a file of this length: the inverse of [`Self::file_bytes`].
    pub(crate) fn size_in(&self, file_bytes: u64) -> u64 {
        let entries = GROUP_REGIONS * self.entries_bytes();
        let data = GROUP_REGIONS * self.region_bytes;
        let groups = file_bytes.saturating_sub(TABLE_END);
        groups / (entries + data) * data + (groups % (entries + data)).saturating_sub(entries)
    }
}

pub(crate) fn table_offset(page: usize) -> u64 {
    (1 + page as u64) * BLOCK_BYTES
}

/// Writes the numbers to a sector and adds its checksum. The seed is the sector's position, so a sector
/// written to the wrong place is invalid.
pub(crate) fn seal(sector: &mut [u8], position: u64, numbers: &[u64]) {
    let (body, checksum) = sector.split_at_mut(SECTOR - 8);
    put(body, numbers.iter().copied());
    checksum.copy_from_slice(&XxHash3_64::oneshot_with_seed(position, body).to_le_bytes());
}

pub(crate) fn unseal(sector: &[u8], position: u64) -> Option<Vec<u64>> {
    let (body, checksum) = sector.split_at(SECTOR - 8);
    let is_intact = XxHash3_64::oneshot_with_seed(position, body).to_le_bytes() == checksum;
    if is_intact { Some(numbers(body).collect()) } else { None }
}

fn put(bytes: &mut [u8], numbers: impl Iterator<Item = u64>) {
    bytes.as_chunks_mut().0.iter_mut().zip(numbers).for_each(|(to, number)| *to = number.to_le_bytes());
}

fn numbers(bytes: &[u8]) -> impl Iterator<Item = u64> {
    bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes)
}

/// A region's record in the region table, which says whether it is empty, dirty or clean.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Summary(pub(crate) u64);

impl Summary {
    /// A region whose blocks are all [`Entry::UNWRITTEN`].
    pub(crate) const EMPTY: Self = Self(0);
    /// A dirty region. Its stored entries say which blocks are unwritten or damaged; checksums may be outdated.
    pub(crate) const DIRTY: Self = Self(1);
    /// The summary of a partly dirty region, with an empty list of dirty parts. In such a summary, the high
    /// four bits of the first byte count the dirty parts, and the other seven bytes hold their indexes.
    pub(crate) const PARTLY_DIRTY: Self = Self(5);
    const IS_CLEAN: u64 = 2;
    const HAS_DAMAGE: u64 = 1;

    pub(crate) fn is_dirty(self) -> bool {
        self != Self::EMPTY && self.0 & Self::IS_CLEAN == 0
    }

    /// The dirty parts of a partly dirty region.
    pub(crate) fn dirty_parts(self) -> impl Iterator<Item = u8> {
        let [first, parts @ ..] = self.0.to_le_bytes();
        parts.into_iter().take(usize::from(first >> 4))
    }

    pub(crate) fn is_dirty_at(self, part: u8) -> bool {
        self == Self::DIRTY || self.is_dirty() && self.dirty_parts().any(|dirty| dirty == part)
    }

    /// Whether every part that is dirty in `other` is also dirty here. `other` must be a dirty summary.
    pub(crate) fn covers(self, other: Self) -> bool {
        self.union(other) == self
    }

    /// The parts that are dirty in either summary. `other` must be a dirty summary.
    pub(crate) fn union(self, other: Self) -> Self {
        if other == Self::DIRTY { other } else { self.with_dirty(other.dirty_parts()) }
    }

    /// Returns the summary with these parts marked dirty. It can list only seven parts, so an eighth makes
    /// the whole region dirty.
    pub(crate) fn with_dirty(self, parts: impl Iterator<Item = u8>) -> Self {
        let mut summary = if self.is_dirty() { self } else { Self::PARTLY_DIRTY };
        for part in parts {
            if summary.is_dirty_at(part) {
                continue;
            }
            summary = match summary.dirty_parts().count() {
                7 => Self::DIRTY,
                // Increment the count in the first byte, and put the index into the next free byte.
                count => Self((summary.0 + (1 << 4)) | (u64::from(part) << (8 * (count + 1)))),
            };
        }
        summary
    }

    pub(crate) fn of(entries: &[Entry]) -> Self {
        if entries.iter().all(|entry| *entry == Entry::UNWRITTEN) {
            return Self::EMPTY;
        }
        let clean = Self(XxHash3_64::oneshot(&Entry::encode(entries)) & !Self::HAS_DAMAGE | Self::IS_CLEAN);
        let has_damage = entries.iter().any(|entry| entry.is_damaged() || entry.is_unverified());
        if has_damage { clean.with_damage() } else { clean }
    }

    /// Whether a clean region has damaged or unverified blocks.
    pub(crate) fn has_damage(self) -> bool {
        !self.is_dirty() && self.0 & Self::HAS_DAMAGE != 0
    }

    pub(crate) fn with_damage(self) -> Self {
        Self(self.0 | Self::HAS_DAMAGE)
    }

    /// The checksum of a clean region.
    pub(crate) fn checksum(self) -> u64 {
        self.0 & !Self::HAS_DAMAGE
    }

    pub(crate) fn encode_page(table: &[Self], page: usize) -> Buffer {
        let mut bytes = Buffer::zeroed(BLOCK);
        let parts = table[page * TABLE_PAGE_REGIONS..].chunks(SECTOR_NUMBERS);
        let positions = (table_offset(page)..).step_by(SECTOR);
        let (sectors, _) = bytes.as_chunks_mut::<SECTOR>();
        for ((sector, part), position) in sectors.iter_mut().zip(parts).zip(positions) {
            seal(sector, position, &part.iter().map(|summary| summary.0).collect::<Vec<_>>());
        }
        bytes
    }

    /// Decodes a page of the region table, with `None` for each region whose sector fails its checksum.
    pub(crate) fn decode_page(bytes: &[u8], page: usize) -> Vec<Option<Self>> {
        let mut summaries = Vec::new();
        let (sectors, _) = bytes.as_chunks::<SECTOR>();
        let positions = (table_offset(page)..).step_by(SECTOR);
        for (sector, position) in sectors.iter().zip(positions) {
            let numbers = unseal(sector, position);
            summaries.extend((0..SECTOR_NUMBERS).map(|at| numbers.as_ref().map(|numbers| Self(numbers[at]))));
        }
        summaries
    }
}

/// Describes the contents of a block.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry(pub(crate) u64);

impl Entry {
    /// A block that reads from the image, or as zeros beyond the image.
    pub(crate) const UNWRITTEN: Self = Self(0);
    /// A block that reads as zeros, whatever the image has at its offset.
    pub(crate) const ZERO: Self = Self(4);
    /// A damaged block whose checksum is unknown: its entry was damaged too, or a part of it was overwritten.
    pub(crate) const LOST: Self = Self(8 | Self::IS_DAMAGED);
    /// A block that crash recovery found [lost](Self::LOST), and that has not been written since. The copy on
    /// a witness, a replica that is trusted for such blocks, can replace it.
    pub(crate) const LOST_AT_CRASH: Self = Self(20 | Self::IS_DAMAGED);
    /// Stands for the image's block when replicas are compared, because on another replica
    /// [`Self::UNWRITTEN`] may mean zeros. Never stored.
    pub(crate) const IMAGE: Self = Self(Self::IS_DATA);
    const IS_DAMAGED: u64 = 1;
    const IS_DATA: u64 = 2;
    /// This constant and the next are the entries of zero blocks that a crash has left unverified. Other
    /// unverified entries are checksums with both flag bits clear.
    const UNVERIFIED_ZERO: Self = Self(12);
    const UNVERIFIED_HOLE: Self = Self(16);

    /// The entry for a block as it is stored, that is, after encryption.
    pub(crate) fn of(stored: &[u8]) -> Self {
        Self(XxHash3_64::oneshot(stored) & !Self::IS_DAMAGED | Self::IS_DATA)
    }

    pub(crate) fn is_data(self) -> bool {
        self.accepted().0 & Self::IS_DATA != 0
    }

    pub(crate) fn is_unverified(self) -> bool {
        self.0 & (Self::IS_DATA | Self::IS_DAMAGED) == 0 && self.0 > Self::ZERO.0
    }

    pub(crate) fn is_lost(self) -> bool {
        self.is_damaged() && !self.is_data()
    }

    /// Whether a crash has left the block unverified or lost, so that the copy on a trusted replica (a witness) may replace it.
    pub(crate) fn is_replaceable(self) -> bool {
        self.is_unverified() || self == Self::LOST_AT_CRASH
    }

    /// Marks the entry as unverified. A damaged block stays damaged.
    pub(crate) fn unverified(self) -> Self {
        match self {
            Self::ZERO => Self::UNVERIFIED_ZERO,
            Self::UNWRITTEN => Self::UNVERIFIED_HOLE,
            _ if self.is_damaged() => self,
            _ => Self(self.0 & !Self::IS_DATA),
        }
    }

    pub(crate) fn accepted(self) -> Self {
        match self {
            _ if !self.is_unverified() => self,
            Self::UNVERIFIED_ZERO => Self::ZERO,
            Self::UNVERIFIED_HOLE => Self::UNWRITTEN,
            _ => Self(self.0 | Self::IS_DATA),
        }
    }

    pub(crate) fn is_damaged(self) -> bool {
        self.0 & Self::IS_DAMAGED != 0
    }

    /// Marks the entry as damaged. It keeps its checksum, which identifies an intact copy of the block.
    pub(crate) fn damaged(self) -> Self {
        if self.is_data() { Self(self.accepted().0 | Self::IS_DAMAGED) } else { Self::LOST }
    }

    /// The same entry, marked neither damaged nor unverified.
    pub(crate) fn intact(self) -> Self {
        if self.is_data() { Self(self.accepted().0 & !Self::IS_DAMAGED) } else { self.accepted() }
    }

    /// Encodes the entries, padded to whole pages.
    pub(crate) fn encode(entries: &[Self]) -> Buffer {
        let mut bytes = Buffer::zeroed((entries.len() * 8).next_multiple_of(BLOCK));
        put(&mut bytes, entries.iter().map(|entry| entry.0));
        bytes
    }

    pub(crate) fn decode(bytes: &[u8], count: usize) -> Vec<Self> {
        numbers(bytes).take(count).map(Self).collect()
    }

    /// Returns a digest that is equal for entries of equal contents, even if blocks are damaged or
    /// unverified. It is 0 for unwritten blocks.
    pub(crate) fn digest(entries: &[Self]) -> u64 {
        if entries.iter().all(|entry| entry.accepted() == Self::UNWRITTEN) {
            return 0;
        }
        let bytes: Vec<u8> = entries.iter().flat_map(|entry| entry.intact().0.to_le_bytes()).collect();
        XxHash3_64::oneshot(&bytes)
    }
}
