//! AES-256-XTS (IEEE 1619). The data unit is a sector, and the tweak is the sector's number in the volume. All replicas of a volume
//! therefore hold the same ciphertext, and can be compared by its checksums.

use aes::{
    Aes256, Block,
    cipher::{BlockCipherDecrypt, BlockCipherEncrypt, KeyInit, inout::InOutBuf},
};

use crate::{
    is_zero,
    layout::{BLOCK, SECTOR},
};

const WORD: usize = 16;
const WORDS: usize = SECTOR / WORD;
const SECTORS: usize = BLOCK / SECTOR;

/// The key of one volume. It is erased from memory when this is dropped.
pub struct Cipher {
    data: Aes256,
    tweak: Aes256,
}

impl Cipher {
    /// Creates a cipher. The first half of the key encrypts data, and the second half encrypts tweaks.
    pub fn new(key: &[u8; 64]) -> Self {
        let half = |bytes: &[u8]| Aes256::new_from_slice(bytes).expect("half of the key has 32 bytes");
        Self { data: half(&key[..32]), tweak: half(&key[32..]) }
    }

    /// Identifies the key without revealing it. Never 0.
    pub fn fingerprint(&self) -> u64 {
        let mut sector = [0; SECTOR];
        // Encrypt zeros with a sector number that no volume has, so that the result matches no stored data.
        self.transform(u64::MAX, &mut sector, |words| self.data.encrypt_blocks_inout(words));
        u64::from_le_bytes(*sector.first_chunk().expect("a sector has eight bytes")) | 1
    }

    pub(crate) fn encrypt(&self, block: u64, bytes: &mut [u8]) {
        for (block, bytes) in (block..).zip(bytes.as_chunks_mut::<BLOCK>().0) {
            self.transform(first_sector(block), bytes, |words| self.data.encrypt_blocks_inout(words));
        }
    }

    /// Decrypts a block. A sector of zeros is a hole, and stays zero. After a power cut, a block can have
    /// both holes and ciphertext.
    pub(crate) fn decrypt(&self, block: u64, bytes: &mut [u8]) {
        for (block, bytes) in (block..).zip(bytes.as_chunks_mut::<BLOCK>().0) {
            let are_holes: [bool; SECTORS] =
                std::array::from_fn(|at| is_zero(&bytes[at * SECTOR..][..SECTOR]));
            self.transform(first_sector(block), bytes, |words| self.data.decrypt_blocks_inout(words));
            for (sector, _) in
                bytes.as_chunks_mut::<SECTOR>().0.iter_mut().zip(are_holes).filter(|(_, is_hole)| *is_hole)
            {
                sector.fill(0);
            }
        }
    }

    /// Transforms the sectors of one block together and in place, which keeps the processor's AES units busy.
    fn transform(&self, first: u64, bytes: &mut [u8], cipher: impl Fn(InOutBuf<'_, '_, Block>)) {
        let number = |at: usize| Block::from(u128::from(first.wrapping_add(at as u64)).to_le_bytes());
        let mut tweaks: [Block; SECTORS] = std::array::from_fn(number);
        self.tweak.encrypt_blocks(&mut tweaks);

        let mut masks = [[0; WORD]; BLOCK / WORD];
        for (sector, masks) in masks.as_chunks_mut::<WORDS>().0.iter_mut().enumerate() {
            let mut tweak = u128::from_le_bytes(tweaks[sector].into());
            for mask in masks {
                *mask = tweak.to_le_bytes();
                // Multiplication by x in GF(2^128).
                tweak = (tweak << 1) ^ ((tweak >> 127) * 0x87);
            }
        }

        xor(bytes, masks.as_flattened());
        cipher(InOutBuf::from(&mut *bytes).into_chunks().0);
        xor(bytes, masks.as_flattened());
    }
}

fn xor(bytes: &mut [u8], masks: &[u8]) {
    bytes.iter_mut().zip(masks).for_each(|(byte, mask)| *byte ^= mask);
}

fn first_sector(block: u64) -> u64 {
    block * SECTORS as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ciphertext_is_that_of_openssl() {
        let cipher = Cipher::new(&std::array::from_fn(|at| at as u8));
        let plain: Vec<u8> = (0..BLOCK).map(|at| (at * 7 + 1) as u8).collect();
        let mut bytes = plain.clone();
        cipher.encrypt(0x123_4567, &mut bytes);

        let word = |at: usize| format!("{:032x}", u128::from_be_bytes(*bytes[at..].first_chunk().unwrap()));
        assert_eq!(word(0), "78de6b390f2061ba86ffbd01951abb5e");
        assert_eq!(word(SECTOR - WORD), "0ae814c078e1a619f5a5d2e5be5ab078");
        assert_eq!(word(BLOCK - WORD), "f50fcfb63df4a0847a5bbf214725d3ae");

        cipher.decrypt(0x123_4567, &mut bytes);
        assert_eq!(bytes, plain);
    }
}
