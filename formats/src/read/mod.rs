//! Turns a directory or an archive into a [`Tree`], within the limits.

mod code_page;
mod directory;
mod tar;
mod zip;

use std::{
    cell::Cell,
    fmt::Display,
    fs::{self, File},
    io::{self, BufReader, Read, Seek, SeekFrom},
    os::unix::fs::{FileExt, MetadataExt},
    path::Path,
    rc::Rc,
    sync::Arc,
};

use crate::{
    Error, Limits, Result, Workspace, path, texts,
    tree::{Content, Entry, FileEntry, Location, Tree},
};

const BUFFER_BYTES: usize = 64 << 10;
/// Maximum total size of all names: about 250 bytes for each entry of the largest package.
const NAME_BYTES_MAX: usize = 48 << 20;
/// Files that file managers, version control and Python leave behind.
const JUNK: [&str; 10] = [
    "__MACOSX",
    ".DS_Store",
    ".AppleDouble",
    "Icon\r",
    "Thumbs.db",
    "desktop.ini",
    ".git",
    ".hg",
    ".svn",
    "__pycache__",
];
const UNSUPPORTED: [(&[u8], &str); 5] = [
    (b"\xfd7zXZ\0", "xz"),
    (b"BZh", "bzip2"),
    (b"7z\xbc\xaf\x27\x1c", "7z"),
    (b"Rar!\x1a\x07", "RAR"),
    (b"\x04\x22\x4d\x18", "LZ4"),
];

pub(crate) struct Unpacked {
    pub tree: Tree,
    /// The ZIP archive itself, if all its entries are in the tree under their own names.
    pub original: Option<FileEntry>,
    pub warnings: Vec<String>,
}

pub(crate) fn local_file(path: &Path, metadata: &fs::Metadata) -> FileEntry {
    FileEntry {
        content: Content { location: Location::Local(path.to_owned()), size: metadata.len() },
        mtime_s: metadata.mtime().try_into().unwrap_or_default(),
        is_executable: metadata.mode() & 0o100 != 0,
    }
}

/// Reads the entries whose paths are needed. Other directories are not entered.
pub(crate) fn directory(
    root: &Path,
    is_needed: &dyn Fn(&str) -> bool,
    workspace: &Workspace,
) -> Result<Unpacked> {
    let mut builder = Builder::new(workspace);
    directory::read(root, is_needed, &mut builder)?;
    Ok(Unpacked { tree: builder.tree, original: None, warnings: builder.warnings })
}

/// Reads an archive, whose format is detected from its content.
pub(crate) fn archive(file: &FileEntry, workspace: &Workspace) -> Result<Unpacked> {
    let unreadable = |error: io::Error| Error::io(format!("cannot read the file: {error}"));
    let head = file.content.head(tar::BLOCK_BYTES).map_err(unreadable)?;
    let mut reader = BufReader::with_capacity(BUFFER_BYTES, file.content.open().map_err(unreadable)?);

    let mut builder = Builder::new(workspace);
    let mut original = None;
    if head.is_empty() {
        return Err(Error::package(texts::file_empty_copy_or_create()));
    } else if tar::is_tar(&head) {
        tar::read(reader, &mut builder)?;
    } else if head.starts_with(b"\x1f\x8b") {
        tar::read(flate2::bufread::MultiGzDecoder::new(reader), &mut builder)?;
    } else if matches!(head[..], [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..]) {
        tar::read(zstd::Decoder::with_buffer(reader).map_err(unreadable)?, &mut builder)?;
    } else if let Some((_, format)) = UNSUPPORTED.iter().find(|(magic, _)| head.starts_with(magic)) {
        return Err(Error::package(
            texts::format_not_supported_unpack_file(&format)
                .then(&texts::package_directory_zip_tar_archive()),
        ));
    } else if zip::has_end_record(&mut reader).map_err(unreadable)? {
        zip::read(reader, &mut builder)?;
        original = builder.is_verbatim.then(|| file.clone());
    } else if head.starts_with(b"PK") {
        return Err(Error::damaged("at its end", "the ZIP directory is missing"));
    } else {
        return Err(not_an_archive(&head));
    }

    Ok(Unpacked { tree: builder.tree, original, warnings: builder.warnings })
}

/// The error for a file in no known format, which starts with `head`.
fn not_an_archive(head: &[u8]) -> Error {
    let start = head.trim_ascii_start().get(..5).unwrap_or_default();
    let is_page = start.eq_ignore_ascii_case(b"<!doc") || start.eq_ignore_ascii_case(b"<html");
    let nature = if is_page {
        "the file is an HTML page, not an archive".into()
    } else {
        scp_model::texts::file_not_archive()
    };

    let remedy =
        texts::package_directory_zip_tar_archive().semicolon(&texts::push_single_file_push_directory());
    Error::package(scp_model::texts::sentences(&nature, &remedy))
}

fn is_junk(name: &str) -> bool {
    name.split('/')
        .any(|part| part.starts_with("._") || JUNK.iter().any(|junk| junk.eq_ignore_ascii_case(part)))
}

fn special_file(name: &str) -> Error {
    Error::package(format!(
        "{name:?} is a device, a pipe or a socket. A package holds only files, directories and links: remove it"
    ))
}

/// Collects entries, and counts them and their bytes.
struct Builder {
    tree: Tree,
    limits: Limits,
    workspace: Workspace,
    entries: usize,
    bytes: u64,
    /// Total size of the paths and link targets, which stay in memory.
    name_bytes: usize,
    spool: Option<Arc<File>>,
    spool_bytes: u64,
    buffer: Vec<u8>,
    is_verbatim: bool,
    warnings: Vec<String>,
}

impl Builder {
    fn new(workspace: &Workspace) -> Self {
        Self {
            tree: Tree::default(),
            limits: workspace.limits,
            workspace: workspace.clone(),
            entries: 0,
            bytes: 0,
            name_bytes: 0,
            spool: None,
            spool_bytes: 0,
            buffer: vec![0; BUFFER_BYTES],
            is_verbatim: true,
            warnings: Vec::new(),
        }
    }

    /// Counts an entry and returns its path, or `None` if it is left out.
    fn admit(&mut self, raw: &str) -> Result<Option<String>> {
        self.workspace.check_running()?;
        self.entries += 1;
        self.limits.check_entries(self.entries.max(self.tree.entries.len()), raw)?;

        let name = path::normalise(raw).map_err(|fault| {
            let shown: String = raw.chars().take(200).collect();
            Error::package(format!(
                "the entry {shown:?} {fault}. Create the archive from inside the application's directory"
            ))
        })?;

        let is_kept = !name.is_empty() && !is_junk(&name);
        self.is_verbatim &= is_kept && name == raw.trim_end_matches('/');
        Ok(is_kept.then_some(name))
    }

    fn insert(&mut self, name: String, entry: Entry) -> Result<()> {
        if let Entry::Link(target) = &entry
            && (target.is_empty() || target.len() > path::PATH_BYTES_MAX || target.contains('\0'))
        {
            return Err(Error::package(format!("the symbolic link {name:?} has no valid target. Remove it")));
        }

        let before = self.tree.entries.len();
        let target_bytes = if let Entry::Link(target) = &entry { target.len() } else { 0 };
        self.tree.insert(name.clone(), entry)?;
        // The tree also adds missing parent directories, whose paths are shorter than the entry's.
        let added_entries = self.tree.entries.len().saturating_sub(before);
        self.name_bytes += added_entries * name.len() + target_bytes;

        if self.name_bytes > NAME_BYTES_MAX {
            let limit = NAME_BYTES_MAX >> 20;
            return Err(Error::package(format!(
                "the paths of the package exceed {limit} MiB together. Leave out generated files"
            )));
        }

        self.limits.check_entries(self.tree.entries.len(), &name)
    }

    fn count_bytes(&mut self, name: &str, bytes: u64) -> Result<()> {
        self.bytes = self.bytes.saturating_add(bytes);
        self.limits.check_bytes(self.bytes, name)
    }

    /// Copies an entry's bytes to the temporary file. They must be as many as its header declares.
    fn spool(&mut self, name: &str, size: u64, reader: &mut dyn Read) -> Result<Content> {
        self.count_bytes(name, size)?;
        let file = match &self.spool {
            Some(file) => file.clone(),
            None => self.spool.insert(Arc::new(self.workspace.temporary_file()?)).clone(),
        };

        let damaged = |cause: &dyn Display| Error::damaged(format_args!("in {name:?}"), cause);
        let offset = self.spool_bytes;
        let mut copied = 0;
        loop {
            self.workspace.check_running()?;
            let count = reader.read(&mut self.buffer).map_err(|error| damaged(&error))?;
            if count == 0 && copied == size {
                self.spool_bytes += size;
                return Ok(Content { location: Location::Spooled { file, offset }, size });
            }
            if count == 0 || copied + count as u64 > size {
                return Err(damaged(&format_args!("it does not have the declared size of {size} bytes")));
            }

            file.write_all_at(&self.buffer[..count], offset + copied).map_err(Error::temporary)?;
            copied += count as u64;
        }
    }
}

/// A reader that fails when its byte allowance is used up. It bounds the metadata that archive libraries read
/// into memory.
struct Metered<R> {
    inner: R,
    allowance: Rc<Cell<u64>>,
}

impl<R: Read> Read for Metered<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.allowance.get() == 0 {
            return Err(io::Error::other("its metadata is too large"));
        }
        let count = self.inner.read(buffer)?;
        self.allowance.set(self.allowance.get().saturating_sub(count as u64));
        Ok(count)
    }
}

impl<R: Seek> Seek for Metered<R> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.inner.seek(to)
    }

    fn stream_position(&mut self) -> io::Result<u64> {
        self.inner.stream_position()
    }
}
