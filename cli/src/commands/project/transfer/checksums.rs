//! `SHA256SUMS`, in the format of `sha256sum --check`.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read},
};

use data_encoding::HEXLOWER;
use indicatif::ProgressBar;
use scp_model::Text;
use sha2::{Digest, Sha256};

use crate::{commands::image::bar, output::Out};

const READ_BYTES: usize = 1 << 20;
/// Maximum path depth, as in `databases/NAME/NAME.sql`.
const PATH_DEPTH_MAX: usize = 3;
/// Maximum length of a file name, including its extension.
const FILE_NAME_BYTES_MAX: usize = 80;

/// Digests in hex, by path.
pub type Checksums = BTreeMap<String, String>;

pub fn of_bytes(bytes: &[u8]) -> String {
    HEXLOWER.encode(&Sha256::digest(bytes))
}

pub fn of_file(mut file: &File, out: Out) -> io::Result<String> {
    let bar = progress(out, file.metadata()?.len());
    let mut hash = Sha256::new();
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let length = file.read(&mut buffer)?;
        if length == 0 {
            bar.finish_and_clear();
            return Ok(HEXLOWER.encode(&hash.finalize()));
        }
        hash.update(&buffer[..length]);
        bar.inc(length as u64);
    }
}

pub fn progress(out: Out, length: u64) -> ProgressBar {
    if out.animated() { bar(length) } else { ProgressBar::hidden() }
}

pub fn text(checksums: &Checksums) -> String {
    checksums.iter().map(|(path, digest)| format!("{digest}  {path}\n")).collect()
}

/// Whether a path stays within the directory, and needs no quoting.
pub fn is_plain_path(path: &str) -> bool {
    let is_plain = |part: &str| {
        part.len() <= FILE_NAME_BYTES_MAX
            && part.starts_with(|c: char| c.is_ascii_alphanumeric())
            && part.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    };
    path.split('/').count() <= PATH_DEPTH_MAX && path.split('/').all(is_plain)
}

pub fn parse(text: &str) -> Result<Checksums, Text> {
    let mut checksums = Checksums::new();
    for (line, number) in text.lines().zip(1..) {
        let is_digest = |text: &str| text.len() == 64 && HEXLOWER.decode(text.as_bytes()).is_ok();
        let Some((digest, path)) = line.split_once("  ").filter(|(digest, _)| is_digest(digest)) else {
            return Err(format!("line {number} is not a checksum and a path").into());
        };
        if !is_plain_path(path) {
            return Err(format!("line {number} has a path that no export has: {path:.100}").into());
        }
        if checksums.insert(path.into(), digest.into()).is_some() {
            return Err(format!("line {number} repeats {path}").into());
        }
    }
    Ok(checksums)
}
