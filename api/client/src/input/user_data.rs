//! Normalises the encoding and line endings of cloud-init user data saved on Windows. The content is not validated.
//!
//! cloud-init detects the format from the first bytes. With a byte order mark, or in UTF-16, cloud-init recognises no format and
//! ignores the data. A script whose lines end with a carriage return starts and fails.

use super::text;

/// Magic number of a gzip file, which is passed on unchanged.
const GZIP: &[u8] = b"\x1f\x8b";
const MARKS: [&[u8]; 3] = [b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff"];
/// Prefixes by which cloud-init recognises a script.
const SCRIPTS: [&str; 3] = ["#!", "#cloud-boothook", "#part-handler"];

/// User data in a form that cloud-init can read, with the repairs that were needed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserData {
    pub bytes: Vec<u8>,
    /// Human-readable list of the repairs made; each completes the phrase "its …".
    pub mended: Vec<&'static str>,
}

/// Normalises the encoding and line endings of user data. Data that needs no repair is returned unchanged.
pub fn read(bytes: Vec<u8>) -> UserData {
    let mut mended = Vec::new();
    if bytes.starts_with(GZIP) {
        return UserData { bytes, mended };
    }

    let is_marked = MARKS.iter().any(|mark| bytes.starts_with(mark));
    let is_script = |text: &[u8]| SCRIPTS.iter().any(|begin| text.starts_with(begin.as_bytes()));
    let has_returns = |text: &[u8]| text.windows(2).any(|pair| pair == b"\r\n");
    let Ok(text) = text::decode(&bytes) else { return UserData { bytes, mended } };
    let text = text.into_bytes();

    if is_marked {
        let utf8 = bytes.starts_with(MARKS[0]);
        mended.push(if utf8 {
            "byte order mark is left out"
        } else {
            "text is converted from UTF-16 to UTF-8"
        });
    }

    if is_script(&text) && has_returns(&bytes) {
        mended.push("lines end as Linux ends them");
    }

    let bytes = if mended.is_empty() { bytes } else { text };
    UserData { bytes, mended }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_as(given: &[u8]) -> (String, usize) {
        let read = read(given.to_vec());
        (String::from_utf8(read.bytes).expect("it is text"), read.mended.len())
    }

    #[test]
    fn what_windows_does_to_user_data_is_undone() {
        let script = "#!/bin/sh\necho olá\n";
        let windows = script.replace('\n', "\r\n");
        let utf16: Vec<u8> = format!("\u{feff}{windows}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(read_as(script.as_bytes()), (script.into(), 0));
        assert_eq!(read_as(windows.as_bytes()), (script.into(), 1));
        assert_eq!(read_as(format!("\u{feff}{script}").as_bytes()), (script.into(), 1));
        assert_eq!(read_as(&utf16), (script.into(), 1), "one remark about the encoding says it");
        assert_eq!(read_as("\u{feff}#cloud-config\n{}\n".as_bytes()), ("#cloud-config\n{}\n".into(), 1));
    }

    #[test]
    fn what_cloud_init_reads_as_it_is_is_passed_on_as_it_is() {
        for same in [
            b"#cloud-config\r\nruncmd: []\r\n".as_slice(),
            b"Content-Type: multipart/mixed; boundary=\"part\"\r\nMIME-Version: 1.0\r\n\r\n",
            b"\x1f\x8b\x08\0\0\0\0\0",
            b"",
            b"\xff\xff\0\0 any other bytes",
        ] {
            assert_eq!(read(same.to_vec()), UserData { bytes: same.to_vec(), mended: vec![] });
        }
    }
}
