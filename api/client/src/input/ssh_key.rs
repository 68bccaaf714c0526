//! Parses an SSH public key in any of its common formats, and generates key pairs.
//!
//! ```text
//! one line of a .pub file · the same, line-wrapped · PuTTY's "save public key"   ──▶ `type base64 comment`
//! private keys · authorized_keys or known_hosts lines with extra fields · PEM    ──▶ error with the format and a remedy
//! ```

use data_encoding::BASE64;
use ed25519_dalek::SigningKey;
use scp_model::Text;
use ssh_key::{
    LineEnding, PrivateKey, PublicKey,
    private::{Ed25519Keypair, Ed25519PrivateKey},
    public::{Ed25519PublicKey, KeyData},
};

use super::text::{beginning, plain};
use crate::texts;

/// Key types that OpenSSH 9 accepts in `authorized_keys`.
const TYPES: [&str; 7] = [
    "ssh-ed25519",
    "ecdsa-sha2-nistp256",
    "ecdsa-sha2-nistp384",
    "ecdsa-sha2-nistp521",
    "sk-ssh-ed25519@openssh.com",
    "sk-ecdsa-sha2-nistp256@openssh.com",
    "ssh-rsa",
];

/// The shortest RSA key that OpenSSH accepts (`RequiredRSASize`).
const RSA_BITS_MIN: usize = 1024;

/// Every Base64-encoded key starts with this text, which encodes the leading zero bytes of its first length field.
const KEY_BEGIN: &str = "AAAA";

/// Prefixes of the valueless options that may precede a key.
const OPTIONS: [&str; 4] = ["no-", "restrict", "cert-authority", "agent-forwarding"];

/// Why a text is not a public key. Each message completes the sentence "it …".
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    #[error("{}", scp_model::texts::empty_term())]
    Empty,
    #[error("{}", texts::holds_private_key_which_stays())]
    Private,
    #[error("{}", texts::holds_keys_create_one_keypair(.0))]
    Several(usize),
    #[error("options stand in front of the key: leave them out")]
    Options,
    #[error("it is a server's key, from known_hosts")]
    ServersKey,
    #[error("{}", texts::key_in_format_which_ssh(.0))]
    Pem(String),
    #[error("its type {0:?} is none that servers accept: {types}", types = TYPES.join(", "))]
    Type(String),
    #[error("{}", texts::begins_with_where_public_key(&format!("{:?}", .0)))]
    Other(String),
    #[error("{}", texts::key_in_damaged_cut_short())]
    Damaged,
    #[error("it says that it is {said}, and the key in it is {is}")]
    OtherType { said: String, is: String },
    #[error("{}", texts::rsa_key_bits_too_short(.0, &RSA_BITS_MIN))]
    Weak(usize),
    #[error("a control character stands in its comment")]
    ControlCharacter,
}

impl KeyError {
    /// Advice on what to do next with this file.
    pub fn remedy(&self, file: &str) -> Text {
        match self {
            Self::Pem(kind) => {
                let format = if kind.starts_with("RSA") { "PEM" } else { "PKCS8" };
                format!("convert it: ssh-keygen -i -m {format} -f {file} > key.pub; then give key.pub").into()
            }
            Self::Damaged => "copy it again, whole; ssh-keygen -y -f PRIVATE_KEY prints it again".into(),
            Self::Type(_) | Self::Weak(_) => "make a new pair: ssh-keygen -t ed25519".into(),
            Self::Several(_) | Self::Options => {
                "give the key itself in place of the file, from its type on: --public-key 'ssh-ed25519 …'"
                    .into()
            }
            Self::Empty
            | Self::Private
            | Self::ServersKey
            | Self::Other(_)
            | Self::OtherType { .. }
            | Self::ControlCharacter => texts::give_file_ends_in_pub(),
        }
    }
}

/// Whether a text is a key itself, rather than the name of a file that holds one.
pub fn is_key(text: &str) -> bool {
    let text = plain(text);
    text.split(' ').next().is_some_and(|word| TYPES.contains(&word)) || text.contains("PRIVATE KEY")
}

/// The key as one line for `authorized_keys`.
///
/// # Errors
/// If the text is not a public key. The error names the kind of text that was found.
pub fn read(text: &str) -> Result<String, KeyError> {
    if text.contains("PRIVATE KEY") || text.contains("PuTTY-User-Key-File") {
        return Err(KeyError::Private);
    }

    let lines: Vec<String> =
        text.lines().map(plain).filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    let Some(first) = lines.first() else { return Err(KeyError::Empty) };
    if first.starts_with("---- BEGIN SSH2 PUBLIC KEY") {
        return parse_rfc4716(&lines[1..]);
    }
    if let Some(kind) = first.strip_prefix("-----BEGIN ") {
        return Err(KeyError::Pem(beginning(kind.trim_end_matches('-'))));
    }

    match &lines[..] {
        [line] => parse_line(line),
        lines => parse_lines(lines),
    }
}

/// Parses multi-line input, which is either several keys (an error) or one line-wrapped key.
fn parse_lines(lines: &[String]) -> Result<String, KeyError> {
    let starts_key =
        |line: &&String| line.split(' ').any(|word| TYPES.contains(&word) || word.starts_with(KEY_BEGIN));
    let keys = lines.iter().filter(starts_key).count();

    // A continuation line of a wrapped key can start with `AAAA` by chance. So report several keys only if
    // some line is a valid key by itself.
    if keys > 1 && lines.iter().any(|line| parse_line(line).is_ok()) {
        return Err(KeyError::Several(keys));
    }

    // Also try joining the lines with spaces, because wrapping at a space removes that space.
    parse_line(&lines.concat()).or_else(|_| parse_line(&lines.join(" "))).or_else(|_| parse_line(&lines[0]))
}

fn parse_line(line: &str) -> Result<String, KeyError> {
    let (first, rest) = line.split_once(' ').unwrap_or((line, ""));
    if !TYPES.contains(&first) {
        return Err(missing_type_error(line, first));
    }
    let rest = rest.trim_start();
    let (key, comment) = rest.split_once(' ').unwrap_or((rest, ""));
    checked_line(Some(first), key, comment.trim_start())
}

/// Explains why a line does not start with a key type.
fn missing_type_error(line: &str, first: &str) -> KeyError {
    if line.split(' ').any(|word| TYPES.contains(&word)) {
        let is_option = first.contains('=') || OPTIONS.iter().any(|option| first.starts_with(option));
        return if is_option { KeyError::Options } else { KeyError::ServersKey };
    }
    let has_key = line.split(' ').nth(1).is_some_and(|word| word.starts_with(KEY_BEGIN));
    if has_key { KeyError::Type(beginning(first)) } else { KeyError::Other(beginning(line)) }
}

/// Parses the format of RFC 4716: headers, then the key in base64 over several lines.
fn parse_rfc4716(lines: &[String]) -> Result<String, KeyError> {
    let mut comment = "";
    let mut key = String::new();
    let mut continued = false;
    for line in lines.iter().take_while(|line| !line.starts_with("----")) {
        let header = line.split_once(':');
        if let Some((name, value)) = header
            && name.eq_ignore_ascii_case("comment")
        {
            comment = value.trim().trim_matches('"');
        }

        if header.is_none() && !continued {
            key.push_str(line);
        }
        continued = (header.is_some() || continued) && line.ends_with('\\');
    }

    checked_line(None, &key, comment)
}

/// The type that a binary key starts with, after a length of four bytes.
fn encoded_type(key: &[u8]) -> Option<&str> {
    let (length, rest) = key.split_first_chunk::<4>()?;
    let name = rest.get(..u32::from_be_bytes(*length) as usize)?;
    std::str::from_utf8(name).ok()
}

/// Builds the `authorized_keys` line, after checking that the type encoded in the key matches the declared type.
fn checked_line(declared_type: Option<&str>, key: &str, comment: &str) -> Result<String, KeyError> {
    let bytes = BASE64.decode(key.as_bytes()).map_err(|_| KeyError::Damaged)?;
    let key_type = encoded_type(&bytes).ok_or(KeyError::Damaged)?;
    if let Some(declared_type) = declared_type
        && declared_type != key_type
    {
        return Err(KeyError::OtherType { said: declared_type.into(), is: beginning(key_type) });
    }

    if !TYPES.contains(&key_type) {
        return Err(KeyError::Type(beginning(key_type)));
    }

    let parsed = PublicKey::from_bytes(&bytes).map_err(|_| KeyError::Damaged)?;
    // A key has one encoding, and so one fingerprint. The library also reads numbers with needless leading zeros.
    if !parsed.to_bytes().is_ok_and(|encoded| encoded == bytes) {
        return Err(KeyError::Damaged);
    }

    if let KeyData::Rsa(rsa) = parsed.key_data() {
        let bits = 8 * rsa.n().as_bytes().len();
        if bits < RSA_BITS_MIN {
            return Err(KeyError::Weak(bits));
        }
    }

    if scp_model::control_character(comment).is_some() {
        return Err(KeyError::ControlCharacter);
    }

    Ok(if comment.is_empty() { format!("{key_type} {key}") } else { format!("{key_type} {key} {comment}") })
}

/// A key pair, in the file formats of `ssh-keygen`.
pub struct Pair {
    /// One line for `authorized_keys`.
    pub public: String,
    /// `-----BEGIN OPENSSH PRIVATE KEY-----…`, without a passphrase.
    pub private: String,
}

/// An ed25519 pair from 32 random bytes.
///
/// # Panics
/// When the comment is too long for a key file.
pub fn pair(secret: [u8; 32], comment: &str) -> Pair {
    let public = Ed25519PublicKey(SigningKey::from_bytes(&secret).verifying_key().to_bytes());
    let keys = Ed25519Keypair { public, private: Ed25519PrivateKey::from_bytes(&secret) };
    let encoded = PrivateKey::new(keys.into(), comment).and_then(|key| {
        Ok(Pair {
            public: key.public_key().to_openssh()?,
            private: key.to_openssh(LineEnding::LF)?.to_string(),
        })
    });
    encoded.expect("an ed25519 key with a short comment can be encoded")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::input::text::decode;

    const ED25519: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAICVXWdHxTllZtUUgvYiyGkWdVNUZjQ4oqseufQbtIbAO";
    const RSA: &str = "AAAAB3NzaC1yc2EAAAADAQABAAABAQCPgKzBuuHVZecmVfbIS1mAqr+pxqR15fO4ITN0z3\n\
        7p5vEb2V0yVUkEzvs2tqPapfxwDrz+ijlHqtq8CriYG6X/VMjOb3e0XjJY0bMggKQJkzF6\n\
        cj0NgwqSwdG3OAvdAy0YsMgiAnXUmgIHk7AJGnoPLMEW/H+jegNWcmFne1TmcJR2NMo/zT\n\
        w3Pnq7rT91yi2MjWwHHPtGRfziqpzEQYF3FOy1FMr3kgWMjr42VpTKmm6S/XYePX6/IqSg\n\
        g8RMYxcUOeCeQDIQqe/PQQ2zY9hsE9oO8VBcTO7JMwKAER79ppg4bCFThErL2rIiXzS3nf\n\
        t0dddy8wLKC+lq1DosbGVH\n";
    const ECDSA: &str = "ecdsa-sha2-nistp256 AAAAE2VjZHNhLXNoYTItbmlzdHAyNTYAAAAIbmlzdHAyNTYAAABBBHJY6VWthNK9Yg1ap\
        HvnFD0yDrzHDJ42S/ao0lACppXaX7XAhivIDSlSUNuCxvMBXavw4DgfviOcM9OWgWrcAzw=";

    #[test]
    fn one_key_is_the_same_however_it_was_saved() {
        let expected = format!("{ED25519} ana@city");
        let utf16: Vec<u8> = format!("{expected}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let (front, back) = expected.split_at(60);
        for (kind, bytes) in [
            ("as ssh-keygen writes it", format!("{expected}\n").into_bytes()),
            ("without a newline", expected.clone().into_bytes()),
            ("from Windows", format!("\u{feff}{expected}\r\n").into_bytes()),
            ("from PowerShell", [b"\xff\xfe".to_vec(), utf16].concat()),
            ("with tabs", expected.replace(' ', "\t").into_bytes()),
            ("from a web page", expected.replace(' ', "\u{a0}").into_bytes()),
            ("below a remark", format!("# HEADER: managed\r\n{expected}\n").into_bytes()),
            ("wrapped by a window", format!("{front}\n{back}\n").into_bytes()),
            ("wrapped at a space", expected.replace(' ', "\n").into_bytes()),
        ] {
            assert_eq!(read(&decode(&bytes).expect("it is text")).as_ref(), Ok(&expected), "{kind}");
        }

        assert_eq!(read(ED25519).as_deref(), Ok(ED25519), "a key needs no comment");
        let spaced = format!("{ED25519} Ana Sá Müller (câmara, 2º andar)");
        assert_eq!(read(&spaced), Ok(spaced));
        assert_eq!(read(ECDSA).as_deref(), Ok(ECDSA));
    }

    #[test]
    fn puttys_format_is_read() {
        let file = format!(
            "---- BEGIN SSH2 PUBLIC KEY ----\nComment: \"rsa-key-20240102\"\nSubject: a \\\nb\n{RSA}---- END SSH2 PUBLIC KEY ----\n"
        );
        let key = RSA.replace('\n', "");
        assert_eq!(read(&file), Ok(format!("ssh-rsa {key} rsa-key-20240102")));
    }

    #[test]
    fn what_is_no_public_key_is_named_for_what_it_is() {
        let ed25519 = |bytes: usize| {
            let length = u32::try_from(bytes).expect("it is small").to_be_bytes();
            let blob = [b"\0\0\0\x0bssh-ed25519".as_slice(), &length, &vec![7; bytes]].concat();
            format!("ssh-ed25519 {}", BASE64.encode(&blob))
        };

        let rsa = |bytes: usize| {
            let length = u32::try_from(bytes).expect("it is small").to_be_bytes();
            let blob =
                [b"\0\0\0\x07ssh-rsa\0\0\0\x03\x01\0\x01".as_slice(), &length, &vec![7; bytes]].concat();
            format!("ssh-rsa {}", BASE64.encode(&blob))
        };
        assert!(read(&ed25519(32)).is_ok() && read(&rsa(256)).is_ok());

        let padded = [b"\0\0\0\x07ssh-rsa\0\0\0\x03\x01\0\x01\0\0\x01\x01\0".as_slice(), &[7; 256]].concat();

        for (text, expected) in [
            ("", KeyError::Empty),
            ("-----BEGIN OPENSSH PRIVATE KEY-----\n", KeyError::Private),
            ("PuTTY-User-Key-File-3: ssh-rsa\n", KeyError::Private),
            ("-----BEGIN PUBLIC KEY-----\nMII\n", KeyError::Pem("PUBLIC KEY".into())),
            (&format!("# ours\n{ED25519} a\n\n{ECDSA} b\n"), KeyError::Several(2)),
            (&format!("from=\"10.0.0.0/8\",no-pty {ED25519} a"), KeyError::Options),
            (&format!("no-pty {ED25519}"), KeyError::Options),
            (&format!("server.example {ED25519}"), KeyError::ServersKey),
            ("ssh-dss AAAAB3NzaC1kc3MAAACBAP", KeyError::Type("ssh-dss".into())),
            ("hello", KeyError::Other("hello".into())),
            ("ssh-ed25519", KeyError::Damaged),
            (&ED25519[..ED25519.len() - 4], KeyError::Damaged),
            (&ed25519(31), KeyError::Damaged),
            (&ed25519(33), KeyError::Damaged),
            (&format!("{}AAAA", ed25519(32)), KeyError::Damaged),
            (&format!("ssh-rsa {}", BASE64.encode(&padded)), KeyError::Damaged),
            (&rsa(32), KeyError::Weak(256)),
        ] {
            assert_eq!(read(text), Err(expected), "{text}");
        }

        let other = format!("ssh-rsa {}", &ED25519["ssh-ed25519 ".len()..]);
        assert!(matches!(read(&other), Err(KeyError::OtherType { .. })), "{:?}", read(&other));
    }

    proptest! {
        #[test]
        fn no_text_panics_and_what_was_read_is_read_again(
            text in "\\PC{0,200}", key in "(ssh-rsa|ssh-ed25519) [A-Za-z0-9+/=]{0,80}( [a-z]{0,3}){0,3}",
        ) {
            for text in [text, key] {
                if let Ok(line) = read(&text) {
                    prop_assert_eq!(read(&line), Ok(line));
                }
            }
        }
    }
}
