//! Converts a VM's UEFI variables and TPM state to the files of a backup, and back.
//!
//! ```text
//! variables-DIGEST    OVMF's VARS.fd
//! tpm-DIGEST          swtpm's tpm2-00.permall
//! passphrase-DIGEST   what swtpm has encrypted that file with, if anything
//! ```
//! The files keep their sizes when they change, so each name contains the SHA-256 of the contents.

use std::{collections::BTreeMap, io, sync::Arc};

use scp_host::keys::Keyring;
use scp_model::{
    Digest,
    encryption::keys::KeyName,
    vm::hardware::{FirmwareStore, FirmwareStores, StoreContents},
};
use sha2::{Digest as _, Sha256};

use super::{FILE_BYTES_MAX, decrypt_variables, lacks_2023_cas};

const VARIABLES: &str = "variables";
const TPM: &str = "tpm";
const PASSPHRASE: &str = "passphrase";

/// Contents by file name. They are secret.
pub type FirmwareFiles = BTreeMap<String, Vec<u8>>;

fn file_name(kind: &str, bytes: &[u8]) -> String {
    format!("{kind}-{}", Digest(Sha256::digest(bytes).into()))
}

/// Converts the non-empty firmware stores to backup files. `key` is the VM's key.
pub fn to_files(stores: &FirmwareStores, key: KeyName, keys: &Keyring) -> io::Result<FirmwareFiles> {
    let variables = decrypt_variables(&stores.variables, key.project, keys)?;

    let mut files = Vec::new();
    for (kind, store) in [(VARIABLES, &variables), (TPM, &stores.tpm)] {
        if store.contents.0.is_empty() {
            continue;
        }
        files.push((kind, zstd::bulk::decompress(&store.contents.0, FILE_BYTES_MAX)?));
        if store.is_encrypted {
            files
                .push((PASSPHRASE, keys.passphrase_of_store(key, store).map_err(io::Error::other)?.to_vec()));
        }
    }
    Ok(files.into_iter().map(|(kind, bytes)| (file_name(kind, &bytes), bytes)).collect())
}

/// Converts backup files to firmware stores for `VmAction::RestoreFirmware`. `key` is that of the receiving
/// VM, which may be a new one.
pub fn from_files(files: &FirmwareFiles, key: KeyName, keys: &Keyring) -> io::Result<FirmwareStores> {
    let store = |bytes: &[u8]| {
        let contents = StoreContents(Arc::new(zstd::bulk::compress(bytes, zstd::DEFAULT_COMPRESSION_LEVEL)?));
        io::Result::Ok(FirmwareStore { contents, ..FirmwareStore::default() })
    };

    let mut stores = FirmwareStores::default();
    let mut passphrase = None;
    for (name, bytes) in files {
        match name.split('-').next().filter(|kind| file_name(kind, bytes) == *name) {
            Some(VARIABLES) => stores.variables = store(bytes)?,
            Some(TPM) => stores.tpm = store(bytes)?,
            Some(PASSPHRASE) => passphrase = Some(keys.wrap(key, bytes).map_err(io::Error::other)?),
            _ => return Err(io::Error::other(format!("the backup's firmware file {name} is damaged"))),
        }
    }

    stores.variables.lacks_2023_cas = lacks_2023_cas(&stores.variables.contents);
    stores.tpm.is_encrypted = passphrase.is_some();
    stores.tpm.passphrase = passphrase;
    Ok(stores)
}

#[cfg(test)]
mod tests {
    use scp_model::{ProjectId, ResourceId};

    use super::*;

    #[test]
    fn a_copy_of_a_vm_opens_the_tpm_state_of_the_original() {
        let [original, copy] = [1, 2]
            .map(|id| KeyName { project: ProjectId::from_u128(id), resource: ResourceId::from_u128(id) });
        let (keys, mut stores) = (Keyring::for_tests(), FirmwareStores::default());
        stores.tpm.contents = StoreContents(Arc::new(zstd::bulk::compress(b"state", 3).unwrap()));
        stores.tpm.is_encrypted = true;

        let mut files = to_files(&stores, original, &keys).unwrap();
        let restored = from_files(&files, copy, &keys).unwrap();
        let passphrase = keys.passphrase_of_store(copy, &restored.tpm).unwrap();
        assert_eq!(passphrase.to_vec(), keys.tpm_passphrase(original).unwrap().to_vec());
        assert_eq!(to_files(&restored, copy, &keys).unwrap(), files);

        files.values_mut().for_each(|bytes| bytes.truncate(1));
        assert!(from_files(&files, copy, &keys).is_err());
    }
}
