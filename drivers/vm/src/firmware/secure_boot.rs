//! Adds Microsoft's CAs of 2023 to the UEFI variables, because Debian's `ovmf` has only those of 2011.
//!
//! `virtfw-libefi` supplies the certificates and the format of `db` and `KEK`. It does not read OVMF's flash file:
//!
//! ```text
//! volume header │ store header │ variable │ variable │ … │ erased bytes │ (end of the store) OVMF's scratch space
//! variable:  mark (2) state (1) … name's size (4, at 36) data's size (4) vendor (16) name data, padded to 4 bytes
//! ```
//!
//! # Guarantees
//! - Every other variable keeps its bytes.
//! - A CA is added only beside its predecessor, so a guest with its owner's keys gains no trust in Microsoft.

use virtfw_libefi::{efivar::sigdb::EfiSigList, guids, sb::certs};

/// The variables with which libvirt would start a new guest with Secure Boot.
pub(super) const TEMPLATE: &str = "/usr/share/OVMF/OVMF_VARS_4M.ms.fd";

/// Each CA of 2011, and a successor.
const DB: [(&[u8], &[u8]); 3] = [
    (certs::MICROSOFT_DB_WINDOWS_2011, certs::MICROSOFT_DB_WINDOWS_2023),
    (certs::MICROSOFT_DB_UEFI_2011, certs::MICROSOFT_DB_UEFI_2023),
    (certs::MICROSOFT_DB_UEFI_2011, certs::MICROSOFT_DB_UEFI_ROM_2023),
];
const KEK: [(&[u8], &[u8]); 1] = [(certs::MICROSOFT_KEK_2011, certs::MICROSOFT_KEK_2023)];

/// Where the volume header states its own size.
const VOLUME_HEADER_SIZE_AT: usize = 48;
/// The GUID that begins a store of authenticated variables. The store's size follows it.
const STORE_GUID: [u8; 16] = uuid::uuid!("aaf32c78-947b-439a-a180-2e144ec37792").to_bytes_le();
const STORE_HEADER_BYTES: usize = 28;

const MARK: [u8; 2] = [0xaa, 0x55];
const STATE_AT: usize = 2;
const NAME_SIZE_AT: usize = 36;
const DATA_SIZE_AT: usize = 40;
const VENDOR_AT: usize = 44;
const NAME_AT: usize = 60;
/// The states of a variable that OVMF may read: added, and about to be replaced.
const LIVE_STATES: [u8; 2] = [0x3f, 0x3e];
const ERASED: u8 = 0xff;

/// The flash file with the CAs of 2023, and without deleted variables. `None` if it is damaged or full.
pub(super) fn with_2023_cas(flash: &[u8]) -> Option<Vec<u8>> {
    let store_at = usize::from(u16::from_le_bytes(*flash.get(VOLUME_HEADER_SIZE_AT..)?.first_chunk()?));
    if !flash.get(store_at..)?.starts_with(&STORE_GUID) {
        return None;
    }
    let store_end = store_at + size_at(flash, store_at + STORE_GUID.len())?;
    let variables_at = store_at + STORE_HEADER_BYTES;

    let mut rest = flash.get(variables_at..store_end)?;
    let mut updated = flash[..variables_at].to_vec();
    while rest.starts_with(&MARK) {
        // A power cut has left only a header. OVMF ignores its sizes, and writes the next variable right behind it.
        if rest.get(STATE_AT) == Some(&ERASED) {
            rest = rest.get(NAME_AT..)?;
            continue;
        }

        let data_at = NAME_AT + size_at(rest, NAME_SIZE_AT)?;
        let variable = rest.get(..data_at + size_at(rest, DATA_SIZE_AT)?)?;
        rest = rest.get(variable.len().next_multiple_of(4)..).unwrap_or_default();
        if !LIVE_STATES.contains(&variable[STATE_AT]) {
            continue;
        }

        let (header, data) = variable.split_at(data_at);
        let added = missing_cas(&header[VENDOR_AT..], data);
        let data_size = u32::try_from(data.len() + added.len()).ok()?;
        updated.extend(&header[..DATA_SIZE_AT]);
        updated.extend(data_size.to_le_bytes());
        updated.extend(&variable[VENDOR_AT..]);
        updated.extend(added);
        updated.resize(updated.len().next_multiple_of(4), ERASED);
    }

    if updated.len() > store_end || rest.iter().any(|byte| *byte != ERASED) {
        return None;
    }
    updated.resize(store_end, ERASED);
    updated.extend(&flash[store_end..]);
    Some(updated)
}

fn size_at(bytes: &[u8], at: usize) -> Option<usize> {
    usize::try_from(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?)).ok()
}

/// The signature lists to append to a variable's `data`. `id` is its vendor and its name.
fn missing_cas(id: &[u8], data: &[u8]) -> Vec<u8> {
    let successions: &[(&[u8], &[u8])] = if id == id_of(guids::EfiImageSecurityDatabase.to_bytes(), "db") {
        &DB
    } else if id == id_of(guids::EfiGlobalVariable.to_bytes(), "KEK") {
        &KEK
    } else {
        &[]
    };

    let mut lists = Vec::new();
    for (old, new) in successions {
        if contains(data, old) && !contains(data, new) {
            lists.extend(Vec::<u8>::from(&EfiSigList::new_x509_from_der(&guids::MicrosoftVendor, new)));
        }
    }
    lists
}

fn id_of(vendor: [u8; 16], name: &str) -> Vec<u8> {
    vendor.into_iter().chain(name.encode_utf16().chain([0]).flat_map(u16::to_le_bytes)).collect()
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

#[cfg(test)]
mod tests {
    use virtfw_libefi::efivar::sigdb::EfiSigDB;

    use super::*;

    const STORE_AT: usize = 72;

    fn variable(id: &[u8], state: u8, cas: &[&[u8]]) -> Vec<u8> {
        let lists = cas.iter().map(|ca| EfiSigList::new_x509_from_der(&guids::MicrosoftVendor, ca));
        let data: Vec<u8> = lists.flat_map(|list| Vec::<u8>::from(&list)).collect();
        assert!(EfiSigDB::new_from_bytes(&data).is_some());

        let mut bytes = vec![0xaa, 0x55, state];
        bytes.resize(NAME_SIZE_AT, 7);
        bytes.extend(u32::try_from(id.len() - 16).unwrap().to_le_bytes());
        bytes.extend(u32::try_from(data.len()).unwrap().to_le_bytes());
        bytes.extend([id, data.as_slice()].concat());
        bytes.resize(bytes.len().next_multiple_of(4), ERASED);
        bytes
    }

    fn flash(store_bytes: u16, variables: &[&[u8]]) -> Vec<u8> {
        let mut bytes = vec![0; STORE_AT];
        bytes[VOLUME_HEADER_SIZE_AT] = 72;
        bytes.extend(STORE_GUID);
        bytes.extend(u32::from(store_bytes).to_le_bytes());
        bytes.resize(STORE_AT + STORE_HEADER_BYTES, 0);
        bytes.extend(variables.concat());
        bytes.resize(STORE_AT + usize::from(store_bytes), ERASED);
        bytes.extend(b"scratch");
        bytes
    }

    #[test]
    fn the_cas_of_2023_are_added_once_beside_those_of_2011_and_other_variables_stay() {
        let db = id_of(guids::EfiImageSecurityDatabase.to_bytes(), "db");
        let kek = id_of(guids::EfiGlobalVariable.to_bytes(), "KEK");
        let other = variable(&id_of([1; 16], "db"), 0x3f, &[DB[0].0]);
        let deleted = variable(&db, 0x3c, &[DB[0].0]);

        let old_db = variable(&db, 0x3f, &[DB[0].0, DB[1].0]);
        let old_kek = variable(&kek, 0x3f, &[KEK[0].0]);
        let new_db = variable(&db, 0x3f, &[DB[0].0, DB[1].0, DB[0].1, DB[1].1, DB[2].1]);
        let new_kek = variable(&kek, 0x3f, &[KEK[0].0, KEK[0].1]);
        let old = flash(30_000, &[&deleted, &old_db, &other, &old_kek]);
        let new = flash(30_000, &[&new_db, &other, &new_kek]);
        assert!(with_2023_cas(&old).as_ref() == Some(&new));
        assert!(with_2023_cas(&new).as_ref() == Some(&new));

        let torn = &variable(&db, ERASED, &[&[0; 20_000]])[..NAME_AT];
        let after_power_cut = flash(30_000, &[torn, &old_db, &other, &old_kek]);
        assert!(with_2023_cas(&after_power_cut).as_ref() == Some(&new));

        let owners = flash(30_000, &[&variable(&db, 0x3f, &[b"own"])]);
        assert!(with_2023_cas(&owners).as_ref() == Some(&owners));

        assert!(with_2023_cas(&flash(4_000, &[&old_db])).is_none(), "it is full");
        assert!(with_2023_cas(&old[..2_000]).is_none(), "it is truncated");
    }
}
