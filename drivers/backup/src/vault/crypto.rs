//! Decrypts what release 0.3 sends to a vault. **All of it is a stored format.** Every function here blocks.
//!
//! ```text
//! chunk, record:  zstd, then [`sealed`] with the object's key, under the piece's name
//! chunk's name:   SHA-256 of the object's key, the city's salt and the chunk's SHA-256, so equal chunks are sent once
//! ```

use std::io;

use scp_database::sealed;
use scp_model::Digest;

pub fn open(key: &Digest, name: &str, mut bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut packed = Vec::new();
    let opened = futures::executor::block_on(sealed::open(key, name, &mut bytes, &mut packed));
    opened.map_err(|_| io::Error::other("a piece is damaged, or was encrypted with another key"))?;
    zstd::decode_all(&*packed)
}
