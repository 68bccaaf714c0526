//! Encrypts what goes to a vault. **All of it is a stored format.** Every function here blocks.
//!
//! ```text
//! chunk, record:  zstd, then [`sealed`] with the object's key, under the piece's name
//! chunk's name:   SHA-256 of the object's key, the city's salt and the chunk's SHA-256, so equal chunks are sent once
//! state:          a text line | a random key, sealed to the recovery code | the city's backup, encrypted with it as above
//! ```
//! The partner never learns the public key of the recovery code, so it cannot forge a state either.

use std::io;

use scp_client::local::VAULT_BACKUP;
use scp_database::sealed;
use scp_keys::SEALED_KEY_BYTES;
use scp_model::{Digest, keys::Wrapped};
use scp_state::State;
use sha2::{Digest as _, Sha256};

use crate::backup::{self, BadBackup};

/// The fastest level: a backup reads every volume in full.
const ZSTD_LEVEL: i32 = 1;
const STATE_NAME: &str = "city in a vault";

/// A restored city has the lost one's keys, but another CA. With this salt it relies on none of the lost city's pieces: an
/// intruder there could have stored rubbish under their names, also in generations that are yet to come.
pub(super) fn salt(state: &State) -> Digest {
    Digest(Sha256::digest(state.city.as_ref().map_or("", |city| &city.ca_certificate)).into())
}

pub(super) fn chunk_name(key: &Digest, salt: &Digest, chunk: &[u8]) -> String {
    let name = Sha256::new().chain_update("chunk").chain_update(key.0).chain_update(salt.0);
    Digest(name.chain_update(Sha256::digest(chunk)).finalize().into()).to_string()
}

pub(super) fn seal(key: &Digest, name: &str, plain: &[u8]) -> io::Result<Vec<u8>> {
    let (packed, mut out) = (zstd::bulk::compress(plain, ZSTD_LEVEL)?, Vec::new());
    futures::executor::block_on(sealed::seal(key, name, &mut &*packed, &mut out, async { Ok(()) }))?;
    Ok(out)
}

pub(super) fn open(key: &Digest, name: &str, mut bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut packed = Vec::new();
    let opened = futures::executor::block_on(sealed::open(key, name, &mut bytes, &mut packed));
    opened.map_err(|_| io::Error::other("a piece is damaged, or was encrypted with another key"))?;
    zstd::decode_all(&*packed)
}

/// A file for `scpctl init --from-backup`.
pub(super) fn seal_state(state: &State) -> anyhow::Result<Vec<u8>> {
    let sealed = state.keys.dealing.as_ref().and_then(|it| scp_keys::new_sealed_key(it.recovery_key));
    let (key, sealed_key) = sealed.ok_or_else(|| anyhow::anyhow!("the city has no recovery code"))?;
    let mut plain = Vec::new();
    backup::write(state, &mut plain)?;
    Ok([VAULT_BACKUP.as_bytes(), &sealed_key.0[..], &seal(&key, STATE_NAME, &plain)?[..]].concat())
}

/// The unencrypted backup in what follows the file's first line.
pub fn open_state(bytes: &[u8], seed: &[u8; 32]) -> Result<Vec<u8>, BadBackup> {
    let cut = || BadBackup::Damaged("it has no contents".into());
    let (sealed_key, rest) = bytes.split_at_checked(SEALED_KEY_BYTES).ok_or_else(cut)?;
    let key = scp_keys::unseal_key(&Wrapped(sealed_key.to_vec()), seed).ok_or(BadBackup::RecoveryCode)?;
    open(&key, STATE_NAME, rest).map_err(|error| BadBackup::Damaged(error.to_string()))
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
