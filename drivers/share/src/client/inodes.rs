//! The files that the kernel knows, with their NFS handles.

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hasher},
    sync::Arc,
    time::SystemTime,
};

use nfs3_types::nfs3::{diropargs3, nfs_fh3};
use tokio::sync::Mutex;

use super::{operations::Name, writes::Buffer};

#[derive(Default)]
pub struct Inodes {
    known: HashMap<u64, Inode>,
    open: HashMap<u64, Open>,
    last_descriptor: u64,
}

struct Inode {
    handle: nfs_fh3,
    lookups: u64,
    /// The name that the kernel may have cached.
    cached_name: Option<Name>,
    /// The version of the content that the kernel may have cached.
    version: Option<(SystemTime, u64)>,
    is_wal_index: bool,
}

#[derive(Default)]
pub struct Open {
    count: u64,
    /// The file's NFS handle. It is stored here too, because a write buffer may outlive the kernel's inode.
    handle: Option<nfs_fh3>,
    /// The temporary name under which a deleted file is kept while it is open, because NFS has no notion of
    /// open files.
    hidden: Option<diropargs3<'static>>,
    pub buffer: Arc<Mutex<Buffer>>,
    /// The file has been opened for writing.
    pub is_written: bool,
    /// A lock has been requested.
    pub is_locked: bool,
    /// The file is named like the index of an SQLite write-ahead log.
    pub is_wal_index: bool,
}

/// Computes an inode number that is the same on every node. It includes the file handle, because ext4 reuses
/// its 32-bit inode numbers immediately, and only the handle then differs.
pub fn number(fileid: u64, handle: &nfs_fh3) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(&handle.data);
    // 31 bits of the hash go above the 32 bits of ext4's number, so the result is also positive as an `i64`.
    (hasher.finish() >> 33) << 32 | fileid
}

impl Inodes {
    pub fn handle(&self, inode: u64) -> Option<nfs_fh3> {
        let known = self.known.get(&inode).map(|inode| &inode.handle);
        known.or_else(|| self.open.get(&inode)?.handle.as_ref()).cloned()
    }

    pub fn remember(&mut self, inode: u64, handle: nfs_fh3, name: Name, is_cached: bool) {
        let new = Inode { handle, lookups: 0, cached_name: None, version: None, is_wal_index: false };
        let known = self.known.entry(inode).or_insert(new);
        known.lookups += 1;
        known.is_wal_index = name.name.ends_with(b"-shm");
        known.cached_name = is_cached.then_some(name);
    }

    pub fn forget(&mut self, inode: u64, lookups: u64) {
        match self.known.get_mut(&inode) {
            Some(known) if known.lookups > lookups => known.lookups -= lookups,
            _ => drop(self.known.remove(&inode)),
        }
    }

    pub fn cached_name(&self, inode: u64) -> Option<Name> {
        self.known.get(&inode)?.cached_name.clone()
    }

    pub fn forget_name(&mut self, inode: u64) {
        if let Some(known) = self.known.get_mut(&inode) {
            known.cached_name = None;
        }
    }

    /// The file's content version as of the previous `open`.
    pub fn version(&self, inode: u64) -> Option<(SystemTime, u64)> {
        self.known.get(&inode)?.version
    }

    pub fn set_version(&mut self, inode: u64, version: Option<(SystemTime, u64)>) {
        if let Some(known) = self.known.get_mut(&inode) {
            known.version = version;
        }
    }

    /// Registers an open file, and returns its descriptor number.
    pub fn open(&mut self, inode: u64, may_write: bool) -> u64 {
        let open = self.open.entry(inode).or_default();
        let known = self.known.get(&inode);
        open.count += 1;
        open.handle = known.map(|known| known.handle.clone());
        open.is_written |= may_write;
        open.is_wal_index |= known.is_some_and(|known| known.is_wal_index);
        self.last_descriptor += 1;
        self.last_descriptor
    }

    pub fn open_file(&self, inode: u64) -> Option<&Open> {
        self.open.get(&inode)
    }

    /// Whether the file was locked or written, so that closing it needs a call to the server.
    pub fn is_locked_or_written(&self, inode: u64) -> bool {
        self.open_file(inode).is_some_and(|open| open.is_locked || open.is_written)
    }

    pub fn locked_or_written(&self) -> Vec<u64> {
        self.open.keys().copied().filter(|inode| self.is_locked_or_written(*inode)).collect()
    }

    /// Records that a lock was requested on the file. Returns [`Open::is_wal_index`].
    pub fn note_lock(&mut self, inode: u64) -> bool {
        let Some(open) = self.open.get_mut(&inode) else { return false };
        open.is_locked = true;
        open.is_wal_index
    }

    /// Records a close. Returns the hidden name of a deleted file if that name must now be removed.
    pub fn release(&mut self, inode: u64) -> Option<diropargs3<'static>> {
        let open = self.open.get_mut(&inode)?;
        open.count -= 1;
        if open.count > 0 { None } else { self.open.remove(&inode)?.hidden }
    }

    pub fn has_open_files(&self) -> bool {
        !self.open.is_empty()
    }

    pub fn needs_hiding(&self, inode: u64) -> bool {
        self.open.get(&inode).is_some_and(|open| open.hidden.is_none())
    }

    /// Records the temporary name that keeps a deleted file alive while it is open. Returns a name that is
    /// not needed: the previous one, or `name` itself if the file is not open.
    pub fn hide(&mut self, inode: u64, name: diropargs3<'static>) -> Option<diropargs3<'static>> {
        match self.open.get_mut(&inode) {
            Some(open) => open.hidden.replace(name),
            None => Some(name),
        }
    }
}
