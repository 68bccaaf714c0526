//! Tar archives, after decompression.

use std::{
    cell::Cell,
    io::{self, Read},
    rc::Rc,
};

use tar::EntryType;

use super::{Builder, Metered, special_file};
use crate::{
    Error, Result, path,
    tree::{Entry, FileEntry},
};

pub(super) const BLOCK_BYTES: u64 = 512;
/// Where a header has its magic number, if it has one.
const MAGIC_OFFSET: usize = 257;
/// Size limit for the long names and extended attributes of one entry.
const HEADER_BYTES_MAX: u64 = 1 << 20;
/// Size limit for the padding after the last entry.
const TRAILER_BYTES_MAX: u64 = 64 << 20;

/// Detects tar by the first header's checksum, since the oldest format has no magic number. An empty archive
/// is all zeros.
pub(super) fn is_tar(head: &[u8]) -> bool {
    if head.len() as u64 != BLOCK_BYTES {
        return false;
    }
    let mut header = tar::Header::from_byte_slice(head).clone();
    let stored = header.cksum().ok();
    header.set_cksum();
    stored == header.cksum().ok()
        || head[MAGIC_OFFSET..].starts_with(b"ustar")
        || head.iter().all(|byte| *byte == 0)
}

pub(super) fn read(mut reader: impl Read, builder: &mut Builder) -> Result<()> {
    let mut place = "at its start".to_owned();
    let mut head = Vec::new();
    reader
        .by_ref()
        .take(BLOCK_BYTES)
        .read_to_end(&mut head)
        .map_err(|error| Error::damaged(&place, error))?;

    if !is_tar(&head) {
        return Err(Error::package(
            "the file is compressed, but holds no tar archive. Decompress it, and push the result",
        ));
    }

    let allowance = Rc::new(Cell::new(HEADER_BYTES_MAX));
    let mut archive = tar::Archive::new(Metered { inner: head.chain(reader), allowance: allowance.clone() });
    for entry in archive.entries().map_err(|error| Error::damaged(&place, error))? {
        let mut entry = entry.map_err(|error| Error::damaged(&place, error))?;
        let raw = path::from_bytes(&entry.path_bytes());
        // Count unusually large headers against the size limit, so that they cannot make the work unbounded.
        let header_bytes = HEADER_BYTES_MAX - allowance.get();
        builder.count_bytes(&raw, header_bytes.saturating_sub(16 * BLOCK_BYTES))?;

        allowance.set(u64::MAX);
        add(&raw, &mut entry, builder)?;
        allowance.set(HEADER_BYTES_MAX);
        place = format!("after {raw:?}");
    }

    // Read the trailer ourselves: the library stops at the first of the two zero blocks, or silently at the
    // end of the input. Reading to the end also verifies the compression's checksum.
    allowance.set(TRAILER_BYTES_MAX);
    let mut trailer = archive.into_inner();
    let mut block = [0; BLOCK_BYTES as usize];
    if trailer.read_exact(&mut block).is_err() || block.iter().any(|byte| *byte != 0) {
        return Err(Error::damaged(&place, "the end marker is missing"));
    }

    match io::copy(&mut trailer, &mut io::sink()) {
        // Tolerate the zeros with which macOS's tar pads its output after the gzip stream. The checksum has
        // been verified by then.
        Err(error) if error.to_string() != "invalid gzip header" => Err(Error::damaged("at its end", error)),
        _ => Ok(()),
    }
}

fn add(raw: &str, entry: &mut tar::Entry<'_, impl Read>, builder: &mut Builder) -> Result<()> {
    let kind = entry.header().entry_type();
    let is_volume_label = kind.as_byte() == b'V';
    let is_metadata = kind.is_pax_global_extensions() || is_volume_label;
    let name = builder.admit(if is_metadata { "" } else { raw })?;
    let content = builder.spool(raw, entry.size(), entry)?;
    let Some(name) = name else { return Ok(()) };

    let target = entry.link_name_bytes().map(|target| path::from_bytes(&target)).unwrap_or_default();
    let new = match kind {
        EntryType::Directory => Entry::Directory,
        EntryType::Regular if raw.ends_with(['/', '\\']) => Entry::Directory,
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse if !is_pax_sparse(entry) => {
            let header = entry.header();
            let is_executable = header.mode().is_ok_and(|mode| mode & 0o100 != 0);
            Entry::File(FileEntry { content, mtime_s: header.mtime().unwrap_or_default(), is_executable })
        }
        EntryType::Symlink => Entry::Link(target),
        EntryType::Link => hard_link(&name, &target, builder)?,
        EntryType::Char | EntryType::Block | EntryType::Fifo => return Err(special_file(&name)),
        // A directory entry of `tar --listed-incremental`.
        _ if kind.as_byte() == b'D' => Entry::Directory,
        _ => {
            return Err(Error::package(format!(
                "{name:?} is a sparse, multi-volume or unknown kind of tar entry. Create the archive with plain \
                 `tar -czf`"
            )));
        }
    };

    builder.insert(name, new)
}

/// Whether an entry is a pax sparse file, for which the library would return the map of holes as its content.
fn is_pax_sparse(entry: &mut tar::Entry<'_, impl Read>) -> bool {
    let Ok(Some(extensions)) = entry.pax_extensions() else { return false };
    extensions.flatten().any(|extension| extension.key_bytes().starts_with(b"GNU.sparse."))
}

/// Turns a hard link into a copy.
fn hard_link(name: &str, target: &str, builder: &mut Builder) -> Result<Entry> {
    match path::normalise(target).ok().and_then(|target| builder.tree.entries.get(&target)).cloned() {
        Some(Entry::File(file)) => builder.count_bytes(name, file.content.size).map(|()| Entry::File(file)),
        Some(link @ Entry::Link(_)) => Ok(link),
        Some(Entry::Directory) | None => Err(Error::package(format!(
            "the hard link {name:?} points to {target:?}, which is not a file in the package. Create the archive \
             with `tar --hard-dereference`"
        ))),
    }
}
