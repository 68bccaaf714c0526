//! Checks the headers of other hypervisors' disks and of ISO images, for faults that `qemu-img` does not report.
//!
//! `qemu-img` reads a differencing VHD as if its parent were zeros, reads one extent of a split VMDK as a whole disk, and
//! opens the files that a VMDK's descriptor names.

use super::refusal::Refusal;

/// Number of leading bytes that are inspected: enough for each header, and for the descriptor inside a VMDK.
pub const HEAD_BYTES: usize = 64 << 10;
const SECTOR_BYTES: usize = 512;
pub const VHD_MAGIC: &[u8] = b"conectix";
const VHD_FIXED: u32 = 2;
const VHD_DYNAMIC: u32 = 3;
/// Offsets of fields in a VHD's footer, with a copy of which a dynamic VHD starts.
const VHD_SIZE_AT: usize = 48;
const VHD_TYPE_AT: usize = 60;
/// Offsets of fields in the headers of the other formats.
const VDI_TYPE_AT: usize = 76;
const VMDK_CAPACITY_AT: usize = 12;
const VMDK_DESCRIPTOR_SECTOR_AT: usize = 28;

/// A format that is converted to qcow2.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    Vmdk,
    /// A dynamic VHD. A fixed VHD needs no conversion: see [`vhd_footer_bytes`].
    Vhd,
    Vhdx,
    Vdi,
}

impl Source {
    pub fn name(self) -> &'static str {
        match self {
            Self::Vmdk => "VMDK",
            Self::Vhd => "VHD",
            Self::Vhdx => "VHDX",
            Self::Vdi => "VDI",
        }
    }

    /// Refuses a file with this beginning if it is not a whole disk.
    pub fn check(self, head: &[u8]) -> Result<(), Refusal> {
        if head.len() < 2 * SECTOR_BYTES {
            return Err(self.truncated());
        }

        match self {
            Self::Vmdk => check_vmdk(head),
            Self::Vhd if field(head, VHD_TYPE_AT).map(u32::from_be_bytes) != Some(VHD_DYNAMIC) => {
                Err(self.has_parent())
            }
            // 1 is dynamic and 2 is static.
            Self::Vdi if !matches!(field(head, VDI_TYPE_AT).map(u32::from_le_bytes), Some(1 | 2)) => {
                Err(self.has_parent())
            }
            Self::Vhd | Self::Vdi | Self::Vhdx => Ok(()),
        }
    }

    pub fn has_parent(self) -> Refusal {
        let merge = match self {
            Self::Vmdk => "delete the VM's snapshots in VMware, or export the VM as an OVA",
            Self::Vhd | Self::Vhdx => {
                "delete the VM's checkpoints in Hyper-V, or merge the disk with Merge-VHD"
            }
            Self::Vdi => "merge it with `VBoxManage clonemedium FILE WHOLE.vdi`",
        };

        let why =
            format!("this {} holds only the changes to a parent disk in another file: {merge}", self.name());
        Refusal::new("image_backing_file", why)
    }

    pub fn truncated(self) -> Refusal {
        truncated(self.name())
    }
}

fn truncated(name: &str) -> Refusal {
    let why = format!("the {name} file is truncated: data is missing at its end. Copy or export it again");
    Refusal::new("image_corrupt", why)
}

fn field<const N: usize>(bytes: &[u8], at: usize) -> Option<[u8; N]> {
    bytes.get(at..)?.first_chunk().copied()
}

/// The text of the descriptor inside a VMDK; empty if there is none in `head`.
fn vmdk_descriptor(head: &[u8]) -> &[u8] {
    let sector = field(head, VMDK_DESCRIPTOR_SECTOR_AT).map_or(0, u64::from_le_bytes);
    if sector == 0 {
        return &[];
    }

    let start = usize::try_from(sector).unwrap_or(usize::MAX).saturating_mul(SECTOR_BYTES);
    let padded = head.get(start..).unwrap_or_default();
    padded.split(|byte| *byte == 0).next().unwrap_or_default()
}

fn check_vmdk(head: &[u8]) -> Result<(), Refusal> {
    let capacity = field(head, VMDK_CAPACITY_AT).map_or(0, u64::from_le_bytes);
    let text = String::from_utf8_lossy(vmdk_descriptor(head));
    let value = |key: &str| {
        let mut pairs = text.lines().filter_map(|line| line.split_once('='));
        let (_, value) = pairs.find(|(name, _)| name.trim() == key)?;
        Some(value.trim().trim_matches('"'))
    };

    let has_parent = value("parentCID").is_some_and(|id| !id.eq_ignore_ascii_case("ffffffff"));
    if has_parent || value("parentFileNameHint").is_some() {
        return Err(Source::Vmdk.has_parent());
    }

    // Require a capacity: without one, QEMU treats the file as a descriptor and opens the extents that it
    // lists.
    match value("createType") {
        Some("monolithicSparse" | "streamOptimized") if capacity > 0 => Ok(()),
        Some(_) | None => Err(Refusal::new(
            "image_external_data",
            "this VMDK is one part of a disk in several files: export the VM as an OVA, or join the parts with \
             `qemu-img convert -f vmdk -O qcow2 DESCRIPTOR.vmdk IMAGE.qcow2`",
        )),
    }
}

/// A fixed VHD is a raw disk and a footer. Returns the footer's length for a file that ends with `tail`, or 0 without a footer.
pub fn vhd_footer_bytes(tail: &[u8], file_bytes: u64) -> Result<usize, Refusal> {
    let Some(footer) = tail.last_chunk::<SECTOR_BYTES>().filter(|footer| footer.starts_with(VHD_MAGIC))
    else {
        return Ok(0);
    };

    let is_fixed = field(footer, VHD_TYPE_AT).map(u32::from_be_bytes) == Some(VHD_FIXED);
    let disk_bytes = field(footer, VHD_SIZE_AT).map_or(0, u64::from_be_bytes);
    if is_fixed && file_bytes.checked_sub(SECTOR_BYTES as u64) == Some(disk_bytes) {
        return Ok(SECTOR_BYTES);
    }

    let why = "the file ends like a VHD, but its footer describes another disk. Copy or export it again";
    Err(Refusal::new("image_corrupt", why))
}

/// Refuses an ISO image that is shorter than its primary volume descriptor states.
pub fn check_iso(head: &[u8], file_bytes: u64) -> Result<(), Refusal> {
    const PRIMARY: usize = 0x8000;
    const BLOCKS_AT: usize = PRIMARY + 80;
    const BLOCK_BYTES_AT: usize = PRIMARY + 128;

    let blocks = field(head, BLOCKS_AT).map_or(0, u32::from_le_bytes);
    let block_bytes = field(head, BLOCK_BYTES_AT).map_or(0, u16::from_le_bytes);
    let is_primary = field(head, PRIMARY) == Some(*b"\x01CD001");
    let is_short = is_primary && file_bytes < u64::from(blocks) * u64::from(block_bytes);
    if is_short || !file_bytes.is_multiple_of(SECTOR_BYTES as u64) { Err(truncated("ISO")) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn arbitrary_headers_never_panic(head in prop::collection::vec(any::<u8>(), 0..2048), file_bytes: u64) {
            for source in [Source::Vmdk, Source::Vhd, Source::Vhdx, Source::Vdi] {
                let _ = source.check(&head);
            }
            let _ = (vhd_footer_bytes(&head, file_bytes), check_iso(&head, file_bytes));
        }
    }
}
