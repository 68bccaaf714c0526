//! Decodes and normalises external text.
//!
//! Windows editors start a file with a byte order mark, or write UTF-16; some end lines with a carriage return. macOS enters
//! `é` as two characters where Linux enters one. Text copied from web pages contains non-standard spaces and invisible
//! characters.

use std::fmt::Write as _;

use unicode_normalization::UnicodeNormalization;

const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";
/// The byte order mark, as a character.
const MARK: char = '\u{feff}';

/// Why bytes are not valid text.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TextError {
    #[error("it is not text")]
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
/// Where the encoding cannot be told from the bytes.
pub fn decode(bytes: &[u8]) -> Result<String, TextError> {
    let text = match utf16(bytes) {
        Some(text) => text?,
        None => utf8(bytes.strip_prefix(UTF8_MARK).unwrap_or(bytes))?.to_owned(),
    };
    Ok(if text.contains('\r') { text.replace("\r\n", "\n").replace('\r', "\n") } else { text })
}

fn utf8(bytes: &[u8]) -> Result<&str, TextError> {
    std::str::from_utf8(bytes).map_err(|error| {
        let (good, rest) = bytes.split_at(error.valid_up_to());
        let byte = rest.first().copied().unwrap_or_default();
        // Recognise Western European letters in the encoding that Windows and old Unix programs wrote.
        let is_text = bytes.iter().all(|byte| *byte >= b' ' || byte.is_ascii_whitespace());
        let line = good.iter().filter(|byte| **byte == b'\n').count() + 1;
        if is_text { TextError::OtherEncoding { line, byte } } else { TextError::Binary }
    })
}

/// Decodes UTF-16, which is recognised by its byte order mark, or by every other byte at the beginning being
/// zero. No text in another encoding has that pattern.
fn utf16(bytes: &[u8]) -> Option<Result<String, TextError>> {
    let (little, rest) = match bytes {
        [0xff, 0xfe, rest @ ..] => (true, rest),
        [0xfe, 0xff, rest @ ..] => (false, rest),
        [1..=255, 0, 1..=255, 0, ..] => (true, bytes),
        [0, 1..=255, 0, 1..=255, ..] => (false, bytes),
        _ => return None,
    };
    let (units, odd) = rest.as_chunks::<2>();
    let units =
        units.iter().map(|unit| if little { u16::from_le_bytes(*unit) } else { u16::from_be_bytes(*unit) });
    let text: Result<String, _> = char::decode_utf16(units).collect();
    Some(match text {
        Ok(text) if odd.is_empty() && !text.contains('\0') => Ok(text),
        Ok(_) | Err(_) => Err(TextError::Binary),
    })
}

/// Cleans a value that was typed or pasted: removes invisible characters, and turns each space into an
/// ordinary one.
pub fn plain(text: &str) -> String {
    // Fast path: most texts are plain ASCII, and checking bytes costs a fraction of decoding characters.
    if text.bytes().fold(true, |plain, byte| plain & (b' '..=b'~').contains(&byte)) {
        return text.trim().to_owned();
    }
    let seen = text.chars().filter(|c| !is_invisible(*c));
    let spaced: String = seen.map(|c| if c.is_whitespace() && c != '\n' { ' ' } else { c }).collect();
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
    let spaced = text.trim_start_matches(MARK).chars();
    spaced.map(|c| if c.is_whitespace() && !c.is_control() { ' ' } else { c }).nfc().collect()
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
            ("Notepad", [UTF8_MARK, windows.as_bytes()].concat()),
            ("PowerShell's >", [b"\xff\xfe".to_vec(), utf16(&windows, true)].concat()),
            ("Java", [b"\xfe\xff".to_vec(), utf16(text, false)].concat()),
            ("an old Mac", text.replace('\n', "\r").into_bytes()),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{saved_by}");
        }
        assert_eq!(decode(&utf16("ssh-rsa", true)).as_deref(), Ok("ssh-rsa"), "iconv writes no mark");
        assert_eq!(decode(&utf16("ssh-rsa", false)).as_deref(), Ok("ssh-rsa"));
    }

    #[test]
    fn what_cannot_be_told_is_refused_with_its_line() {
        assert_eq!(decode(b"ol\xe1\n"), Err(TextError::OtherEncoding { line: 1, byte: 0xe1 }));
        assert_eq!(decode(b"a\n\nol\xe1\n"), Err(TextError::OtherEncoding { line: 3, byte: 0xe1 }));
        assert_eq!(decode(b"\x7fELF\x02\x01\xff"), Err(TextError::Binary));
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
