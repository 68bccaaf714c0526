//! Keys of a restic repository.
//!
//! restic tries at most 20 keys and then gives up, so a folder must not collect them. A city therefore always derives the
//! same key from a passphrase. For folders that have many keys already, [`hint`] finds the one that a password opens.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use argon2::{Algorithm, Argon2, Params, Version};
use scp_host::{
    keys::{Keyring, Locked},
    program::{self, Limit},
};
use scp_model::{CityId, backup::schedule::BackupSchedule, encryption::keys::KeyName, resource::Resource};

use crate::restic::{self, Priority};

/// Up to this number of keys, restic's own search is cheaper than finding a hint.
const KEYS_WITHOUT_HINT_MAX: usize = 4;
/// Key size: 128 bits, which is as much entropy as a passphrase can be expected to have.
const KEY_BYTES: usize = 16;
/// Argon2's cost. Other values would give other keys, which existing folders do not have.
const MEMORY_KIB: u32 = 19 << 10;
const PASSES: u32 = 2;
const LANES: u32 = 1;

/// Derives the key with which a city opens backup folders that have this passphrase. Argon2 makes guessing
/// the passphrase from the key expensive, as restic's scrypt does for the folder itself.
pub fn derive(city: CityId, passphrase: &str) -> String {
    let cost = Params::new(MEMORY_KIB, PASSES, LANES, None).expect("the cost is within Argon2's limits");
    let hasher = Argon2::new(Algorithm::Argon2id, Version::V0x13, cost);

    let salt = format!("volume backups of {city}");
    let mut key = [0; KEY_BYTES];
    let derived = hasher.hash_password_into(passphrase.as_bytes(), salt.as_bytes(), &mut key);
    derived.expect("the lengths are within Argon2's limits");
    data_encoding::HEXLOWER.encode(&key)
}

/// Why the key of a schedule cannot be unwrapped.
#[derive(Debug, thiserror::Error)]
pub enum Unavailable {
    #[error("the backup folder cannot be opened: {0}")]
    Locked(#[from] Locked),
    #[error(
        "the key of the backup folder was lost with the city's recovery code. Delete the schedule, and create it again with the \
         folder's passphrase: scpctl backup unschedule {0}"
    )]
    Lost(scp_model::Name),
}

/// The key that opens the repository of a schedule.
pub fn of_schedule(
    keys: &Keyring,
    resource: &Resource,
    schedule: &BackupSchedule,
) -> Result<String, Unavailable> {
    let Some(wrapped) = &schedule.wrapped_key else { return Ok(schedule.key.clone()) };
    let name = KeyName { project: resource.project.unwrap_or_default(), resource: resource.id };
    let key = keys.open(name, wrapped)?.and_then(|key| String::from_utf8(key).ok());
    key.ok_or_else(|| Unavailable::Lost(resource.name.clone()))
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Hint {
    /// No key hint is needed: restic finds the key itself, or reports why it cannot.
    Unnecessary,
    Key(String),
    /// The password opens none of the repository's keys.
    WrongPassword,
}

/// Finds the key that a password opens, by showing restic one key at a time.
pub async fn hint(repository: &Path, password: &str) -> io::Result<Hint> {
    let keys = likeliest_first(repository).await?;
    if keys.len() <= KEYS_WITHOUT_HINT_MAX {
        return Ok(Hint::Unnecessary);
    }

    for key in keys {
        let view = tempfile::tempdir()?;
        let name = key.file_name().unwrap_or_default();
        fs::create_dir(view.path().join("keys"))?;
        tokio::fs::copy(&key, view.path().join("keys").join(name)).await?;
        tokio::fs::copy(repository.join("config"), view.path().join("config")).await?;

        let mut command = restic::command(Priority::Background, &[], password);
        command.args(["--no-cache", "--no-lock", "cat", "config", "--repo"]).arg(view.path());

        let tried = program::wait(restic::spawn(command)?, Limit::PROGRESS).await?;
        if tried.status.success() {
            return Ok(Hint::Key(name.to_string_lossy().into_owned()));
        }
        if !String::from_utf8_lossy(&tried.stderr).contains("wrong password") {
            return Ok(Hint::Unnecessary);
        }
    }

    Ok(Hint::WrongPassword)
}

/// Lists the keys, most likely first. The oldest key is the passphrase's, and the newest ones are those of
/// current schedules.
async fn likeliest_first(repository: &Path) -> io::Result<Vec<PathBuf>> {
    let mut entries = tokio::fs::read_dir(repository.join("keys")).await?;
    let mut keys = Vec::new();
    while let Some(entry) = entries.next_entry().await? {
        keys.push((entry.metadata().await?.modified()?, entry.path()));
    }
    keys.sort();

    if let Some(later) = keys.get_mut(1..) {
        later.reverse();
    }

    Ok(keys.into_iter().map(|(_, path)| path).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_derived_key_is_that_of_openssl() {
        assert_eq!(derive(CityId::from_u128(1), "a passphrase"), "4426ae270ff8ae32c3f866c0d578cc95");
    }
}
