//! The manifest of a package: lines such as `SHA256(disk.vmdk)= HEX` (VMware) and `SHA1 (disk.vmdk) = HEX` (VirtualBox).

use std::{collections::BTreeMap, fmt, io::Read, str::FromStr};

use data_encoding::HEXLOWER;
use scp_model::Text;
use sha2::{Sha256, Sha512, digest::DynDigest};

#[derive(Debug, Clone, Copy)]
enum Algorithm {
    Sha1,
    Sha256,
    Sha512,
}

impl Algorithm {
    fn named(name: &str) -> Option<Self> {
        match name.trim().to_ascii_uppercase().as_str() {
            "SHA1" => Some(Self::Sha1),
            // OpenSSL 3 prints the `SHA2-` spellings.
            "SHA256" | "SHA2-256" => Some(Self::Sha256),
            "SHA512" | "SHA2-512" => Some(Self::Sha512),
            _ => None,
        }
    }
}

/// A digest. Its text form is the algorithm and the value, such as `sha256:HEX`.
#[derive(Debug)]
pub struct Digest {
    algorithm: Algorithm,
    hex: String,
}

/// Parses a manifest into digests, keyed by file name in [composed Unicode form](super::composed).
pub fn read(text: &str) -> Result<BTreeMap<String, Digest>, Text> {
    let text = text.trim_start_matches('\u{feff}').trim_end_matches('\0');

    let mut digests = BTreeMap::new();
    for (line, number) in text.lines().zip(1..) {
        if line.trim().is_empty() {
            continue;
        }
        let Some((name, digest)) = parse_line(line) else {
            return Err(
                format!("line {number} is not SHA1, SHA256 or SHA512, a file name and a digest").into()
            );
        };
        digests.insert(name, digest);
    }
    Ok(digests)
}

/// The file name and the digest in `ALGORITHM(NAME)= HEX`.
fn parse_line(line: &str) -> Option<(String, Digest)> {
    let (subject, hex) = line.rsplit_once('=')?;
    let (algorithm, rest) = subject.split_once('(')?;
    let algorithm = Algorithm::named(algorithm)?;
    let name = rest.trim_end().strip_suffix(')')?.trim_start_matches("./");
    Some((super::composed(name), Digest { algorithm, hex: hex.trim().to_ascii_lowercase() }))
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self.algorithm {
            Algorithm::Sha1 => "sha1",
            Algorithm::Sha256 => "sha256",
            Algorithm::Sha512 => "sha512",
        };
        write!(f, "{name}:{}", self.hex)
    }
}

impl FromStr for Digest {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let wrong = "is not sha1:HEX, sha256:HEX or sha512:HEX";
        let (name, hex) = text.split_once(':').ok_or(wrong)?;
        let digest = Self { algorithm: Algorithm::named(name).ok_or(wrong)?, hex: hex.to_ascii_lowercase() };
        let bytes = HEXLOWER.decode(digest.hex.as_bytes()).map_err(|_| wrong)?;
        if bytes.len() == digest.check().hash.output_size() { Ok(digest) } else { Err(wrong) }
    }
}

/// Compares bytes that arrive in pieces with a digest.
pub struct Check {
    hash: Box<dyn DynDigest + Send>,
    expected: String,
}

impl Check {
    pub fn update(&mut self, bytes: &[u8]) {
        self.hash.update(bytes);
    }

    /// Whether the bytes so far have the digest.
    pub fn matches(&self) -> bool {
        HEXLOWER.encode(&self.hash.box_clone().finalize()) == self.expected
    }
}

impl Digest {
    pub fn check(&self) -> Check {
        let hash: Box<dyn DynDigest + Send> = match self.algorithm {
            Algorithm::Sha1 => Box::new(sha1::Sha1::default()),
            Algorithm::Sha256 => Box::new(Sha256::default()),
            Algorithm::Sha512 => Box::new(Sha512::default()),
        };
        Check { hash, expected: self.hex.clone() }
    }

    pub fn matches(&self, mut bytes: impl Read) -> std::io::Result<bool> {
        let mut check = self.check();
        let mut buffer = vec![0; 1 << 20];
        loop {
            match bytes.read(&mut buffer)? {
                0 => return Ok(check.matches()),
                count => check.update(&buffer[..count]),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_digest_of_a_manifest_is_read_back_from_its_text() {
        let digests = read("SHA1 (a b) = A9993E364706816ABA3E25717850C26C9CD0D89D\r\n").expect("a manifest");
        let digest: Digest = digests["a b"].to_string().parse().expect("its own text");
        assert!(digest.matches(&b"abc"[..]).expect("read") && !digest.matches(&b"abd"[..]).expect("read"));
        for wrong in ["sha1", "md5:00", "sha256:a9993e364706816aba3e25717850c26c9cd0d89d", "sha1:xy"] {
            assert!(wrong.parse::<Digest>().is_err(), "{wrong}");
        }
    }
}
