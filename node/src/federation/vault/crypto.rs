//! Decrypts the city's state that release 0.3 has sent to a vault. **This is a stored format.** Every function here blocks.
//!
//! ```text
//! a text line | a random key, sealed to the recovery code | the city's backup, encrypted with that key like a piece
//! ```
//! The partner never learns the public key of the recovery code, so it cannot forge a state either.

use scp_backup::vault::crypto::open;
use scp_keys::SEALED_KEY_BYTES;
use scp_model::encryption::keys::Wrapped;

use crate::consensus::backup::BadBackup;

const STATE_NAME: &str = "city in a vault";

/// Decrypts a backup, given the bytes after the file's first line.
pub fn open_state(bytes: &[u8], seed: &[u8; 32]) -> Result<Vec<u8>, BadBackup> {
    let cut = || BadBackup::Damaged("it has no contents".into());
    let (sealed_key, rest) = bytes.split_at_checked(SEALED_KEY_BYTES).ok_or_else(cut)?;
    let key = scp_keys::unseal_key(&Wrapped(sealed_key.to_vec()), seed).ok_or(BadBackup::RecoveryCode)?;
    open(&key, STATE_NAME, rest).map_err(|error| BadBackup::Damaged(error.to_string()))
}
