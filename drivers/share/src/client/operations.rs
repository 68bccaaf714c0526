//! File operations in terms of NFS 3. Each is durable when it returns. A call may be sent twice, and other nodes act
//! in between.

use std::{
    sync::{Arc, Mutex, MutexGuard, Weak},
    time::SystemTime,
};

use fuser::{FileType, INodeNo};
use nfs3_types::{
    nfs3::{self, NFS_PROGRAM, Nfs3Option, diropargs3, fattr3, ftype3, nfs_fh3, nfstime3, sattr3, set_atime},
    xdr_codec::{Opaque, Pack, Unpack, Void},
};
use rustix::io::{Errno, Result};
use scp_host::lock;

use super::{
    cache::Cache,
    inodes::{self, Inodes},
    locks::Locks,
    nfs::{Answer, Attempts, Nfs},
    writes::Budget,
};
use crate::rpc::is_change;

const NAME_BYTES_MAX: usize = 255;
/// Size of a directory listing request, which is about what the kernel takes at once.
const LISTING_BYTES: u32 = 24 << 10;

/// Calls a procedure. The details of a failure are not read.
macro_rules! call {
    ($share:expr, $procedure:ident, $arguments:expr => $result:ident) => {
        $share.call::<nfs3::$result>(NFS_PROGRAM::$procedure, &$arguments).await
    };
}

/// A name in a directory.
#[derive(Clone)]
pub struct Name {
    pub parent: u64,
    pub name: Vec<u8>,
}

pub struct Entry {
    pub inode: u64,
    pub handle: nfs_fh3,
    pub attributes: fattr3,
}

pub struct Listed {
    pub inode: u64,
    pub kind: ftype3,
    pub name: Vec<u8>,
    /// Where the listing continues after this entry, even at another server.
    pub cookie: u64,
}

pub struct Share {
    nfs: Arc<Nfs>,
    inodes: Mutex<Inodes>,
    pub locks: Locks,
    pub cache: Cache,
    pub budget: Budget,
    me: Weak<Self>,
}

fn with_mode(mode: u32) -> sattr3 {
    sattr3 { mode: Nfs3Option::Some(mode & 0o7777), ..sattr3::default() }
}

/// Returns attributes with a random access time, by which a retried creation recognises its own entry.
///
/// A retry that finds any other access time fails with `EEXIST`. The entry may still be its own, because a
/// server makes a name durable before its times, but it is indistinguishable from one created by another client. The
/// verifier of an exclusive CREATE is lost in the same way.
fn marked_attributes(mode: u32) -> (sattr3, nfstime3) {
    let seconds = SystemTime::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_secs() as u32);
    let mark = nfstime3 { seconds, nseconds: crate::random() % 1_000_000_000 };
    (sattr3 { atime: set_atime::SET_TO_CLIENT_TIME(mark), ..with_mode(mode) }, mark)
}

fn copy(place: &diropargs3<'_>) -> diropargs3<'static> {
    diropargs3 { dir: place.dir.clone(), name: place.name.clone_to_owned() }
}

impl Share {
    pub fn new(nfs: Nfs, cache: Cache) -> Arc<Self> {
        let nfs = Arc::new(nfs);
        let budget = Budget::default();
        let locks = Locks::new(nfs.clone());
        Arc::new_cyclic(|me| Self { nfs, inodes: Mutex::default(), locks, cache, budget, me: me.clone() })
    }

    pub fn arc(&self) -> Arc<Self> {
        self.me.upgrade().expect("it is borrowed")
    }

    pub fn inodes(&self) -> MutexGuard<'_, Inodes> {
        lock(&self.inodes)
    }

    /// Fails if this node has lost any lock since the request arrived, because a lock often protects files
    /// other than the locked one.
    async fn fence(&self) -> Result<()> {
        self.nfs.settle().await;
        self.locks.confirm().await;
        if self.locks.losses_at_request() == self.locks.losses() { Ok(()) } else { Err(Errno::IO) }
    }

    /// Like [`Nfs::attempt`], but before a call that modifies the share, checks that this node has lost no lock.
    async fn attempt<T: Unpack>(
        &self,
        procedure: NFS_PROGRAM,
        arguments: &impl Pack,
        attempts: &mut Attempts,
    ) -> Option<Answer<T>> {
        if is_change(procedure)
            && let Err(error) = self.fence().await
        {
            return Some(Answer { result: Err(error), was_repeated: false });
        }
        self.nfs.attempt::<T, Void>(procedure, arguments, attempts).await
    }

    async fn call<T: Unpack>(&self, procedure: NFS_PROGRAM, arguments: &impl Pack) -> Answer<T> {
        let mut attempts = Attempts::default();
        loop {
            if let Some(answer) = self.attempt(procedure, arguments, &mut attempts).await {
                return answer;
            }
        }
    }

    pub async fn handle(&self, inode: u64) -> Result<nfs_fh3> {
        if inode == INodeNo::ROOT.0 {
            return Ok(self.nfs.root().await);
        }
        self.inodes().handle(inode).ok_or(Errno::STALE)
    }

    async fn place(&self, name: &Name) -> Result<diropargs3<'static>> {
        if name.name.len() > NAME_BYTES_MAX {
            return Err(Errno::NAMETOOLONG);
        }
        Ok(diropargs3 { dir: self.handle(name.parent).await?, name: name.name.clone().into() })
    }

    async fn entry(&self, handle: nfs_fh3, attributes: Nfs3Option<fattr3>) -> Result<Entry> {
        let attributes = match attributes {
            Nfs3Option::Some(attributes) => attributes,
            Nfs3Option::None => self.attributes_of(handle.clone()).await?,
        };
        Ok(Entry { inode: inodes::number(attributes.fileid, &handle), handle, attributes })
    }

    async fn attributes_of(&self, object: nfs_fh3) -> Result<fattr3> {
        let reply = call!(self, NFSPROC3_GETATTR, nfs3::GETATTR3args { object } => GETATTR3resok).result?;
        Ok(reply.obj_attributes)
    }

    pub async fn attributes(&self, inode: u64) -> Result<fattr3> {
        self.flush(inode).await;
        self.attributes_of(self.handle(inode).await?).await
    }

    /// The attributes of a file that is being opened. `ESTALE` makes the kernel look a cached name up again.
    pub async fn revalidate(&self, inode: u64) -> Result<fattr3> {
        let Some(name) = self.inodes().cached_name(inode) else { return self.attributes(inode).await };
        if let Ok(entry) = self.lookup(&name).await
            && entry.inode == inode
        {
            return Ok(entry.attributes);
        }

        self.inodes().forget_name(inode);
        Err(Errno::STALE)
    }

    pub async fn lookup(&self, name: &Name) -> Result<Entry> {
        let what = self.place(name).await?;
        let found = call!(self, NFSPROC3_LOOKUP, nfs3::LOOKUP3args { what } => LOOKUP3resok).result?;
        let mut entry = self.entry(found.object, found.obj_attributes).await?;

        let was_written = self.flush(entry.inode).await;
        if was_written {
            entry.attributes = self.attributes_of(entry.handle.clone()).await?;
        }
        Ok(entry)
    }

    pub async fn set_attributes(&self, inode: u64, new_attributes: sattr3) -> Result<fattr3> {
        self.flush(inode).await;
        self.set_attributes_of(self.handle(inode).await?, new_attributes).await
    }

    async fn set_attributes_of(&self, object: nfs_fh3, new_attributes: sattr3) -> Result<fattr3> {
        let commit = nfs3::COMMIT3args { file: object.clone(), offset: 0, count: 0 };
        let change = nfs3::SETATTR3args { object, new_attributes, guard: Nfs3Option::None };
        // Follow the SETATTR with a COMMIT, because Ganesha does not sync attribute changes. The same server
        // must get both calls, so repeat them after a reconnection.
        loop {
            let connections = self.nfs.connections_made();
            let changed = call!(self, NFSPROC3_SETATTR, change => SETATTR3resok).result?;
            let attributes = self.entry(change.object.clone(), changed.obj_wcc.after).await?.attributes;
            if attributes.type_ == ftype3::NF3REG {
                call!(self, NFSPROC3_COMMIT, commit => COMMIT3resok).result?;
            }
            if self.nfs.connections_made() == connections {
                return Ok(attributes);
            }
        }
    }

    /// Creates a file. `flags` are those of `open`.
    pub async fn create(&self, name: &Name, mode: u32, flags: i32) -> Result<Entry> {
        let is_exclusive = flags & libc::O_EXCL != 0;
        let (attributes, mark) = marked_attributes(mode);
        let how = nfs3::createhow3::GUARDED(attributes);
        let arguments = nfs3::CREATE3args { where_: self.place(name).await?, how };
        loop {
            let answer = call!(self, NFSPROC3_CREATE, arguments => CREATE3resok);
            match answer.result {
                Ok(nfs3::CREATE3resok { obj: Nfs3Option::Some(handle), obj_attributes, .. }) => {
                    return self.entry(handle, obj_attributes).await;
                }
                Ok(_) => return self.lookup(name).await,
                Err(Errno::EXIST) if answer.was_repeated || !is_exclusive => {}
                Err(error) => return Err(error),
            }

            match self.open_existing(name, flags).await {
                // Try again: another node has removed the file, or it was lost with a server that had not
                // confirmed it.
                Err(Errno::NOENT | Errno::STALE) => {}
                Ok(entry) if is_exclusive && entry.attributes.atime != mark => {
                    return Err(Errno::EXIST);
                }
                opened => return opened,
            }
        }
    }

    /// Opens a file that an earlier attempt or another node has created.
    async fn open_existing(&self, name: &Name, flags: i32) -> Result<Entry> {
        let mut entry = self.lookup(name).await?;
        let is_empty = entry.attributes.size == 0;
        if entry.attributes.type_ != ftype3::NF3REG || (flags & libc::O_EXCL != 0 && !is_empty) {
            return Err(Errno::EXIST);
        }

        if flags & libc::O_TRUNC != 0 && !is_empty {
            let empty = sattr3 { size: Nfs3Option::Some(0), ..sattr3::default() };
            entry.attributes = self.set_attributes_of(entry.handle.clone(), empty).await?;
        }

        // Commit the file, because a server shows a new file before it is durable.
        let commit = nfs3::COMMIT3args { file: entry.handle.clone(), offset: 0, count: 0 };
        call!(self, NFSPROC3_COMMIT, commit => COMMIT3resok).result?;
        Ok(entry)
    }

    pub async fn make_dir(&self, name: &Name, mode: u32) -> Result<Entry> {
        let (attributes, mark) = marked_attributes(mode);
        let arguments = nfs3::MKDIR3args { where_: self.place(name).await?, attributes };
        let created = call!(self, NFSPROC3_MKDIR, arguments => MKDIR3resok).unless_repeated(Errno::EXIST)?;
        let entry = self.lookup(name).await?;

        // After a retry, check the mark, because another client may have created the name.
        let is_own = created.is_some() || entry.attributes.atime == mark;
        if is_own { Ok(entry) } else { Err(Errno::EXIST) }
    }

    pub async fn make_node(&self, name: &Name, kind: FileType, mode: u32) -> Result<Entry> {
        let what = match kind {
            FileType::RegularFile => return self.create(name, mode, libc::O_EXCL).await,
            FileType::NamedPipe => nfs3::mknoddata3::NF3FIFO(with_mode(mode)),
            FileType::Socket => nfs3::mknoddata3::NF3SOCK(with_mode(mode)),
            _ => return Err(Errno::PERM),
        };

        let arguments = nfs3::MKNOD3args { where_: self.place(name).await?, what };
        call!(self, NFSPROC3_MKNOD, arguments => MKNOD3resok).result?;
        self.lookup(name).await
    }

    pub async fn symlink(&self, name: &Name, target: Vec<u8>) -> Result<Entry> {
        let symlink =
            nfs3::symlinkdata3 { symlink_attributes: with_mode(0o777), symlink_data: target.clone().into() };
        let arguments = nfs3::SYMLINK3args { where_: self.place(name).await?, symlink };
        let created =
            call!(self, NFSPROC3_SYMLINK, arguments => SYMLINK3resok).unless_repeated(Errno::EXIST)?;
        let entry = self.lookup(name).await?;

        // After a retry, check that the entry is our symlink, because another client may have created the name.
        let is_own = created.is_some()
            || (entry.attributes.type_ == ftype3::NF3LNK
                && self.target_of(entry.handle.clone()).await? == target);
        if is_own { Ok(entry) } else { Err(Errno::EXIST) }
    }

    pub async fn read_link(&self, inode: u64) -> Result<Vec<u8>> {
        self.target_of(self.handle(inode).await?).await
    }

    async fn target_of(&self, symlink: nfs_fh3) -> Result<Vec<u8>> {
        let arguments = nfs3::READLINK3args { symlink };
        Ok(call!(self, NFSPROC3_READLINK, arguments => READLINK3resok).result?.data.0.into_owned())
    }

    pub async fn link(&self, inode: u64, name: &Name) -> Result<Entry> {
        self.link_at(self.handle(inode).await?, self.place(name).await?).await?;
        // After a retry, the name may belong to another node's file.
        let entry = self.lookup(name).await?;
        if entry.inode == inode { Ok(entry) } else { Err(Errno::EXIST) }
    }

    async fn link_at(&self, file: nfs_fh3, link: diropargs3<'_>) -> Result<()> {
        call!(self, NFSPROC3_LINK, nfs3::LINK3args { file, link } => LINK3resok)
            .unless_repeated(Errno::EXIST)
            .map(drop)
    }

    /// If a file that is about to be deleted is open on this node, gives it a hidden temporary name, so that it stays accessible.
    async fn keep_if_open(&self, entry: Entry) -> Result<()> {
        if !self.inodes().needs_hiding(entry.inode) {
            return Ok(());
        }

        // Put the hidden name in the share's root directory, where it does not prevent the removal of any directory.
        let name = format!(".nfs{:016x}{:08x}", entry.inode, crate::random()).into_bytes();
        let hidden = self.place(&Name { parent: INodeNo::ROOT.0, name }).await?;
        self.link_at(entry.handle, copy(&hidden)).await?;

        let unused = self.inodes().hide(entry.inode, hidden);
        match unused {
            Some(unused) => self.remove_at(unused).await,
            None => Ok(()),
        }
    }

    pub async fn remove(&self, name: &Name) -> Result<()> {
        let entry = self.lookup(name).await?;
        let object = self.place(name).await?;
        let inode = entry.inode;
        // Ignore errors, because files must be removable even from a full share.
        let _ = self.keep_if_open(entry).await;
        self.vacate(name, inode, NFS_PROGRAM::NFSPROC3_REMOVE, &nfs3::REMOVE3args { object }).await.map(drop)
    }

    /// Makes a call that removes a name from the file `inode`. It is retried only while that file has the
    /// name, because after a lost reply another node may have created a file there. Returns `None` if the
    /// name is gone and no reply has confirmed the call.
    async fn vacate(
        &self,
        name: &Name,
        inode: u64,
        procedure: NFS_PROGRAM,
        arguments: &impl Pack,
    ) -> Result<Option<Void>> {
        let mut attempts = Attempts::default();
        loop {
            if let Some(answer) = self.attempt::<Void>(procedure, arguments, &mut attempts).await {
                return answer.unless_repeated(Errno::NOENT);
            }
            match self.lookup(name).await {
                Ok(entry) if entry.inode == inode => {}
                Ok(_) | Err(Errno::NOENT) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
    }

    /// Removes a hidden name, which is never used again.
    pub async fn remove_at(&self, object: diropargs3<'_>) -> Result<()> {
        call!(self, NFSPROC3_REMOVE, nfs3::REMOVE3args { object } => REMOVE3resok)
            .unless_repeated(Errno::NOENT)
            .map(drop)
    }

    pub async fn remove_dir(&self, name: &Name) -> Result<()> {
        let arguments = nfs3::RMDIR3args { object: self.place(name).await? };
        let inode = self.lookup(name).await?.inode;
        self.vacate(name, inode, NFS_PROGRAM::NFSPROC3_RMDIR, &arguments).await.map(drop)
    }

    pub async fn rename(&self, from: &Name, to: &Name) -> Result<()> {
        let has_open_files = self.inodes().has_open_files();
        if has_open_files && let Ok(replaced) = self.lookup(to).await {
            let _ = self.keep_if_open(replaced).await;
        }

        let inode = self.lookup(from).await?.inode;
        let arguments = nfs3::RENAME3args { from: self.place(from).await?, to: self.place(to).await? };
        match self.vacate(from, inode, NFS_PROGRAM::NFSPROC3_RENAME, &arguments).await? {
            Some(_) => Ok(()),
            None => self.lookup(to).await.map(drop),
        }
    }

    /// Reads from a file. Returns less than `size` only at its end.
    pub async fn read(&self, inode: u64, offset: u64, size: u32) -> Result<Vec<u8>> {
        self.flush(inode).await;
        self.read_stored(inode, offset, size).await
    }

    async fn read_stored(&self, inode: u64, offset: u64, size: u32) -> Result<Vec<u8>> {
        let file = self.handle(inode).await?;
        let mut bytes = Vec::new();
        loop {
            let done = bytes.len() as u32;
            let arguments =
                nfs3::READ3args { file: file.clone(), offset: offset + u64::from(done), count: size - done };
            let part = call!(self, NFSPROC3_READ, arguments => READ3resok).result?;
            bytes.extend_from_slice(&part.data);
            if part.eof || part.data.is_empty() || bytes.len() >= size as usize {
                return Ok(bytes);
            }
        }
    }

    pub async fn write_at(&self, inode: u64, mut offset: u64, mut bytes: &[u8]) -> Result<()> {
        while !bytes.is_empty() {
            let count = self.write_some(inode, offset, bytes).await?;
            if count == 0 {
                return Err(Errno::IO);
            }

            bytes = bytes.get(count as usize..).ok_or(Errno::IO)?;
            offset += u64::from(count);
        }
        Ok(())
    }

    /// Writes some or all of the bytes, and returns how many.
    async fn write_some(&self, inode: u64, offset: u64, bytes: &[u8]) -> Result<u32> {
        let is_locked = self.inodes().open_file(inode).is_some_and(|file| file.is_locked);
        if is_locked {
            self.fence().await?;
            if let Some(count) = self.locks.write(inode, offset, bytes).await? {
                return Ok(count);
            }
        }

        let file = self.handle(inode).await?;
        let count = bytes.len() as u32;
        let stable = nfs3::stable_how::FILE_SYNC;
        let arguments = nfs3::WRITE3args { file, offset, count, stable, data: Opaque::borrowed(bytes) };
        Ok(call!(self, NFSPROC3_WRITE, arguments => WRITE3resok).result?.count)
    }

    /// Writes at the end of the file, whatever other nodes append meanwhile.
    pub async fn append(&self, inode: u64, bytes: &[u8]) -> Result<()> {
        let mut attempted_at = None;
        loop {
            let mut lock = self.nfs.append_lock(inode).await;
            let write = async {
                let offset = self.append_offset(inode, bytes, attempted_at).await?;
                attempted_at = Some(offset);
                self.write_at(inode, offset, bytes).await
            };

            tokio::select! {
                biased;
                () = lock.lost() => {}
                written = write => return written,
            }
        }
    }

    /// Returns the offset for an append. An earlier attempt may have written some or all of the bytes at
    /// `attempted_at` before it lost the append lock. That offset is reused, unless it holds different data.
    async fn append_offset(&self, inode: u64, bytes: &[u8], attempted_at: Option<u64>) -> Result<u64> {
        let size = self.attributes_of(self.handle(inode).await?).await?.size;
        let Some(offset) = attempted_at.filter(|offset| *offset < size) else { return Ok(size) };
        let found = self.read_stored(inode, offset, bytes.len() as u32).await?;
        Ok(if bytes.starts_with(&found) { offset } else { size })
    }

    pub async fn list(&self, inode: u64, cookie: u64) -> Result<Vec<Listed>> {
        let arguments = nfs3::READDIRPLUS3args {
            dir: self.handle(inode).await?,
            cookie,
            cookieverf: nfs3::cookieverf3::default(),
            dircount: LISTING_BYTES,
            maxcount: LISTING_BYTES,
        };

        let listing = call!(self, NFSPROC3_READDIRPLUS, arguments => READDIRPLUS3resok).result?;
        let listed = |entry: nfs3::entryplus3<'_>| Listed {
            inode: match &entry.name_handle {
                Nfs3Option::Some(handle) => inodes::number(entry.fileid, handle),
                Nfs3Option::None => entry.fileid,
            },
            kind: match entry.name_attributes {
                Nfs3Option::Some(attributes) => attributes.type_,
                // Only `.` and `..` come without attributes.
                Nfs3Option::None => ftype3::NF3DIR,
            },
            name: entry.name.0.into_owned(),
            cookie: entry.cookie,
        };
        Ok(listing.reply.entries.into_inner().into_iter().map(listed).collect())
    }

    pub async fn usage(&self) -> Result<nfs3::FSSTAT3resok> {
        let arguments = nfs3::FSSTAT3args { fsroot: self.nfs.root().await };
        call!(self, NFSPROC3_FSSTAT, arguments => FSSTAT3resok).result
    }
}
