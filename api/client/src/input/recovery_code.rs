//! The recovery code: a private key that a person can write down and type. It decrypts the city's secret
//! without the servers' key shares.
//!
//! ```text
//! code:  base32 of 20 random bytes and 5 check bytes, in 8 groups of 5
//! key:   Ed25519, whose seed is the SHA-256 of a label and the 20 bytes
//! ```
//! The check bytes are the start of the public key. **This is a stored format**: codes lie in safes for years.

use std::{fmt, str::FromStr};

use data_encoding::BASE32_NOPAD;
use ed25519_dalek::{SigningKey, VerifyingKey};
use scp_model::{Digest, PublicKey, Text};
use sha2::{Digest as _, Sha256};

use crate::texts;

const RANDOM_BYTES: usize = 20;
const CHECK_BYTES: usize = 5;
const CHARACTERS: usize = (RANDOM_BYTES + CHECK_BYTES) * 8 / 5;
const GROUP: usize = 5;

#[derive(Clone, PartialEq, Eq)]
pub struct RecoveryCode([u8; RANDOM_BYTES]);

impl RecoveryCode {
    pub fn generate() -> Self {
        Self(rand::random())
    }

    /// The private key.
    pub fn seed(&self) -> [u8; 32] {
        Sha256::new().chain_update("scp recovery code").chain_update(self.0).finalize().into()
    }

    pub fn public_key(&self) -> PublicKey {
        PublicKey(SigningKey::from_bytes(&self.seed()).verifying_key().to_bytes())
    }

    /// The code as users see it. This is not `Display`, so that it cannot reach a log by mistake.
    pub fn reveal(&self) -> String {
        let text = BASE32_NOPAD.encode(&[&self.0[..], &self.public_key().0[..CHECK_BYTES]].concat());
        let groups: Vec<&str> = (0..CHARACTERS).step_by(GROUP).map(|at| &text[at..at + GROUP]).collect();
        groups.join("-")
    }
}

impl fmt::Debug for RecoveryCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RecoveryCode")
    }
}

/// Case, blanks and dashes do not matter, and 0, 1 and 8 stand for O, I and B. An error never quotes the text.
impl FromStr for RecoveryCode {
    type Err = Text;

    fn from_str(text: &str) -> Result<Self, Text> {
        let letter = |typed: char| match typed {
            '0' => b'O',
            '1' => b'I',
            '8' => b'B',
            other => u8::try_from(other.to_ascii_uppercase()).unwrap_or(b'?'),
        };

        let letters: Vec<u8> = text.chars().filter(|c| c.is_alphanumeric()).map(letter).collect();
        if letters.len() != CHARACTERS {
            return Err(texts::recovery_code_has_letters_digits(&CHARACTERS, &letters.len()));
        }

        let checked = BASE32_NOPAD.decode(&letters).ok().and_then(|bytes| {
            let (random, check) = bytes.split_first_chunk::<RANDOM_BYTES>()?;
            let code = Self(*random);
            if code.public_key().0.starts_with(check) { Some(code) } else { None }
        });
        checked.ok_or_else(texts::recovery_code_has_typing_mistake)
    }
}

/// A public key as the API shows it.
pub fn key_text(key: PublicKey) -> String {
    Digest(key.0).to_string()
}

/// Parses the public key of a recovery code. Rejects an invalid or weak key, because a secret encrypted to it
/// could be decrypted by nobody, or by anybody.
pub fn parse_key(text: &str) -> Result<PublicKey, Text> {
    let bytes = text.parse::<Digest>().ok().map(|digest| digest.0);
    let valid = bytes.filter(|bytes| VerifyingKey::from_bytes(bytes).is_ok_and(|key| !key.is_weak()));
    valid.map(PublicKey).ok_or_else(|| "is not an Ed25519 public key in 64 hex digits".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Test vector, computed with Python's `hashlib` and OpenSSL's Ed25519.
    const CODE: &str = "AAAQE-AYEAU-DAOCA-JBIFQ-YDIOB-4IBCE-QT6XQ-SRAFM";
    const KEY: &str = "f5e12880ac7cf7b07298d4ab6e42220578365bae220d7129d1d05362d1e72ce5";

    #[test]
    fn a_code_gives_the_same_key_for_ever_however_it_is_typed() {
        let sloppy = CODE.to_lowercase().replace('-', " ").replace('o', "0").replace('b', "8") + "\r\n";
        for typed in [CODE, sloppy.as_str()] {
            let code: RecoveryCode = typed.parse().unwrap();
            assert_eq!((code.reveal().as_str(), Ok(code.public_key())), (CODE, parse_key(KEY)));
        }
    }

    #[test]
    fn a_wrong_or_missing_character_is_noticed() {
        for (at, character) in CODE.char_indices().filter(|(_, it)| *it != '-') {
            for other in [if character == 'A' { "C" } else { "A" }, "9", "é", ""] {
                assert!(
                    format!("{}{other}{}", &CODE[..at], &CODE[at + 1..]).parse::<RecoveryCode>().is_err()
                );
            }
        }
    }

    #[test]
    fn a_key_of_low_order_is_refused() {
        assert!(parse_key(&format!("01{}", "0".repeat(62))).is_err());
    }
}
