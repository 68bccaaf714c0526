//! The values of `disk_format`, and the check that an upload has the format that its client declared.

use std::io;

use futures::{StreamExt, TryStreamExt, stream};
use scp_backend::ByteStream;
use scp_model::image::ImageFormat;

use crate::{Fault, Result};

const QCOW2_MAGIC: &[u8] = b"QFI\xfb";
const VHD_MAGIC: &[u8] = b"conectix";
const VHD_FOOTER_BYTES: usize = 512;

#[derive(Debug, Clone, Copy)]
pub(super) struct Declared {
    pub(super) name: &'static str,
    /// Magic numbers. The file must have one of them at offset `mark_at`.
    marks: &'static [&'static [u8]],
    mark_at: usize,
    pub(super) stored: ImageFormat,
    pub(super) is_converted: bool,
}

const fn converted(name: &'static str, mark_at: usize, marks: &'static [&'static [u8]]) -> Declared {
    Declared { name, marks, mark_at, stored: ImageFormat::Qcow2, is_converted: true }
}

pub(super) const FORMATS: [Declared; 7] = [
    Declared {
        name: "qcow2",
        marks: &[QCOW2_MAGIC],
        mark_at: 0,
        stored: ImageFormat::Qcow2,
        is_converted: false,
    },
    Declared { name: "raw", marks: &[], mark_at: 0, stored: ImageFormat::Raw, is_converted: false },
    Declared {
        name: "iso",
        marks: &[b"CD001", b"BEA01"],
        mark_at: 0x8001,
        stored: ImageFormat::Iso,
        is_converted: false,
    },
    // Also accept the unsupported VMDK variants `COWD` and `# Disk`, so that the image store can explain why it refuses them.
    converted("vmdk", 0, &[b"KDMV", b"COWD", b"# Disk"]),
    // A fixed VHD has its magic number only at the end.
    converted("vhd", 0, &[]),
    converted("vhdx", 0, &[b"vhdxfile"]),
    converted("vdi", 64, &[b"\x7f\x10\xda\xbe"]),
];

impl Declared {
    pub(super) fn named(name: &str) -> Option<Self> {
        FORMATS.into_iter().find(|format| format.name == name)
    }

    /// Passes the stream through, and fails unless it has this format's magic number.
    pub(super) async fn check(self, bytes: ByteStream) -> Result<ByteStream> {
        let longest_mark = self.marks.iter().map(|mark| mark.len()).max();
        // A format without a magic number is still compared with that of qcow2.
        let needed = self.mark_at + longest_mark.unwrap_or(QCOW2_MAGIC.len());
        let mut bytes = bytes.fuse();
        let mut start = Vec::new();
        while start.len() < needed {
            let broken = |error| Fault::bad_request(format!("The image's data did not arrive: {error}."));
            let Some(more) = bytes.try_next().await.map_err(broken)? else { break };
            start.extend_from_slice(&more);
        }

        let name = self.name;
        let marked = start.get(self.mark_at..).unwrap_or_default();

        if self.stored == ImageFormat::Raw && start.starts_with(QCOW2_MAGIC) {
            let why = "The data is in the format qcow2, not raw. Create the image with --disk-format qcow2.";
            return Err(Fault::new(415, why));
        }

        if !self.marks.is_empty() && !self.marks.iter().any(|mark| marked.starts_with(mark)) {
            let why =
                format!("The data is not in the format {name}. Create the image with its own --disk-format.");
            return Err(Fault::new(415, why));
        }

        let bytes = Box::pin(stream::iter([Ok(start.into())]).chain(bytes));
        Ok(if name == "vhd" { with_vhd_footer(bytes) } else { bytes })
    }
}

/// Passes the bytes through, and fails at the end if the footer is missing, because a truncated fixed VHD
/// would pass for a raw disk.
fn with_vhd_footer(bytes: ByteStream) -> ByteStream {
    Box::pin(stream::try_unfold((bytes, Vec::new()), |state| async move {
        let (mut bytes, mut tail) = state;
        let Some(more) = bytes.try_next().await? else {
            if tail.starts_with(VHD_MAGIC) {
                return Ok(None);
            }
            return Err(io::Error::other("it has no VHD footer, so it is truncated or in another format"));
        };

        // Keep only the last bytes that have passed, which may be the footer.
        tail.extend_from_slice(&more[more.len().saturating_sub(VHD_FOOTER_BYTES)..]);
        tail.drain(..tail.len().saturating_sub(VHD_FOOTER_BYTES));
        Ok(Some((more, (bytes, tail))))
    }))
}
