//! Unpacks and packs tar archives, as an unprivileged user in a `chroot`: links resolve as they will in the sandbox, and
//! cannot lead out. Only directories, files and links are kept, without setuid bits or extended attributes.

use std::{
    cell::Cell,
    collections::HashSet,
    fs::{self, File},
    io::{self, Read},
    os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, chown, lchown, symlink},
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use scp_host::context::Context;
use tar::{Archive, Builder, Entry, EntryType, Header};

use super::{Transfer, confine, confine_as_root};
use crate::{
    account::sandbox_id,
    tree::{relative, remove_any},
};

/// Each entry counts as at least this many bytes, which also bounds the number of entries.
const BLOCK_BYTES: u64 = 4096;
/// Maximum size of one entry's headers, which are read into memory.
const HEADER_BYTES_MAX: u64 = 1 << 20;
const WHITEOUT: &str = ".wh.";
const OPAQUE: &str = ".wh..opq";

/// The remaining allowance for unpacking or packing.
pub(super) struct Budget {
    mib_max: u64,
    bytes: u64,
}

impl Budget {
    pub(super) fn new(mib_max: u64) -> Self {
        Self { mib_max, bytes: 0 }
    }

    pub(super) fn charge(&mut self, bytes: u64) -> io::Result<()> {
        self.bytes = self.bytes.saturating_add(bytes.max(BLOCK_BYTES));
        if self.bytes > self.mib_max << 20 {
            return Err(io::Error::other(format!("its files are larger than {} MiB", self.mib_max)));
        }
        Ok(())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Plain,
    /// An image layer, whose whiteouts delete files of earlier layers.
    Layer,
    /// A layer whose owners and modes are kept.
    OwnedLayer,
}

/// A reader that fails when more is read than has been allowed.
struct Metered<'a, R> {
    reader: R,
    allowed: &'a Cell<u64>,
}

impl<R: Read> Read for Metered<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.reader.read(buffer)?;
        let left = self.allowed.get().checked_sub(length as u64);
        self.allowed.set(left.ok_or_else(|| io::Error::other("an entry's header is too large"))?);
        Ok(length)
    }
}

/// Creates the destination and makes it the root directory.
pub(super) fn enter(transfer: &Transfer, kind: Kind) -> io::Result<()> {
    fs::create_dir(&transfer.to)?;
    chown(&transfer.to, Some(transfer.owner), Some(transfer.owner))?;
    match kind {
        Kind::Plain | Kind::Layer => confine(&transfer.to, transfer.owner),
        Kind::OwnedLayer => confine_as_root(&transfer.to, transfer.owner),
    }
}

pub(super) fn unpack(transfer: &Transfer) -> io::Result<()> {
    let file = File::open(&transfer.from).context(transfer.from.display())?;
    enter(transfer, Kind::Plain)?;
    extract(zstd::Decoder::new(file)?, Kind::Plain, &mut Budget::new(transfer.mib_max))
}

/// Extracts an archive into the root directory.
pub(super) fn extract(reader: impl Read, kind: Kind, budget: &mut Budget) -> io::Result<()> {
    let allowed = Cell::new(HEADER_BYTES_MAX);
    let mut archive = Archive::new(Metered { reader, allowed: &allowed });
    let mut in_layer = HashSet::new();
    for entry in archive.entries()? {
        let mut entry = entry?;
        budget.charge(entry.size())?;
        allowed.set(entry.size() + HEADER_BYTES_MAX);

        let path = Path::new("/").join(relative(entry.path()?)?);
        let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else { continue };
        let is_layer = kind != Kind::Plain;
        let whiteout =
            if is_layer { name.to_str().and_then(|name| name.strip_prefix(WHITEOUT)) } else { None };
        let applied = match whiteout {
            Some(whiteout) => apply_whiteout(parent, whiteout, &in_layer),
            None => {
                if is_layer {
                    in_layer.extend(path.ancestors().map(Path::to_owned));
                }

                // Charge the budget for parent directories that have no archive entry, because they take
                // space too.
                let missing = parent.ancestors().take_while(|dir| !dir.exists()).count();
                for _ in 0..missing {
                    budget.charge(0)?;
                }
                create_in(parent, &mut entry, &path, kind)
            }
        };
        applied.context(path.display())?;

        io::copy(&mut entry, &mut io::sink())?;
        allowed.set(HEADER_BYTES_MAX);
    }

    Ok(())
}

/// Removes the entry `name` that earlier layers have put in `dir`, or all of them for an opaque whiteout.
fn apply_whiteout(dir: &Path, name: &str, in_layer: &HashSet<PathBuf>) -> io::Result<()> {
    if name == OPAQUE {
        return remove_earlier(dir, in_layer);
    }
    if matches!(name, "" | "." | "..") {
        return Ok(());
    }

    let path = dir.join(name);
    if in_layer.contains(&path) { Ok(()) } else { remove_any(&path) }
}

/// Creates an entry at `path`, and its directory `parent` if that is missing.
fn create_in(parent: &Path, entry: &mut Entry<impl Read>, path: &Path, kind: Kind) -> io::Result<()> {
    fs::create_dir_all(parent)?;
    create(entry, path)?;
    if kind == Kind::OwnedLayer {
        set_owner(entry.header(), path)?;
    }
    Ok(())
}

pub(super) fn create(entry: &mut Entry<impl Read>, path: &Path) -> io::Result<()> {
    let target = entry.link_name()?.unwrap_or_default().into_owned();
    match entry.header().entry_type() {
        EntryType::Directory if fs::symlink_metadata(path).is_ok_and(|metadata| metadata.is_dir()) => Ok(()),
        EntryType::Directory => remove_any(path).and_then(|()| fs::create_dir(path)),
        EntryType::Symlink => remove_any(path).and_then(|()| symlink(target, path)),
        EntryType::Link => remove_any(path).and_then(|()| fs::hard_link(relative(target)?, path)),
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => {
            remove_any(path)?;
            let mode = if entry.header().mode()? & 0o111 == 0 { 0o644 } else { 0o755 };
            let mut file = File::options().write(true).create_new(true).mode(mode).open(path)?;
            if io::copy(entry, &mut file)? != entry.size() {
                return Err(io::Error::other("the archive ends within this file"));
            }
            let modified =
                UNIX_EPOCH.checked_add(Duration::from_secs(entry.header().mtime().unwrap_or_default()));
            file.set_modified(modified.unwrap_or(UNIX_EPOCH))
        }
        _ => Ok(()),
    }
}

/// Sets the owner and the mode. Only a directory keeps its setgid bit.
fn set_owner(header: &Header, path: &Path) -> io::Result<()> {
    let kept_bits = match header.entry_type() {
        EntryType::Directory => Some(0o3777),
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => Some(0o777),
        EntryType::Symlink => None,
        _ => return Ok(()),
    };

    let [uid, gid] = [header.uid(), header.gid()].map(|id| Some(sandbox_id(id.unwrap_or_default())));
    lchown(path, uid, gid)?;
    if let Some(bits) = kept_bits {
        fs::set_permissions(path, fs::Permissions::from_mode(header.mode()? & bits))?;
    }
    Ok(())
}

/// Removes what earlier layers have put below a directory.
fn remove_earlier(dir: &Path, in_layer: &HashSet<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(dir).into_iter().flatten() {
        let entry = entry?;
        if !in_layer.contains(&entry.path()) {
            remove_any(&entry.path())?;
        } else if entry.file_type()?.is_dir() {
            remove_earlier(&entry.path(), in_layer)?;
        }
    }
    Ok(())
}

/// Equal files give an equal archive, by whose digest the city recognises an image that it has pulled before.
pub(super) fn pack(transfer: &Transfer) -> io::Result<()> {
    let file = File::create(&transfer.to)?;
    confine(&transfer.from, transfer.owner)?;

    let mut archive = Builder::new(zstd::Encoder::new(file, zstd::DEFAULT_COMPRESSION_LEVEL)?);
    let mut budget = Budget::new(transfer.mib_max);
    let mut pending = vec![PathBuf::new()];
    while let Some(dir) = pending.pop() {
        let listed = fs::read_dir(Path::new("/").join(&dir)).context(dir.display())?;
        let mut entries = listed.collect::<io::Result<Vec<_>>>()?;
        entries.sort_by_cached_key(fs::DirEntry::file_name);

        for entry in entries {
            let path = dir.join(entry.file_name());
            let metadata = entry.metadata()?;
            budget.charge(metadata.len())?;
            append(&mut archive, &path, &metadata).context(path.display())?;
            if metadata.is_dir() {
                pending.push(path);
            }
        }
    }

    archive.into_inner()?.finish().map(drop)
}

fn append(archive: &mut Builder<impl io::Write>, path: &Path, metadata: &fs::Metadata) -> io::Result<()> {
    let mut header = Header::new_gnu();
    header.set_mode(metadata.mode() & 0o777);
    // Unpacking keeps only the times of files.
    header.set_mtime(if metadata.is_file() { metadata.mtime().max(0) as u64 } else { 0 });
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(0);

    if metadata.is_symlink() {
        header.set_entry_type(EntryType::Symlink);
        archive.append_link(&mut header, path, fs::read_link(path)?)
    } else if metadata.is_dir() {
        header.set_entry_type(EntryType::Directory);
        archive.append_data(&mut header, path, io::empty())
    } else if metadata.is_file() {
        header.set_size(metadata.len());
        archive.append_data(&mut header, path, File::open(path)?)
    } else {
        Ok(())
    }
}
