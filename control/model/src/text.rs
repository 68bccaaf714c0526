//! Detects control characters in user-supplied text.

/// The first control character in `text`.
pub fn control_character(text: &str) -> Option<char> {
    // Fast path: most texts are printable ASCII, and checking many bytes at once costs a fraction of decoding
    // characters.
    let is_plain = text.bytes().fold(true, |plain, byte| plain & (b' '..=b'~').contains(&byte));
    if is_plain { None } else { text.chars().find(|c| c.is_control()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_found_in_ascii_and_beyond() {
        assert_eq!(control_character("ssh-ed25519 AAAA~ ana@aveiro"), None);
        assert_eq!(control_character("Águeda"), None);
        assert_eq!(control_character("a\u{7f}"), Some('\u{7f}'));
        assert_eq!(control_character("Águeda\u{85}\n"), Some('\u{85}'));
    }
}
