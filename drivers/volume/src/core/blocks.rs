//! A block bitmap, for the blocks that a replica lacks.

use super::Range;

/// Granularity of the bitmap, equal to qcow2's cluster size. Copying part of a cluster would require reading all of it anyway.
pub const BLOCK_BYTES: u64 = 64 << 10;
const WORD_BITS: u64 = u64::BITS as u64;

/// A bitmap with one bit per block of a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Blocks {
    words: Vec<u64>,
}

impl Blocks {
    pub fn insert(&mut self, range: Range) {
        for block in range.from / BLOCK_BYTES..range.to.div_ceil(BLOCK_BYTES) {
            let word = (block / WORD_BITS) as usize;
            if word >= self.words.len() {
                self.words.resize(word + 1, 0);
            }
            self.words[word] |= 1 << (block % WORD_BITS);
        }
    }

    /// Adds the blocks of `other`.
    pub fn extend(&mut self, other: &Self) {
        if other.words.len() > self.words.len() {
            self.words.resize(other.words.len(), 0);
        }
        self.words.iter_mut().zip(&other.words).for_each(|(word, other)| *word |= other);
    }

    /// Keeps only the blocks that both have.
    pub fn intersect(&mut self, other: &Self) {
        self.words.truncate(other.words.len());
        self.words.iter_mut().zip(&other.words).for_each(|(word, other)| *word &= other);
    }

    pub fn is_empty(&self) -> bool {
        self.words.iter().all(|word| *word == 0)
    }

    pub fn bytes(&self) -> u64 {
        self.words.iter().map(|word| u64::from(word.count_ones())).sum::<u64>() * BLOCK_BYTES
    }

    /// Removes and returns the first run of adjacent blocks, up to `bytes_max`.
    pub fn take_first(&mut self, bytes_max: u64) -> Option<Range> {
        let word = self.words.iter().position(|word| *word != 0)?;
        let first = word as u64 * WORD_BITS + u64::from(self.words[word].trailing_zeros());
        let most = (bytes_max / BLOCK_BYTES).max(1);
        let mut end = first;
        while end < first + most && self.take(end) {
            end += 1;
        }

        Some(Range { from: first * BLOCK_BYTES, to: end * BLOCK_BYTES })
    }

    /// Removes a block, and returns whether it was present.
    fn take(&mut self, block: u64) -> bool {
        let Some(word) = self.words.get_mut((block / WORD_BITS) as usize) else { return false };
        let bit = 1 << (block % WORD_BITS);
        let was_there = *word & bit != 0;
        *word &= !bit;
        was_there
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_put_in_comes_out_once_and_in_order() {
        let mut blocks = Blocks::default();
        for (from, to) in [(BLOCK_BYTES * 70, BLOCK_BYTES * 72), (1, 2), (BLOCK_BYTES - 1, BLOCK_BYTES + 1)] {
            blocks.insert(Range { from, to });
        }
        assert_eq!(blocks.bytes(), 4 * BLOCK_BYTES);

        let mut taken = Vec::new();
        while let Some(range) = blocks.take_first(BLOCK_BYTES) {
            taken.push(range.from / BLOCK_BYTES);
        }
        assert_eq!(taken, [0, 1, 70, 71]);
        assert!(blocks.is_empty());

        blocks.insert(Range { from: 0, to: 10 * BLOCK_BYTES });
        assert_eq!(blocks.take_first(u64::MAX), Some(Range { from: 0, to: 10 * BLOCK_BYTES }));
    }
}
