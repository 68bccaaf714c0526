//! Detects a file's format from its bytes. File names and content types are never trusted.

/// A fixed VHD is told by its last sector only.
pub const TAIL_BYTES: usize = 512;

/// What the bytes are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Detected {
    Qcow2,
    /// No mark of anything else: a plain disk.
    Raw,
    /// Something that is not taken in.
    Foreign(Foreign),
}

/// A format that is recognised in order to be refused with advice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Foreign {
    /// What people call it.
    pub name: &'static str,
    /// The command that makes an image of it.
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

const INSTALLER: &str =
    "it is an installation medium, not a disk: take the vendor's cloud image, or install it to a disk first";
const WEB_PAGE: &str = "the download went wrong; fetch the image itself with `curl -fLO URL`";

/// Order matters only where one mark could stand inside another format's file: longer marks first.
const MARKS: &[Mark] = &[
    mark(0, b"QFI\xfb\0\0\0\x01", "qcow (version 1)", "qemu-img convert -f qcow -O qcow2 FILE IMAGE.qcow2"),
    mark(0, b"KDMV", "VMDK", "qemu-img convert -f vmdk -O qcow2 FILE IMAGE.qcow2"),
    mark(0, b"COWD", "VMDK (ESX)", "qemu-img convert -f vmdk -O qcow2 FILE IMAGE.qcow2"),
    mark(
        0,
        b"# Disk DescriptorFile",
        "VMDK descriptor",
        "qemu-img convert -f vmdk -O qcow2 FILE IMAGE.qcow2",
    ),
    mark(0, b"vhdxfile", "VHDX", "qemu-img convert -f vhdx -O qcow2 FILE IMAGE.qcow2"),
    mark(0, b"conectix", "VHD", "qemu-img convert -f vpc -O qcow2 FILE IMAGE.qcow2"),
    mark(64, b"\x7f\x10\xda\xbe", "VDI", "qemu-img convert -f vdi -O qcow2 FILE IMAGE.qcow2"),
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
    mark(257, b"ustar", "tar (an OVA perhaps)", "tar xf FILE, then `qemu-img convert` the disk in it"),
    mark(0, b"\x7fELF", "ELF program", "it is a program, not a disk"),
    mark(0x8001, b"CD001", "ISO 9660", INSTALLER),
];

/// What a file is that begins with `head` and ends with `tail`.
pub fn detect(head: &[u8], tail: &[u8]) -> Detected {
    let stands =
        |at: usize, bytes: &[u8], within: &[u8]| within.get(at..).is_some_and(|b| b.starts_with(bytes));
    if let Some(mark) = MARKS.iter().find(|mark| stands(mark.at, mark.bytes, head)) {
        return Detected::Foreign(mark.foreign);
    }
    if is_markup(head) {
        return Detected::Foreign(Foreign { name: "a web page (HTML or XML)", remedy: WEB_PAGE });
    }
    if head.starts_with(&super::qcow2::MAGIC) {
        return Detected::Qcow2;
    }
    if tail.len() >= TAIL_BYTES && stands(tail.len() - TAIL_BYTES, b"conectix", tail) {
        let remedy = "qemu-img convert -f vpc -O qcow2 FILE IMAGE.qcow2";
        return Detected::Foreign(Foreign { name: "VHD (fixed)", remedy });
    }
    Detected::Raw
}

/// `<!DOCTYPE`, `<html`, `<?xml` and the like, also below empty lines or behind a byte order mark.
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

/// Whether it begins with words. A disk begins with a program, or with nothing.
pub fn is_text(head: &[u8]) -> bool {
    const WORDS_BYTES: usize = 64;
    let words = &head[..head.len().min(WORDS_BYTES)];
    // What was filled up to a whole sector is text all the same.
    let words = &words[..words.iter().position(|byte| *byte == 0).unwrap_or(words.len())];
    words.len() >= 8 && words.iter().all(|byte| byte.is_ascii_whitespace() || (b' '..0x7f).contains(byte))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The farthest mark is an ISO 9660 volume descriptor in sector 16.
    const HEAD_BYTES: usize = 34 << 10;

    #[test]
    fn every_foreign_format_is_named_with_the_way_out() {
        for mark in MARKS {
            let mut head = vec![0u8; HEAD_BYTES];
            head[mark.at..mark.at + mark.bytes.len()].copy_from_slice(mark.bytes);
            assert_eq!(detect(&head, &[]), Detected::Foreign(mark.foreign));
            assert!(!mark.foreign.remedy.is_empty());
        }
        let mut tail = [0u8; TAIL_BYTES];
        tail[..8].copy_from_slice(b"conectix");
        assert!(matches!(detect(&[0; 64], &tail), Detected::Foreign(Foreign { name: "VHD (fixed)", .. })));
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
                matches!(detect(page.as_bytes(), &[]), Detected::Foreign(it) if it.remedy == WEB_PAGE),
                "{page}"
            );
        }
        for disk in [b"<\0\0\0".as_slice(), b"<", b"\n\n\0", b"\xeb\x63\x90\0"] {
            assert_eq!(detect(disk, &[]), Detected::Raw);
        }
        assert!(is_text(b"404: Not Found") && is_text(b"{\"message\":\"gone\"}\0\0\0"));
        assert!(!is_text(b"\xeb\x63\x90\x10\x8e\xd0\xbc") && !is_text(&[0; 512]) && !is_text(b""));
    }

    #[test]
    fn a_disk_without_marks_is_raw_and_qcow2_is_told_by_its_magic() {
        let mut disk = vec![0u8; HEAD_BYTES];
        disk[510..512].copy_from_slice(&[0x55, 0xaa]);
        assert_eq!(detect(&disk, &[]), Detected::Raw);
        assert_eq!(detect(b"QFI\xfb\0\0\0\x03", &[]), Detected::Qcow2);
        assert_eq!(detect(b"QFI\xfb", &[]), Detected::Qcow2);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(head: Vec<u8>, tail: Vec<u8>) {
            let _ = detect(&head, &tail);
        }
    }
}
