//! Decodes and normalises external text.
//!
//! Windows editors start a file with a byte order mark, or write UTF-16; some end lines with a carriage return. macOS enters
//! `é` as two characters where Linux enters one. Text copied from web pages contains non-standard spaces and invisible
//! characters.
//!
//! A text is UTF-8 unless its byte order mark says otherwise. No encoding is guessed.

use std::{
    borrow::Cow,
    fmt::Write as _,
    io::{self, BufRead, BufReader, Cursor, Read},
};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};
use unicode_normalization::UnicodeNormalization;

/// The byte order mark, as a character.
const MARK: char = '\u{feff}';

/// Why bytes are not valid text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    #[error("it is not text, or it is UTF-16 that is damaged or lacks its byte order mark")]
    Binary,
    #[error(
        "it is not UTF-8: the byte {byte:#04x} in line {line} is none of its letters. Save it as UTF-8, or convert \
         it: iconv -f WINDOWS-1252 -t UTF-8 FILE"
    )]
    OtherEncoding { line: usize, byte: u8 },
}

/// Decodes a file's bytes to UTF-8 with Unix line endings.
///
/// # Errors
/// If the bytes are not text, or are in another encoding.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    let (text, encoding, is_malformed) = UTF_8.decode(bytes);
    if text.contains('\0') || (is_malformed && encoding != UTF_8) {
        return Err(TextError::Binary);
    }

    if is_malformed {
        let offset = Encoding::utf8_valid_up_to(bytes);
        let line = bytes[..offset].iter().filter(|byte| **byte == b'\n').count() + 1;
        return Err(TextError::OtherEncoding { line, byte: bytes[offset] });
    }
    Ok(unix_lines(&text))
}

/// Decodes a file that is only searched. Invalid bytes become U+FFFD, so the ASCII in a Latin-1 file remains.
pub fn decode_lossy(bytes: &[u8]) -> Cow<'_, str> {
    UTF_8.decode(bytes).0
}

/// Decodes a stream that has a byte order mark of UTF-16, and removes that of UTF-8. All other bytes pass unchanged,
/// because a dump can hold binary values.
///
/// # Errors
/// If the stream cannot be read. Invalid UTF-16 is an error of the returned reader.
pub fn decode_stream<'a>(mut input: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut start = Vec::new();
    input.by_ref().take(MARK.len_utf8() as u64).read_to_end(&mut start)?;
    let (encoding, mark_length) = Encoding::for_bom(&start).unwrap_or((UTF_8, 0));
    let rest = Cursor::new(start.split_off(mark_length)).chain(input);
    if encoding == UTF_8 {
        return Ok(Box::new(rest));
    }

    let decoder = Some(encoding.new_decoder_without_bom_handling());
    Ok(Box::new(Utf16Reader { input: BufReader::new(rest), decoder, decoded: Cursor::default() }))
}

/// Converts UTF-16 to UTF-8. Unlike `encoding_rs_io`, it never replaces invalid input.
struct Utf16Reader<R> {
    input: R,
    /// `None` after the end of the input.
    decoder: Option<Decoder>,
    decoded: Cursor<String>,
}

impl<R: BufRead> Read for Utf16Reader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        const BLOCK_BYTES: usize = 16 << 10;

        while self.decoded.fill_buf()?.is_empty()
            && let Some(decoder) = &mut self.decoder
        {
            let bytes = self.input.fill_buf()?;
            let is_last = bytes.is_empty();
            let mut text = String::with_capacity(BLOCK_BYTES);
            let (result, length) = decoder.decode_to_string_without_replacement(bytes, &mut text, is_last);
            self.input.consume(length);

            if is_last {
                self.decoder = None;
            }
            if let DecoderResult::Malformed(..) = result {
                return Err(io::Error::other("invalid UTF-16"));
            }
            self.decoded = Cursor::new(text);
        }
        self.decoded.read(buffer)
    }
}

/// Replaces the line endings of Windows and of old Macs.
pub fn unix_lines(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

/// Cleans a value that was typed or pasted: removes invisible characters, and turns each space into an
/// ordinary one.
pub fn plain(text: &str) -> String {
    // Fast path: most texts are plain ASCII, and checking bytes costs a fraction of decoding characters.
    if text.bytes().fold(true, |plain, byte| plain & (b' '..=b'~').contains(&byte)) {
        return text.trim().to_owned();
    }
    let visible = text.chars().filter(|c| !is_invisible(*c));
    let spaced: String = visible.map(|c| if c.is_whitespace() && c != '\n' { ' ' } else { c }).collect();
    spaced.trim().to_owned()
}

/// Zero-width spaces and joiners, soft hyphens, marks of byte order and of direction.
fn is_invisible(c: char) -> bool {
    matches!(c, '\u{ad}' | '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2064}' | MARK)
}

/// Normalises a password for hashing and comparison (RFC 8265, OpaqueString): composes letters, and turns
/// other spaces into ordinary ones. Ordinary spaces are significant everywhere.
pub fn password(text: &str) -> String {
    if text.is_ascii() {
        return text.to_owned();
    }
    let characters = text.trim_start_matches(MARK).chars();
    characters.map(|c| if c.is_whitespace() && !c.is_control() { ' ' } else { c }).nfc().collect()
}

/// The beginning of a file's text, with unprintable characters escaped, for use in a message.
pub fn beginning(text: &str) -> String {
    const CHARACTERS_MAX: usize = 40;

    let mut out = String::new();
    for c in text.chars().take(CHARACTERS_MAX) {
        if c.is_control() {
            write!(out, "{}", c.escape_unicode()).expect("a string takes all")
        } else {
            out.push(c)
        }
    }

    if text.chars().nth(CHARACTERS_MAX).is_some() { out + "…" } else { out }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn utf16(text: &str, little: bool) -> Vec<u8> {
        text.encode_utf16()
            .flat_map(|unit| if little { unit.to_le_bytes() } else { unit.to_be_bytes() })
            .collect()
    }

    #[test]
    fn a_text_is_the_same_whichever_program_saved_it() {
        let text = "Águeda\nPóvoa €\n";
        let windows = text.replace('\n', "\r\n");
        for (saved_by, bytes) in [
            ("an editor of Linux", text.as_bytes().to_vec()),
            ("Notepad", format!("{MARK}{windows}").into_bytes()),
            ("PowerShell's >", [b"\xff\xfe".to_vec(), utf16(&windows, true)].concat()),
            ("Java", [b"\xfe\xff".to_vec(), utf16(text, false)].concat()),
            ("an old Mac", text.replace('\n', "\r").into_bytes()),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{saved_by}");
        }
    }

    #[test]
    fn a_searched_file_keeps_its_ascii() {
        assert_eq!(decode_lossy(b"contrase\xf1a='x'"), "contrase\u{fffd}a='x'");
        assert_eq!(decode_lossy(&utf16("\u{feff}Łódź=1", false)), "Łódź=1");
    }

    #[test]
    fn a_stream_is_converted_without_loss_or_is_refused() {
        let read = |bytes: &[u8]| {
            let mut all = Vec::new();
            decode_stream(bytes).and_then(|mut reader| reader.read_to_end(&mut all)).ok()?;
            Some(all)
        };
        let tree = utf16("\u{feff}a🌳", false);

        assert_eq!(read(&tree).as_deref(), Some("a🌳".as_bytes()));
        assert_eq!(read(b"\xef\xbb\xbf\xe1\0").as_deref(), Some(b"\xe1\0".as_slice()));
        assert_eq!(read(&tree[..tree.len() - 1]), None);
        assert_eq!(read(&tree[..tree.len() - 2]), None);
    }

    #[test]
    fn what_cannot_be_told_is_refused_with_its_line() {
        assert_eq!(decode(b"ol\xe1\n"), Err(TextError::OtherEncoding { line: 1, byte: 0xe1 }));
        assert_eq!(decode(b"a\n\nol\xe1\n"), Err(TextError::OtherEncoding { line: 3, byte: 0xe1 }));
        assert_eq!(decode(b"\x7fELF\x02\x01\x01\0\xff"), Err(TextError::Binary));
        assert_eq!(decode(&utf16("ssh-rsa", true)), Err(TextError::Binary), "UTF-16 without a mark");
        assert_eq!(decode(b"\xff\xfea"), Err(TextError::Binary));
    }

    #[test]
    fn what_nobody_sees_is_not_in_a_value() {
        assert_eq!(plain("\u{feff} 512\u{a0}MiB\u{200b}\t"), "512 MiB");
    }

    #[test]
    fn a_password_is_one_whichever_keyboard_typed_it() {
        assert_eq!(password("cafe\u{301} com leite"), password("caf\u{e9} com leite"));
        assert_eq!(password("\u{feff}olá\u{a0}mundo "), "olá mundo ");
        assert_eq!(password(" as typed "), " as typed ");
    }

    proptest! {
        #[test]
        fn no_bytes_panic_and_what_was_decoded_stays(bytes: Vec<u8>) {
            if let Ok(text) = decode(&bytes) {
                prop_assert!(!text.contains('\r'));
                let _ = (plain(&text), beginning(&text));
                let once = password(&text);
                prop_assert_eq!(password(&once), once);
            }
        }
    }
}
