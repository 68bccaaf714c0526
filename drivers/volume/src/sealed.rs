//! Small text files with a checksum. The checksum is written as trailing spaces and tabs, which release 0.3 ignores.

use std::{fs, io, path::Path};

use sha2::{Digest as _, Sha256};

/// Length of the checksum suffix: two tabs, which no text contains, and 32 bits written as spaces and tabs.
pub(crate) const SEAL_BYTES: usize = 34;

pub(crate) enum Found<T> {
    Sealed(T),
    /// The file has no checksum, because an earlier release wrote it.
    Unsealed(T),
    Missing,
    Damaged,
}

impl<T> Found<T> {
    pub(crate) fn value(self) -> Option<T> {
        match self {
            Self::Sealed(value) | Self::Unsealed(value) => Some(value),
            Self::Missing | Self::Damaged => None,
        }
    }
}

pub(crate) fn seal(text: &str) -> Vec<u8> {
    let digest = Sha256::digest(text);
    let bits = (0..32).map(|bit| if digest[bit / 8] >> (bit % 8) & 1 == 1 { b'\t' } else { b' ' });
    text.bytes().chain(*b"\t\t").chain(bits).collect()
}

pub(crate) fn replace(path: &Path, text: &str) -> io::Result<()> {
    scp_host::file::replace(path, &seal(text))
}

pub(crate) fn read<T>(path: &Path, parse: impl Fn(&str) -> Option<T>) -> io::Result<Found<T>> {
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Found::Missing),
        Err(error) if scp_replica_file::is_unreadable(&error) => return Ok(Found::Damaged),
        // A crash has interrupted the file's creation.
        Ok(bytes) if bytes.is_empty() => return Ok(Found::Missing),
        bytes => bytes?,
    };

    let found = if bytes.contains(&b'\t') {
        let text = str::from_utf8(&bytes[..bytes.len().saturating_sub(SEAL_BYTES)]).ok();
        text.filter(|text| seal(text) == bytes).and_then(parse).map(Found::Sealed)
    } else {
        str::from_utf8(&bytes).ok().and_then(parse).map(Found::Unsealed)
    };
    Ok(found.unwrap_or(Found::Damaged))
}

pub(crate) fn read_number(path: &Path) -> io::Result<Found<u64>> {
    read(path, |text| text.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flipped_bit_is_found_and_release_0_3_reads_the_file() {
        let (file, bytes) = (tempfile::NamedTempFile::new().unwrap(), seal("1234"));
        assert_eq!(serde_json::from_slice::<u64>(&bytes).unwrap(), 1234);
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            std::os::unix::fs::FileExt::write_all_at(file.as_file(), &flipped, 0).unwrap();
            assert!(matches!(read_number(file.path()).unwrap(), Found::Damaged), "{bit}");
        }
    }
}
