//! `COPY`, and the packing of a built image. Files travel as a tar archive between two jobs. Each runs as the sandbox's root in a
//! `chroot` of its side, so a link that a stage has planted leads nowhere else.

use std::{
    collections::{HashMap, hash_map},
    env,
    fs::{self, File},
    io::{self, BufReader, BufWriter, Write},
    os::unix::fs::{MetadataExt, PermissionsExt, lchown},
    path::{Path, PathBuf},
};

use digest_io::HashWriter;
use scp_formats::dockerfile::Wildcard;
use scp_host::context::Context;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tar::{Archive, Builder, EntryType, Header};

use super::{
    archive::{Budget, create},
    confine_as_root,
};
use crate::{account::sandbox_id, texts, tree::relative};

const BUFFER_BYTES: usize = 256 << 10;

/// Writes the files that `paths` name to an archive. It has a file under its own name, and a directory as `.`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Gather {
    pub(crate) root: PathBuf,
    pub(crate) first_id: u32,
    /// Relative paths, whose components may be wildcards.
    pub(crate) paths: Vec<String>,
    /// Without a file, only the digest is computed, and it ignores the files' times.
    pub(crate) archive: Option<PathBuf>,
    pub(crate) mib_max: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Gathered {
    /// The archive's SHA-256, in hexadecimal.
    pub(crate) digest: String,
    pub(crate) is_single_file: bool,
}

/// Extracts the archive of a [`Gather`] into a root directory.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Place {
    pub(crate) root: PathBuf,
    pub(crate) first_id: u32,
    /// Without an archive, only the directory `destination` is created.
    pub(crate) archive: Option<PathBuf>,
    /// A single file gets the name `destination`, unless that is a directory or ends with `/`.
    pub(crate) is_single_file: bool,
    pub(crate) destination: String,
    /// The user and the group of all that is created, in place of the archive's.
    pub(crate) owner: Option<(u32, u32)>,
    pub(crate) mode: Option<u32>,
}

pub(crate) fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

struct Packer {
    archive: Builder<HashWriter<Sha256, BufWriter<Box<dyn Write>>>>,
    budget: Budget,
    keeps_times: bool,
    /// The first name of each file that has several, by device and inode.
    linked: HashMap<(u64, u64), PathBuf>,
}

impl Gather {
    /// Returns [`Gathered`] as JSON.
    pub(super) fn run(&self) -> io::Result<String> {
        let output: Box<dyn Write> = match &self.archive {
            Some(file) => Box::new(File::create_new(file)?),
            None => Box::new(io::sink()),
        };
        confine_as_root(&self.root, self.first_id)?;

        let mut sources = Vec::new();
        for path in &self.paths {
            sources.extend(find(path)?);
        }

        let mut packer = Packer {
            archive: Builder::new(HashWriter::new(BufWriter::with_capacity(BUFFER_BYTES, output))),
            budget: Budget::new(self.mib_max),
            keeps_times: self.archive.is_some(),
            linked: HashMap::new(),
        };
        for source in &sources {
            packer.add_source(source)?;
        }

        let (hash, mut output) = packer.archive.into_inner()?.into_parts();
        output.flush()?;
        let is_single_file = matches!(&sources[..], [only] if !only.is_dir());
        Ok(serde_json::to_string(&Gathered { digest: hexadecimal(&hash.finalize()), is_single_file })?)
    }
}

/// The existing paths that a pattern names. As in Docker, only a wildcard may match nothing.
fn find(pattern: &str) -> io::Result<Vec<PathBuf>> {
    let mut found = vec![PathBuf::from("/")];
    for part in pattern.split_terminator('/') {
        let wildcard = if Wildcard::is_in(part) { Wildcard::new(part) } else { None };
        let mut next = Vec::new();
        for dir in &found {
            let Some(wildcard) = &wildcard else {
                next.push(dir.join(part));
                continue;
            };
            let entries = fs::read_dir(dir).into_iter().flatten().flatten();
            let matching = entries.filter(|entry| wildcard.matches(&entry.file_name().to_string_lossy()));
            next.extend(matching.map(|entry| entry.path()));
        }
        found = next;
    }

    found.retain(|path| path.symlink_metadata().is_ok());
    found.sort();
    if found.is_empty() && !Wildcard::is_in(pattern) {
        return Err(io::Error::other(texts::copied_path_missing(&pattern)));
    }
    Ok(found)
}

impl Packer {
    /// Adds a file, or a directory's contents. A link is followed only if it is the source itself.
    fn add_source(&mut self, source: &Path) -> io::Result<()> {
        self.linked.clear();
        let metadata = source.metadata().or_else(|_| source.symlink_metadata())?;
        if !metadata.is_dir() {
            let name = source.file_name().unwrap_or_default();
            return self.add(source, Path::new(name), &metadata).context(source.display());
        }

        self.add(source, Path::new("."), &metadata)?;
        let mut pending = vec![PathBuf::new()];
        while let Some(dir) = pending.pop() {
            let mut entries = fs::read_dir(source.join(&dir))?.collect::<io::Result<Vec<_>>>()?;
            entries.sort_by_cached_key(fs::DirEntry::file_name);
            for entry in entries {
                let name = dir.join(entry.file_name());
                let metadata = entry.metadata()?;
                self.add(&entry.path(), &name, &metadata).context(entry.path().display())?;
                if metadata.is_dir() {
                    pending.push(name);
                }
            }
        }
        Ok(())
    }

    fn add(&mut self, path: &Path, name: &Path, metadata: &fs::Metadata) -> io::Result<()> {
        let mut header = Header::new_gnu();
        header.set_mode(metadata.mode() & 0o7777);
        header.set_mtime(if self.keeps_times { metadata.mtime().max(0) as u64 } else { 0 });
        header.set_uid(metadata.uid().into());
        header.set_gid(metadata.gid().into());
        header.set_size(0);

        // BusyBox's image has hundreds of names for one program.
        if metadata.is_file() && metadata.nlink() > 1 {
            match self.linked.entry((metadata.dev(), metadata.ino())) {
                hash_map::Entry::Vacant(entry) => _ = entry.insert(name.to_owned()),
                hash_map::Entry::Occupied(first) => {
                    self.budget.charge(0)?;
                    header.set_entry_type(EntryType::Link);
                    return self.archive.append_link(&mut header, name, first.get());
                }
            }
        }

        self.budget.charge(metadata.len())?;
        if metadata.is_symlink() {
            header.set_entry_type(EntryType::Symlink);
            self.archive.append_link(&mut header, name, fs::read_link(path)?)
        } else if metadata.is_dir() {
            header.set_entry_type(EntryType::Directory);
            self.archive.append_data(&mut header, name, io::empty())
        } else if metadata.is_file() {
            header.set_entry_type(EntryType::Regular);
            header.set_size(metadata.len());
            self.archive.append_data(&mut header, name, File::open(path)?)
        } else {
            Ok(())
        }
    }
}

impl Place {
    pub(super) fn run(&self) -> io::Result<()> {
        let archive = self.archive.as_ref().map(File::open).transpose()?;
        confine_as_root(&self.root, self.first_id)?;

        let destination = Path::new(&self.destination);
        let is_renamed = self.is_single_file && !self.destination.ends_with('/') && !destination.is_dir();
        let dir = if is_renamed { destination.parent().unwrap_or(destination) } else { destination };
        let is_new = !dir.exists();
        self.make_dirs(dir).context(dir.display())?;

        // The target of a hard link is relative to the archive's top.
        env::set_current_dir(dir).context(dir.display())?;
        let Some(archive) = archive else { return Ok(()) };

        let mut archive = Archive::new(BufReader::with_capacity(BUFFER_BYTES, archive));
        for entry in archive.entries()? {
            let mut entry = entry?;
            let name = relative(entry.path()?)?;
            let path = if is_renamed { destination.to_owned() } else { dir.join(&name) };

            // The destination keeps its owner and mode, and so does a link to a directory, such as /bin.
            let is_dir = entry.header().entry_type().is_dir();
            let is_top = name.as_os_str().is_empty();
            if (is_top && !is_new) || (is_dir && path.is_symlink() && path.is_dir()) {
                continue;
            }
            create(&mut entry, &path).context(path.display())?;
            self.set_attributes(entry.header(), &path).context(path.display())?;
        }
        Ok(())
    }

    fn make_dirs(&self, dir: &Path) -> io::Result<()> {
        let missing: Vec<&Path> = dir.ancestors().take_while(|dir| !dir.exists()).collect();
        let (uid, gid) = self.owner.unwrap_or_default();
        for dir in missing.into_iter().rev() {
            fs::create_dir(dir)?;
            lchown(dir, Some(uid), Some(gid))?;
        }
        Ok(())
    }

    fn set_attributes(&self, header: &Header, path: &Path) -> io::Result<()> {
        let (uid, gid) = self.owner.unwrap_or((sandbox_id(header.uid()?), sandbox_id(header.gid()?)));
        lchown(path, Some(uid), Some(gid))?;
        if header.entry_type().is_symlink() {
            return Ok(());
        }
        fs::set_permissions(path, fs::Permissions::from_mode(self.mode.unwrap_or(header.mode()?)))
    }
}
