//! Detects a file's format from its bytes. File names and content types are never trusted.

use super::foreign::{Source, VHD_MAGIC};

/// The detected format of the data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detected {
    Qcow2,
    /// No known signature, so the file is a raw disk.
    Raw,
    Iso,
    Convertible(Source),
    /// A format that is not accepted.
    Foreign(Foreign),
}

/// A format that is recognised so that it can be rejected with advice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Foreign {
    /// The format's common name.
    pub name: &'static str,
    /// The command that converts the file to an image.
    pub remedy: &'static str,
}

struct Mark {
    at: usize,
    bytes: &'static [u8],
    foreign: Foreign,
}

const fn mark(at: usize, bytes: &'static [u8], name: &'static str, remedy: &'static str) -> Mark {
    Mark { at, bytes, foreign: Foreign { name, remedy } }
}

const SNAPSHOT: &str =
    "it needs its parent disk; delete the VM's snapshots in VMware, or export the VM as an OVA";
const WEB_PAGE: &str = "the download went wrong; fetch the image itself with `curl -fLO URL`";

/// Format signatures. Longer ones come first, which matters only where one signature could occur inside
/// another format's file.
const MARKS: &[Mark] = &[
    mark(0, b"QFI\xfb\0\0\0\x01", "qcow (version 1)", "qemu-img convert -f qcow -O qcow2 FILE IMAGE.qcow2"),
    mark(0, b"COWD", "a snapshot of a VMDK", SNAPSHOT),
    mark(0, b"\xbe\xba\xfe\xca\0\0\0\0", "a snapshot of a VMDK", SNAPSHOT),
    mark(
        0,
        b"# Disk DescriptorFile",
        "a VMDK descriptor, which points to other files",
        "upload the file that ends in -flat.vmdk, or export the VM as an OVA",
    ),
    mark(0, b"QED\0", "QED", "qemu-img convert -f qed -O qcow2 FILE IMAGE.qcow2"),
    mark(0, b"WithoutFreeSpace", "Parallels", "qemu-img convert -f parallels -O qcow2 FILE IMAGE.qcow2"),
    mark(0, b"WithouFreSpacExt", "Parallels", "qemu-img convert -f parallels -O qcow2 FILE IMAGE.qcow2"),
    mark(
        0,
        b"LUKS\xba\xbe",
        "LUKS",
        "decrypt it first: `cryptsetup open FILE NAME`, then copy /dev/mapper/NAME",
    ),
    mark(0, b"\x1f\x8b", "gzip", "gunzip FILE, then add the result (or `qemu-img convert` it)"),
    mark(0, b"\xfd7zXZ\0", "xz", "unxz FILE, then add the result (or `qemu-img convert` it)"),
    mark(0, b"BZh", "bzip2", "bunzip2 FILE, then add the result (or `qemu-img convert` it)"),
    mark(0, b"\x28\xb5\x2f\xfd", "zstd", "unzstd FILE, then add the result (or `qemu-img convert` it)"),
    mark(0, b"\x04\x22\x4d\x18", "lz4", "unlz4 FILE, then add the result (or `qemu-img convert` it)"),
    mark(0, b"PK\x03\x04", "zip", "unzip FILE, then add the disk in it (or `qemu-img convert` it)"),
    mark(0, b"7z\xbc\xaf\x27\x1c", "7-Zip", "7z x FILE, then add the disk in it (or `qemu-img convert` it)"),
    mark(
        257,
        b"ustar",
        "tar (an OVA perhaps)",
        "`scpctl vm import FILE`, or tar xf FILE and add the disk in it",
    ),
    mark(0, b"\x7fELF", "ELF program", "it is a program, not a disk"),
];

const CONVERTIBLE: [(usize, &[u8], Source); 4] = [
    (0, b"KDMV", Source::Vmdk),
    (0, b"vhdxfile", Source::Vhdx),
    (0, VHD_MAGIC, Source::Vhd),
    (64, b"\x7f\x10\xda\xbe", Source::Vdi),
];

/// Detects the format of a file that starts with `head`. A fixed VHD starts like a raw disk.
pub fn detect(head: &[u8]) -> Detected {
    let has_bytes_at = |at: usize, bytes: &[u8]| head.get(at..).is_some_and(|rest| rest.starts_with(bytes));
    if let Some((_, _, source)) = CONVERTIBLE.iter().find(|&&(at, bytes, _)| has_bytes_at(at, bytes)) {
        return Detected::Convertible(*source);
    }
    if let Some(mark) = MARKS.iter().find(|mark| has_bytes_at(mark.at, mark.bytes)) {
        return Detected::Foreign(mark.foreign);
    }

    if is_markup(head) {
        return Detected::Foreign(Foreign { name: "a web page (HTML or XML)", remedy: WEB_PAGE });
    }
    if head.starts_with(&super::qcow2::MAGIC) {
        return Detected::Qcow2;
    }

    // The first volume descriptor of ISO 9660 or of UDF, in sector 16.
    if has_bytes_at(0x8001, b"CD001") || has_bytes_at(0x8001, b"BEA01") {
        return Detected::Iso;
    }

    Detected::Raw
}

/// Whether the file starts with `<!DOCTYPE`, `<html`, `<?xml` or the like, possibly after empty lines or a
/// byte order mark.
fn is_markup(head: &[u8]) -> bool {
    let text = head.strip_prefix(b"\xef\xbb\xbf").unwrap_or(head).trim_ascii_start();
    match text {
        [b'<', b'!' | b'?', rest @ ..] => {
            rest.first().is_some_and(|byte| byte.is_ascii_alphabetic() || *byte == b'-')
        }
        [b'<', rest @ ..] => rest.iter().take(4).all(u8::is_ascii_alphabetic) && rest.len() >= 4,
        _ => false,
    }
}

/// Whether the data starts with text. A disk starts with boot code or zeros instead.
pub fn is_text(head: &[u8]) -> bool {
    const SAMPLE_BYTES: usize = 64;
    const TEXT_BYTES_MIN: usize = 8;
    let sample = &head[..head.len().min(SAMPLE_BYTES)];

    // Text that was padded to a full sector is still text.
    let end = sample.iter().position(|byte| *byte == 0).unwrap_or(sample.len());
    let text = &sample[..end];
    text.len() >= TEXT_BYTES_MIN
        && text.iter().all(|byte| byte.is_ascii_whitespace() || byte.is_ascii_graphic())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Enough bytes to include the signature at the highest offset, the ISO 9660 volume descriptor in sector 16.
    const HEAD_BYTES: usize = 34 << 10;

    #[test]
    fn every_foreign_format_is_named_with_the_way_out() {
        for mark in MARKS {
            let mut head = vec![0u8; HEAD_BYTES];
            head[mark.at..mark.at + mark.bytes.len()].copy_from_slice(mark.bytes);
            assert_eq!(detect(&head), Detected::Foreign(mark.foreign));
            assert!(!mark.foreign.remedy.is_empty());
        }
    }

    #[test]
    fn a_web_page_is_one_however_it_begins() {
        for page in [
            "<!DOCTYPE html>",
            "\n\n<!doctype html>",
            "\u{feff}<html>",
            "  <?xml version",
            "<HTML lang",
            "<!-- x",
        ] {
            assert!(
                matches!(detect(page.as_bytes()), Detected::Foreign(it) if it.remedy == WEB_PAGE),
                "{page}"
            );
        }

        for disk in [b"<\0\0\0".as_slice(), b"<", b"\n\n\0", b"\xeb\x63\x90\0"] {
            assert_eq!(detect(disk), Detected::Raw);
        }
        assert!(is_text(b"404: Not Found") && is_text(b"{\"message\":\"gone\"}\0\0\0"));
        assert!(!is_text(b"\xeb\x63\x90\x10\x8e\xd0\xbc") && !is_text(&[0; 512]) && !is_text(b""));
    }

    #[test]
    fn a_disk_without_marks_is_raw_and_qcow2_is_told_by_its_magic() {
        let mut disk = vec![0u8; HEAD_BYTES];
        disk[510..512].copy_from_slice(&[0x55, 0xaa]);
        assert_eq!(detect(&disk), Detected::Raw);
        assert_eq!(detect(b"QFI\xfb\0\0\0\x03"), Detected::Qcow2);
        assert_eq!(detect(b"QFI\xfb"), Detected::Qcow2);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(head: Vec<u8>) {
            let _ = detect(&head);
        }
    }
}
