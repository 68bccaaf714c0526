//! The entries of a package by path. Every entry's parents are in the tree, and are directories.

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    os::unix::fs::FileExt,
    path::PathBuf,
    sync::Arc,
};

use crate::{Error, Result, path};

/// The number of links that Linux follows in one path.
const LINK_HOPS_MAX: usize = 40;
/// How much of two files is compared at a time.
const BLOCK_BYTES: usize = 8192;
pub(crate) const LINK_REMEDY: &str = "Replace links with the files that they point to: copy the directory with \
    `cp -rL`, or create the archive with `tar -h`";

#[derive(Debug, Clone)]
pub(crate) enum Entry {
    Directory,
    File(FileEntry),
    Link(String),
}

#[derive(Debug, Clone)]
pub(crate) struct FileEntry {
    pub content: Content,
    pub mtime_s: u64,
    pub is_executable: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct Content {
    pub location: Location,
    pub size: u64,
}

#[derive(Debug, Clone)]
pub(crate) enum Location {
    Local(PathBuf),
    Spooled { file: Arc<File>, offset: u64 },
}

impl Content {
    pub fn open(&self) -> io::Result<ContentReader> {
        let (file, start) = match &self.location {
            Location::Local(path) => (Arc::new(File::open(path)?), 0),
            Location::Spooled { file, offset } => (file.clone(), *offset),
        };
        Ok(ContentReader { file, start, size: self.size, position: 0 })
    }

    /// Reads the first `limit` bytes.
    pub fn head(&self, limit: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; self.size.min(limit) as usize];
        self.open()?.read_exact(&mut bytes)?;
        Ok(bytes)
    }

    pub fn equals(&self, other: &Self) -> io::Result<bool> {
        if self.size != other.size {
            return Ok(false);
        }

        let mut own_reader = self.open()?;
        let mut other_reader = other.open()?;
        let mut own_block = [0; BLOCK_BYTES];
        let mut other_block = [0; BLOCK_BYTES];
        for offset in (0..self.size).step_by(BLOCK_BYTES) {
            let length = (self.size - offset).min(BLOCK_BYTES as u64) as usize;
            own_reader.read_exact(&mut own_block[..length])?;
            other_reader.read_exact(&mut other_block[..length])?;
            if own_block != other_block {
                return Ok(false);
            }
        }

        Ok(true)
    }
}

/// Reads exactly the content's size, or fails.
pub(crate) struct ContentReader {
    file: Arc<File>,
    start: u64,
    size: u64,
    position: u64,
}

impl Read for ContentReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let wanted = self.size.saturating_sub(self.position).min(buffer.len() as u64) as usize;
        if wanted == 0 {
            return Ok(0);
        }

        match self.file.read_at(&mut buffer[..wanted], self.start + self.position)? {
            0 => Err(io::Error::other("the file became shorter while it was read")),
            count => {
                self.position += count as u64;
                Ok(count)
            }
        }
    }
}

impl Seek for ContentReader {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::End(delta) => self.size.checked_add_signed(delta),
            SeekFrom::Current(delta) => self.position.checked_add_signed(delta),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Tree {
    pub entries: BTreeMap<String, Entry>,
}

impl Tree {
    /// Adds an entry and its parents. An identical duplicate is accepted.
    pub fn insert(&mut self, name: String, entry: Entry) -> Result<()> {
        self.add_parents(&name)?;
        let Some(existing) = self.entries.get(&name) else {
            self.entries.insert(name, entry);
            return Ok(());
        };

        let is_same = match (existing, &entry) {
            (Entry::Directory, Entry::Directory) => true,
            (Entry::Link(old), Entry::Link(new)) => old == new,
            (Entry::File(old), Entry::File(new)) => {
                old.content.equals(&new.content).map_err(Error::temporary)?
            }
            _ => false,
        };

        if is_same { Ok(()) } else { Err(duplicate(&name)) }
    }

    fn add_parents(&mut self, name: &str) -> Result<()> {
        let mut parent = path::parent(name);
        while !parent.is_empty() {
            let obstacle = match self.entries.get(parent) {
                Some(Entry::Directory) => break,
                Some(Entry::File(_)) => format!("{parent:?}, which is a file. Remove one of the two"),
                Some(Entry::Link(_)) => {
                    format!(
                        "the symbolic link {parent:?}, through which it could leave the package. {LINK_REMEDY}"
                    )
                }
                None => {
                    self.entries.insert(parent.to_owned(), Entry::Directory);
                    parent = path::parent(parent);
                    continue;
                }
            };
            return Err(Error::package(format!("{name:?} is below {obstacle}")));
        }

        Ok(())
    }

    pub fn files(&self) -> impl Iterator<Item = (&str, &FileEntry)> {
        self.entries.iter().filter_map(|(name, entry)| match entry {
            Entry::File(file) => Some((name.as_str(), file)),
            Entry::Directory | Entry::Link(_) => None,
        })
    }

    /// The file at a path, with links followed.
    pub fn file(&self, name: &str) -> Option<&FileEntry> {
        match self.entries.get(&self.resolve(name).ok()?)? {
            Entry::File(file) => Some(file),
            Entry::Directory | Entry::Link(_) => None,
        }
    }

    pub fn is_directory(&self, name: &str) -> bool {
        self.resolve(name)
            .is_ok_and(|name| name.is_empty() || matches!(self.entries.get(&name), Some(Entry::Directory)))
    }

    /// The contents of a directory, as a separate tree.
    pub fn subtree(self, directory: &str) -> Self {
        let prefix = format!("{directory}/");
        let below = |(name, entry): (String, Entry)| Some((name.strip_prefix(&prefix)?.to_owned(), entry));
        Self { entries: self.entries.into_iter().filter_map(below).collect() }
    }

    /// Removes an entry and what is below it.
    pub fn remove(&mut self, name: &str) {
        // `0` is the character after `/`, so this range covers everything below the directory.
        let below = self.entries.range(format!("{name}/")..format!("{name}0"));
        for name in below.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.entries.remove(&name);
        }
        self.entries.remove(name);
    }

    /// Follows links as the kernel would. The result need not exist. The error text completes the sentence
    /// "the link ...".
    pub fn resolve(&self, name: &str) -> std::result::Result<String, &'static str> {
        let mut pending: Vec<&str> = name.rsplit('/').collect();
        let mut current = String::new();
        let mut hops = 0;
        while let Some(component) = pending.pop() {
            match component {
                "" | "." => {}
                ".." if current.is_empty() => return Err("leaves the package"),
                ".." => current.truncate(path::parent(&current).len()),
                _ => {
                    let next = path::join(&current, component);
                    match self.entries.get(&next) {
                        Some(Entry::Link(target)) if target.starts_with('/') => {
                            return Err("leaves the package");
                        }
                        Some(Entry::Link(_)) if hops == LINK_HOPS_MAX => return Err("is part of a loop"),
                        Some(Entry::Link(target)) => {
                            hops += 1;
                            pending.extend(target.rsplit('/'));
                        }
                        _ => current = next,
                    }
                }
            }
        }

        Ok(current)
    }

    /// Removes the links that [`Self::check_links`] would refuse, and returns their names.
    pub fn remove_bad_links(&mut self) -> Vec<String> {
        let links = self.entries.iter().filter(|(_, entry)| matches!(entry, Entry::Link(_)));
        let bad: Vec<String> =
            links.map(|(name, _)| name).filter(|name| self.resolve(name).is_err()).cloned().collect();
        for name in &bad {
            self.entries.remove(name);
        }
        bad
    }

    pub fn check_links(&self) -> Result<()> {
        for (name, entry) in &self.entries {
            if let Entry::Link(target) = entry
                && let Err(fault) = self.resolve(name)
            {
                return Err(Error::package(format!(
                    "the symbolic link {name:?} (to {target:?}) {fault}. {LINK_REMEDY}"
                )));
            }
        }
        Ok(())
    }
}

pub(crate) fn duplicate(name: &str) -> Error {
    Error::package(format!(
        "{name:?} is in the package twice, with different contents. Create a new archive instead of adding to an \
         old one"
    ))
}
