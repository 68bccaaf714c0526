//! The manifest of a package: lines such as `SHA256(disk.vmdk)= HEX` (VMware) and `SHA1 (disk.vmdk) = HEX` (VirtualBox).

use std::{collections::BTreeMap, io::Read};

use data_encoding::HEXLOWER;
use sha2::{Sha256, Sha512, digest::DynDigest};

#[derive(Debug, Clone, Copy)]
enum Algorithm {
    Sha1,
    Sha256,
    Sha512,
}

#[derive(Debug)]
pub struct Digest {
    algorithm: Algorithm,
    hex: String,
}

/// The digests by file name.
pub fn read(text: &str) -> Result<BTreeMap<String, Digest>, String> {
    let entry = |line: &str| {
        let ((algorithm, rest), hex) =
            line.rsplit_once('=').and_then(|it| Some((it.0.split_once('(')?, it.1)))?;
        let algorithm = match algorithm.trim().to_ascii_uppercase().as_str() {
            "SHA1" => Algorithm::Sha1,
            // OpenSSL 3 prints the second names.
            "SHA256" | "SHA2-256" => Algorithm::Sha256,
            "SHA512" | "SHA2-512" => Algorithm::Sha512,
            _ => return None,
        };
        let name = rest.trim_end().strip_suffix(')')?.trim_start_matches("./");
        Some((name.to_owned(), Digest { algorithm, hex: hex.trim().to_ascii_lowercase() }))
    };
    let lines = text.trim_start_matches('\u{feff}').trim_end_matches('\0').lines().zip(1..);
    let wrong = |number| format!("line {number} is not SHA1, SHA256 or SHA512, a file name and a digest");
    lines
        .filter(|line| !line.0.trim().is_empty())
        .map(|line| entry(line.0).ok_or_else(|| wrong(line.1)))
        .collect()
}

impl Digest {
    pub fn matches(&self, mut bytes: impl Read) -> std::io::Result<bool> {
        let mut hash: Box<dyn DynDigest> = match self.algorithm {
            Algorithm::Sha1 => Box::new(sha1::Sha1::default()),
            Algorithm::Sha256 => Box::new(Sha256::default()),
            Algorithm::Sha512 => Box::new(Sha512::default()),
        };
        let mut buffer = vec![0; 1 << 20];
        loop {
            match bytes.read(&mut buffer)? {
                0 => return Ok(HEXLOWER.encode(&hash.finalize()) == self.hex),
                count => hash.update(&buffer[..count]),
            }
        }
    }
}
