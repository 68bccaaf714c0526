//! The files that the kernel knows, with their NFS handles.

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hasher},
};

use nfs3_types::nfs3::{diropargs3, nfs_fh3};

#[derive(Default)]
pub struct Inodes {
    known: HashMap<u64, Inode>,
    open: HashMap<u64, Open>,
}

struct Inode {
    handle: nfs_fh3,
    lookups: u64,
}

#[derive(Default)]
struct Open {
    count: u64,
    /// The name under which it is kept after its removal, because NFS has no open files.
    hidden: Option<diropargs3<'static>>,
}

/// The same on every node. ext4 reuses its 32-bit inode numbers at once, but with another handle.
pub fn number(fileid: u64, handle: &nfs_fh3) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(&handle.data);
    (hasher.finish() >> 33) << 32 | fileid
}

impl Inodes {
    pub fn handle(&self, inode: u64) -> Option<nfs_fh3> {
        self.known.get(&inode).map(|inode| inode.handle.clone())
    }

    pub fn remember(&mut self, inode: u64, handle: nfs_fh3) {
        self.known.entry(inode).or_insert(Inode { handle, lookups: 0 }).lookups += 1;
    }

    pub fn forget(&mut self, inode: u64, lookups: u64) {
        match self.known.get_mut(&inode) {
            Some(known) if known.lookups > lookups => known.lookups -= lookups,
            _ => drop(self.known.remove(&inode)),
        }
    }

    pub fn open(&mut self, inode: u64) {
        self.open.entry(inode).or_default().count += 1;
    }

    /// Returns the hidden name that is to be removed now.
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

    /// Gives the name back if it is not needed any more.
    pub fn hide(&mut self, inode: u64, name: diropargs3<'static>) -> Option<diropargs3<'static>> {
        match self.open.get_mut(&inode) {
            Some(open) => open.hidden.replace(name),
            None => Some(name),
        }
    }
}
