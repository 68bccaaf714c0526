//! Encrypts the city's state for a vault. **This is a stored format.** Every function here blocks.
//!
//! ```text
//! a text line | a random key, sealed to the recovery code | the city's backup, encrypted with that key like a piece
//! ```
//! The partner never learns the public key of the recovery code, so it cannot forge a state either.

use scp_backup::vault::crypto::{open, seal};
use scp_client::local::VAULT_BACKUP;
use scp_keys::SEALED_KEY_BYTES;
use scp_model::{Digest, keys::Wrapped};
use scp_state::State;
use sha2::{Digest as _, Sha256};

use crate::backup::{self, BadBackup};

const STATE_NAME: &str = "city in a vault";

/// A restored city has the lost one's keys, but another CA. With this salt it relies on none of the lost city's pieces: an
/// intruder there could have stored rubbish under their names, also in generations that are yet to come.
pub(super) fn salt(state: &State) -> Digest {
    Digest(Sha256::digest(state.city.as_ref().map_or("", |city| &city.ca_certificate)).into())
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
