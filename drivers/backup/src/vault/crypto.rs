//! Encrypts what goes to a vault. **All of it is a stored format.** Every function here blocks.
//!
//! ```text
//! chunk, record:  zstd, then [`sealed`] with the object's key, under the piece's name
//! chunk's name:   SHA-256 of the object's key, the city's salt and the chunk's SHA-256, so equal chunks are sent once
//! ```

use std::io;

use scp_database::sealed;
use scp_model::Digest;
use sha2::{Digest as _, Sha256};

/// The fastest level: a backup reads every volume in full.
const ZSTD_LEVEL: i32 = 1;

pub(super) fn chunk_name(key: &Digest, salt: &Digest, chunk: &[u8]) -> String {
    let name = Sha256::new().chain_update("chunk").chain_update(key.0).chain_update(salt.0);
    Digest(name.chain_update(Sha256::digest(chunk)).finalize().into()).to_string()
}

pub fn seal(key: &Digest, name: &str, plain: &[u8]) -> io::Result<Vec<u8>> {
    let (packed, mut out) = (zstd::bulk::compress(plain, ZSTD_LEVEL)?, Vec::new());
    futures::executor::block_on(sealed::seal(key, name, &mut &*packed, &mut out, async { Ok(()) }))?;
    Ok(out)
}

pub fn open(key: &Digest, name: &str, mut bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut packed = Vec::new();
    let opened = futures::executor::block_on(sealed::open(key, name, &mut bytes, &mut packed));
    opened.map_err(|_| io::Error::other("a piece is damaged, or was encrypted with another key"))?;
    zstd::decode_all(&*packed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_piece_opens_only_with_its_key_under_its_name_and_unchanged() {
        let (key, other, text) = (Digest([1; 32]), Digest([2; 32]), b"a marker that is not to be seen");
        let piece = seal(&key, "a", text).expect("it is sealed");
        assert!(!piece.windows(6).any(|it| it == b"marker"));
        assert_eq!(open(&key, "a", &piece).expect("it opens"), text);
        assert!(open(&other, "a", &piece).is_err() && open(&key, "b", &piece).is_err());
        for at in 0..piece.len() {
            let mut changed = piece.clone();
            changed[at] ^= 1;
            assert!(open(&key, "a", &changed).is_err() && open(&key, "a", &piece[..at]).is_err(), "{at}");
        }
        assert_ne!(chunk_name(&key, &key, text), chunk_name(&other, &key, text));
        assert_ne!(chunk_name(&key, &key, text), chunk_name(&key, &other, text));
    }
}
