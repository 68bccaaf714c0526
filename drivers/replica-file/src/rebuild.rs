//! Rebuilds the header of a file that no process has open. All functions block.

use std::{fs::File, io, os::unix::fs::FileExt};

use crate::{
    Cipher, Header, is_zero,
    layout::{BLOCK, BLOCK_BYTES, Entry, Summary, table_offset},
};

/// A block counts as plain text if one byte value occurs this often. In a block of ciphertext each value
/// occurs about 16 times, and the chance of this many is below 10^-60.
const REPETITIONS_MIN: u16 = 128;

/// A file whose header is damaged.
pub struct Remains<'a> {
    file: &'a File,
    /// A header in which only the size is set.
    shape: Header,
}

fn table_page(file: &File, page: usize) -> io::Result<Vec<Option<Summary>>> {
    let mut bytes = [0; BLOCK];
    file.read_exact_at(&mut bytes, table_offset(page))?;
    Ok(Summary::decode_page(&bytes, page))
}

impl Header {
    /// Whether all sectors of some page of the region table fail their checksums. Whatever overwrote that
    /// page may have destroyed data too.
    pub fn has_overwritten_table(&self, file: &File) -> bool {
        (0..self.table_pages())
            .any(|page| table_page(file, page).is_ok_and(|page| page.iter().all(Option::is_none)))
    }
}

impl<'a> Remains<'a> {
    /// Inspects a file. Returns `None` if its region table is gone too, so that nothing shows it is a replica.
    pub fn of(file: &'a File) -> Option<Self> {
        let shape = Header::new(Header::new(0, 0, None).size_in(file.metadata().ok()?.len()), 0, None);
        let has_table = table_page(file, 0).ok()?.iter().any(Option::is_some);
        (has_table && shape.validate().is_ok()).then_some(Self { file, shape })
    }

    /// Whether the data is encrypted with this cipher or is plain. `None` if every block looks random either
    /// way.
    pub fn is_encrypted_with(&self, cipher: &Cipher) -> Option<bool> {
        let mut block = [0; BLOCK];
        let mut has_data = false;
        let fingerprint = cipher.fingerprint().to_le_bytes();
        if self.file.read_exact_at(&mut block, 0).is_ok() && block.chunks(8).any(|chunk| chunk == fingerprint)
        {
            return Some(true);
        }

        let pages: io::Result<Vec<_>> =
            (0..self.shape.table_pages()).map(|page| table_page(self.file, page)).collect();
        let regions = (0..self.shape.regions()).zip(pages.ok()?.concat());
        for (region, _) in regions.filter(|(_, summary)| *summary != Some(Summary::EMPTY)) {
            let mut entries = vec![0; self.shape.entries_bytes() as usize];
            let count = self.shape.region_blocks();
            self.file.read_exact_at(&mut entries, self.shape.entries_offset(region)).ok()?;
            for (number, entry) in (region * count..).zip(Entry::decode(&entries, count as usize)) {
                let read = self.file.read_exact_at(&mut block, self.shape.data_offset(number * BLOCK_BYTES));
                if read.is_err() || is_zero(&block) {
                    continue;
                }

                has_data = true;

                // Require a matching checksum, because torn or damaged ciphertext can look like plain text too.
                if Entry::of(&block) == entry && has_structure(&block) {
                    return Some(false);
                }

                cipher.decrypt(number, &mut block);
                if has_structure(&block) {
                    return Some(true);
                }
            }
        }

        if has_data { None } else { Some(true) }
    }

    /// Writes a new header, durably. The arguments are its fields. A scrub is due afterwards.
    pub fn write_header(&self, image_bytes: u64, key: u64, generation: u64) -> io::Result<()> {
        let header = Header { image_bytes, key, generation, repaired_blocks: 1, ..self.shape };
        self.file.write_all_at(&header.encode(), 0)?;
        self.file.sync_data()
    }
}

fn has_structure(block: &[u8]) -> bool {
    let mut counts = [0_u16; 256];
    block.iter().for_each(|byte| counts[usize::from(*byte)] += 1);
    counts.into_iter().any(|count| count >= REPETITIONS_MIN)
}
