//! Detects whether a disk boots with BIOS or UEFI. An unbootable disk gives a running VM with a silent console.

use std::{fs::File, io::Read, path::Path};

use scp_model::{
    ImageId, Text,
    image::{Firmware, ImageFormat},
};

use super::{
    Images,
    second_opinion::{copy_beginning, installed},
    store::{Kind, Storage},
};

/// Number of leading bytes that covers the signatures of all file systems.
pub const BEGINNING_BYTES: usize = 128 << 10;
/// Size of the executable part of the first sector; the partition table follows it.
const BOOT_CODE_BYTES: usize = 440;

/// File systems, each with the offset and bytes of its signature.
const FILE_SYSTEMS: [(usize, &[u8], &str); 5] = [
    (0x438, b"\x53\xef", "an ext4 file system"),
    (0, b"XFSB", "an XFS file system"),
    (0, b"hsqs", "a squashfs"),
    (0x1_0040, b"_BHRfS_M", "a btrfs file system"),
    (0x400, b"\x10\x20\xf5\xf2", "an F2FS file system"),
];

/// The offset of the entries in a UEFI partition table. The next constant is the size of each.
const ENTRIES_AT: usize = 1024;
const ENTRY_BYTES: usize = 128;
/// The GPT type of the EFI system partition, in its on-disk byte order.
const EFI_PARTITION: &[u8] = b"\x28\x73\x2a\xc1\x1f\xf8\xd2\x11\xba\x4b\x00\xa0\xc9\x3e\xc9\x3b";
/// The MBR type of the EFI system partition, followed by the offsets of the MBR's type fields.
const EFI_TYPE: u8 = 0xef;
const TYPES_AT: [usize; 4] = [450, 466, 482, 498];

/// Returns the firmware that can boot a disk, judging by its first bytes, or why none can. BIOS is chosen if
/// both can.
pub fn firmware(disk: &[u8]) -> Result<Firmware, Text> {
    let has_mark_at = |at: usize, mark: &[u8]| disk.get(at..).is_some_and(|rest| rest.starts_with(mark));
    let has_code = disk.iter().take(BOOT_CODE_BYTES).any(|byte| *byte != 0);
    let has_table = has_mark_at(510, b"\x55\xaa");
    if has_table && has_code {
        return Ok(Firmware::Bios);
    }
    if let Some((_, _, name)) = FILE_SYSTEMS.iter().find(|(at, mark, _)| has_mark_at(*at, mark)) {
        return Err(format!("it is {name} alone, without a boot loader").into());
    }

    let entries = disk.get(ENTRIES_AT..).unwrap_or_default();
    let has_efi_partition = match has_mark_at(512, b"EFI PART") {
        true => entries.chunks(ENTRY_BYTES).any(|entry| entry.starts_with(EFI_PARTITION)),
        false => has_table && TYPES_AT.iter().any(|at| disk.get(*at) == Some(&EFI_TYPE)),
    };

    match has_efi_partition {
        true => Ok(Firmware::Uefi),
        false => Err("it has no boot loader in its first sector, and no partition for UEFI".into()),
    }
}

impl Images {
    /// The firmware that boots a local image, or why none does; `None` if that cannot be determined.
    pub async fn firmware(&self, image: ImageId) -> Option<Result<Firmware, Text>> {
        let found = self.on_disk("looking at an image", move |store| {
            let held = store.record(Kind::Held, image)?;
            let Some(content) = held else { return Ok(None) };
            let base = store.base_path(content.digest);
            let storage = if base.is_symlink() { Storage::Encrypted } else { Storage::Plain };
            Ok(Some((base, content.format, store.temporary(storage, BEGINNING_BYTES as u64)?)))
        });

        let (path, format, temporary) = found.await.ok()??;
        let beginning = match format {
            ImageFormat::Raw => path,
            // A CD boots from its El Torito catalog, with either firmware.
            ImageFormat::Iso => return None,
            ImageFormat::Qcow2 if !installed("qemu-img") => return None,
            ImageFormat::Qcow2 => {
                copy_beginning(&path, temporary.path()).await?;
                temporary.path().to_owned()
            }
        };
        Some(firmware(&read(&beginning).ok()?))
    }
}

fn read(path: &Path) -> std::io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(BEGINNING_BYTES as u64).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn disk(marks: &[(usize, &[u8])]) -> Vec<u8> {
        let mut disk = vec![0; BEGINNING_BYTES];
        marks.iter().for_each(|(at, mark)| disk[*at..at + mark.len()].copy_from_slice(mark));
        disk
    }

    #[test]
    fn what_starts_a_disk_is_told_or_why_nothing_does() {
        let (code, table) = ((0, b"\xeb\x63\x90".as_slice()), (510, b"\x55\xaa".as_slice()));
        let (gpt, efi) = ((512, b"EFI PART".as_slice()), (ENTRIES_AT + 2 * ENTRY_BYTES, EFI_PARTITION));
        for marks in [vec![code, table], vec![code, table, gpt, efi]] {
            assert_eq!(firmware(&disk(&marks)), Ok(Firmware::Bios), "{marks:?}");
        }

        for marks in [vec![table, gpt, efi], vec![table, (466, [EFI_TYPE].as_slice())]] {
            assert_eq!(firmware(&disk(&marks)), Ok(Firmware::Uefi), "{marks:?}");
        }

        for (marks, expected) in [
            (vec![table, gpt], "no partition for UEFI"),
            (vec![(0x438, b"\x53\xef".as_slice())], "ext4"),
            (vec![(0, b"hsqs".as_slice())], "squashfs"),
            (vec![table], "no boot loader"),
            (vec![], "no boot loader"),
        ] {
            let told = firmware(&disk(&marks)).expect_err("nothing starts it");
            assert!(told.contains(expected), "{told}");
        }

        assert!(firmware(b"").is_err());
    }
}
