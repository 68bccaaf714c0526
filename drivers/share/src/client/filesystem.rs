//! Handles the kernel's FUSE requests. Each becomes a task, so many are in flight.
//!
//! Every caller sees every file as its own.

use std::{ffi::OsStr, os::unix::ffi::OsStrExt, path::Path, sync::Arc, time::SystemTime};

use fuser::{
    FileAttr, FileType, Filesystem, KernelConfig, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory,
    ReplyEmpty, ReplyEntry, ReplyLock, ReplyOpen, ReplyStatfs, ReplyWrite, Request, TimeOrNow, consts,
};
use futures::FutureExt;
use nfs3_types::nfs3::{Nfs3Option, fattr3, ftype3, nfstime3, sattr3, set_atime, set_mtime};
use rustix::io::{Errno, Result};
use tokio::runtime::Handle;

use super::{
    cache::{self, Stale},
    caller::Caller,
    detached,
    locks::{Kind, LOSSES, Lock, Range},
    operations::{Entry, Name, Share},
    writes::Write,
};
use crate::fuse::TRANSFER_BYTES_MAX;

const BLOCK_BYTES: u32 = 4096;
/// Preferred I/O size, by which programs choose the size of their writes.
const PREFERRED_WRITE_BYTES: u32 = 128 << 10;

pub struct Mount {
    share: Arc<Share>,
    runtime: Handle,
}

impl Caller {
    fn view(self, inode: u64, attributes: &fattr3) -> FileAttr {
        FileAttr {
            ino: inode,
            size: attributes.size,
            blocks: attributes.used / 512,
            atime: (&attributes.atime).into(),
            mtime: (&attributes.mtime).into(),
            ctime: (&attributes.ctime).into(),
            crtime: SystemTime::UNIX_EPOCH,
            kind: file_type(attributes.type_),
            perm: (attributes.mode & 0o7777) as u16,
            nlink: attributes.nlink,
            uid: self.uid,
            gid: self.gid,
            rdev: 0,
            blksize: PREFERRED_WRITE_BYTES,
            flags: 0,
        }
    }
}

fn file_type(kind: ftype3) -> FileType {
    match kind {
        ftype3::NF3REG => FileType::RegularFile,
        ftype3::NF3DIR => FileType::Directory,
        ftype3::NF3BLK => FileType::BlockDevice,
        ftype3::NF3CHR => FileType::CharDevice,
        ftype3::NF3LNK => FileType::Symlink,
        ftype3::NF3SOCK => FileType::Socket,
        ftype3::NF3FIFO => FileType::NamedPipe,
    }
}

/// Checks the mode mask of an `access(2)` call against the permissions of the file's owner.
fn permit(attributes: &fattr3, mask: i32) -> Result<()> {
    if (attributes.mode >> 6) as i32 & mask == mask { Ok(()) } else { Err(Errno::ACCESS) }
}

/// Returns the FUSE flags for an opened file. Appends bypass the page cache, because they must go to the
/// file's end at the server, and the kernel's cached size may be stale.
fn open_flags(flags: i32) -> u32 {
    if flags & libc::O_APPEND == 0 { 0 } else { consts::FOPEN_DIRECT_IO }
}

fn name(parent: u64, name: &OsStr) -> Name {
    Name { parent, name: name.as_bytes().to_vec() }
}

fn optional<T: nfs3_types::xdr_codec::Pack + nfs3_types::xdr_codec::Unpack>(
    value: Option<T>,
) -> Nfs3Option<T> {
    value.map_or(Nfs3Option::None, Nfs3Option::Some)
}

/// Converts a time for NFS 3, which has no times before 1970.
fn nfs_time(time: SystemTime) -> nfstime3 {
    time.try_into().unwrap_or(nfstime3 { seconds: 0, nseconds: 0 })
}

/// Runs `$work` as a task, and answers with its error or by `$answer`.
macro_rules! spawn {
    ($mount:ident, $request:ident, $reply:ident, |$share:ident, $caller:ident| $work:expr, |$result:pat_param| $answer:expr) => {{
        let $share = $mount.share.clone();
        let $caller = Caller::of($request);
        let losses = $share.locks.losses();
        // The box gives all requests one type of task, which is compiled once.
        $mount.runtime.spawn(FutureExt::boxed(async move {
            let result: Result<_> = tokio::select! {
                result = LOSSES.scope(losses, async { $work }) => result,
                () = $caller.killed() => Err(Errno::INTR),
            };
            match result {
                Ok($result) => $answer,
                Err(error) => $reply.error(error.raw_os_error()),
            }
        }));
    }};
}

fn answer_entry(share: &Share, caller: Caller, name: Name, entry: Entry, reply: ReplyEntry) {
    let time = share.cache.time(caller.uid, &entry.attributes);
    share.inodes().remember(entry.inode, entry.handle, name, !time.is_zero());
    reply.entry(&time, &caller.view(entry.inode, &entry.attributes), 0);
}

fn answer_attributes(share: &Share, caller: Caller, inode: u64, attributes: &fattr3, reply: ReplyAttr) {
    reply.attr(&share.cache.time(caller.uid, attributes), &caller.view(inode, attributes));
}

/// Checks an `open` with these flags. Returns whether the kernel may keep the content that it has cached.
async fn admit(share: &Share, caller: Caller, inode: u64, flags: i32) -> Result<bool> {
    let mask = match flags & libc::O_ACCMODE {
        libc::O_RDONLY => libc::R_OK,
        libc::O_WRONLY => libc::W_OK,
        _ => libc::R_OK | libc::W_OK,
    };

    let attributes = share.revalidate(inode).await?;
    let version = cache::version(&attributes);
    let is_unchanged = version.is_some() && share.inodes().version(inode) == version;
    if !is_unchanged || share.cache.time(caller.uid, &attributes).is_zero() {
        // Invalidate the cached content before recording the file's new version. The kernel's own invalidation at the
        // end of this `open` would be too late, because the call may fail, or another `open` may finish first.
        let stale = if is_unchanged || version.is_none() { Stale::Attributes } else { Stale::Everything };
        share.cache.invalidate(inode, stale, Some(attributes.size)).await;
        share.inodes().set_version(inode, version);
    }

    permit(&attributes, mask).map(|()| is_unchanged)
}

fn may_write(flags: i32) -> bool {
    flags & libc::O_ACCMODE != libc::O_RDONLY
}

/// Converts an `fcntl` lock type. Returns `None` for an unlock.
fn lock_kind(kind: i32) -> Option<Kind> {
    match kind {
        libc::F_RDLCK => Some(Kind::Shared),
        libc::F_WRLCK => Some(Kind::Exclusive),
        _ => None,
    }
}

impl Mount {
    pub fn new(share: Arc<Share>, runtime: Handle) -> Self {
        Self { share, runtime }
    }
}

impl Filesystem for Mount {
    fn init(&mut self, _: &Request<'_>, config: &mut KernelConfig) -> std::result::Result<(), i32> {
        // Ignore the error: a kernel without this capability is only slower.
        let _ = config.add_capabilities(consts::FUSE_PARALLEL_DIROPS);
        let _ = config.set_max_background(64);
        config
            .add_capabilities(consts::FUSE_POSIX_LOCKS | consts::FUSE_FLOCK_LOCKS)
            .map_err(|_| libc::ENOSYS)?;
        config.set_max_write(TRANSFER_BYTES_MAX).map(drop).map_err(|_| libc::EINVAL)
    }

    fn lookup(&mut self, request: &Request<'_>, parent: u64, child: &OsStr, reply: ReplyEntry) {
        let name = name(parent, child);
        spawn!(self, request, reply, |share, caller| share.lookup(&name).await, |entry| answer_entry(
            &share, caller, name, entry, reply
        ));
    }

    fn forget(&mut self, _: &Request<'_>, inode: u64, lookups: u64) {
        self.share.inodes().forget(inode, lookups);
    }

    fn getattr(&mut self, request: &Request<'_>, inode: u64, _: Option<u64>, reply: ReplyAttr) {
        spawn!(self, request, reply, |share, caller| share.attributes(inode).await, |found| {
            answer_attributes(&share, caller, inode, &found, reply)
        });
    }

    /// Changes a file's attributes. A change of owner succeeds and has no effect.
    fn setattr(
        &mut self,
        request: &Request<'_>,
        inode: u64,
        mode: Option<u32>,
        _uid: Option<u32>,
        _gid: Option<u32>,
        size: Option<u64>,
        atime: Option<TimeOrNow>,
        mtime: Option<TimeOrNow>,
        _: Option<SystemTime>,
        _: Option<u64>,
        _: Option<SystemTime>,
        _: Option<SystemTime>,
        _: Option<SystemTime>,
        _: Option<u32>,
        reply: ReplyAttr,
    ) {
        let change = sattr3 {
            mode: optional(mode.map(|mode| mode & 0o7777)),
            size: optional(size),
            atime: atime.map_or(set_atime::DONT_CHANGE, |time| match time {
                TimeOrNow::Now => set_atime::SET_TO_SERVER_TIME,
                TimeOrNow::SpecificTime(time) => set_atime::SET_TO_CLIENT_TIME(nfs_time(time)),
            }),
            mtime: mtime.map_or(set_mtime::DONT_CHANGE, |time| match time {
                TimeOrNow::Now => set_mtime::SET_TO_SERVER_TIME,
                TimeOrNow::SpecificTime(time) => set_mtime::SET_TO_CLIENT_TIME(nfs_time(time)),
            }),
            ..sattr3::default()
        };

        spawn!(self, request, reply, |share, caller| share.set_attributes(inode, change).await, |found| {
            answer_attributes(&share, caller, inode, &found, reply)
        });
    }

    fn access(&mut self, request: &Request<'_>, inode: u64, mask: i32, reply: ReplyEmpty) {
        spawn!(self, request, reply, |share, caller| permit(&share.attributes(inode).await?, mask), |()| {
            reply.ok()
        });
    }

    fn readlink(&mut self, request: &Request<'_>, inode: u64, reply: ReplyData) {
        spawn!(self, request, reply, |share, caller| share.read_link(inode).await, |target| reply
            .data(&target));
    }

    fn mknod(
        &mut self,
        request: &Request<'_>,
        parent: u64,
        child: &OsStr,
        mode: u32,
        _: u32,
        _: u32,
        reply: ReplyEntry,
    ) {
        let name = name(parent, child);
        spawn!(self, request, reply, |share, caller| share.make_node(&name, mode).await, |entry| {
            answer_entry(&share, caller, name, entry, reply)
        });
    }

    fn mkdir(
        &mut self,
        request: &Request<'_>,
        parent: u64,
        child: &OsStr,
        mode: u32,
        _: u32,
        reply: ReplyEntry,
    ) {
        let name = name(parent, child);
        spawn!(
            self,
            request,
            reply,
            |share, caller| share.make_dir(&name, mode).await,
            |entry| answer_entry(&share, caller, name, entry, reply)
        );
    }

    fn symlink(
        &mut self,
        request: &Request<'_>,
        parent: u64,
        child: &OsStr,
        target: &Path,
        reply: ReplyEntry,
    ) {
        let name = name(parent, child);
        let target = target.as_os_str().as_bytes().to_vec();
        spawn!(self, request, reply, |share, caller| share.symlink(&name, target).await, |entry| {
            answer_entry(&share, caller, name, entry, reply)
        });
    }

    fn link(&mut self, request: &Request<'_>, inode: u64, parent: u64, child: &OsStr, reply: ReplyEntry) {
        let name = name(parent, child);
        spawn!(self, request, reply, |share, caller| share.link(inode, &name).await, |entry| answer_entry(
            &share, caller, name, entry, reply
        ));
    }

    fn unlink(&mut self, request: &Request<'_>, parent: u64, child: &OsStr, reply: ReplyEmpty) {
        let name = name(parent, child);
        spawn!(self, request, reply, |share, caller| share.remove(&name).await, |()| reply.ok());
    }

    fn rmdir(&mut self, request: &Request<'_>, parent: u64, child: &OsStr, reply: ReplyEmpty) {
        let name = name(parent, child);
        spawn!(self, request, reply, |share, caller| share.remove_dir(&name).await, |()| reply.ok());
    }

    fn rename(
        &mut self,
        request: &Request<'_>,
        parent: u64,
        child: &OsStr,
        new_parent: u64,
        new_child: &OsStr,
        flags: u32,
        reply: ReplyEmpty,
    ) {
        if flags != 0 {
            return reply.error(libc::EINVAL);
        }
        let from = name(parent, child);
        let to = name(new_parent, new_child);
        spawn!(self, request, reply, |share, caller| share.rename(&from, &to).await, |()| reply.ok());
    }

    fn create(
        &mut self,
        request: &Request<'_>,
        parent: u64,
        child: &OsStr,
        mode: u32,
        _: u32,
        flags: i32,
        reply: ReplyCreate,
    ) {
        let name = name(parent, child);
        spawn!(self, request, reply, |share, caller| share.create(&name, mode, flags).await, |entry| {
            share.inodes().remember(entry.inode, entry.handle, name, false);
            let descriptor = share.inodes().open(entry.inode, may_write(flags));
            let attributes = caller.view(entry.inode, &entry.attributes);
            reply.created(&Default::default(), &attributes, 0, descriptor, open_flags(flags));
        });
    }

    fn open(&mut self, request: &Request<'_>, inode: u64, flags: i32, reply: ReplyOpen) {
        spawn!(self, request, reply, |share, caller| admit(&share, caller, inode, flags).await, |keeps| {
            let descriptor = share.inodes().open(inode, may_write(flags));
            reply.opened(descriptor, open_flags(flags) | if keeps { consts::FOPEN_KEEP_CACHE } else { 0 });
        });
    }

    /// Called at each `close`. Releases the process's `fcntl` locks.
    fn flush(&mut self, request: &Request<'_>, inode: u64, descriptor: u64, closer: u64, reply: ReplyEmpty) {
        if !self.share.inodes().is_locked_or_written(inode) {
            return reply.ok();
        }

        let close = move |share: Arc<Share>| async move {
            let committed = share.close(inode, descriptor).await;
            share.release_locks(inode, |owner, _| owner == closer).await;
            committed
        };
        spawn!(self, request, reply, |share, caller| detached(close(share)).await, |()| reply.ok());
    }

    /// Called after the last `close` of a descriptor. Releases the locks that belong to the descriptor.
    fn release(
        &mut self,
        _: &Request<'_>,
        inode: u64,
        closed: u64,
        _: i32,
        _: Option<u64>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        let share = self.share.clone();
        self.runtime.spawn(async move {
            share.release_locks(inode, |_, descriptor| descriptor == closed).await;
            // No caller is left to receive an error.
            let _ = share.commit(inode, closed).await;
            let hidden = share.inodes().release(inode);
            if let Some(hidden) = hidden {
                let _ = share.remove_at(hidden).await;
            }
        });
        reply.ok();
    }

    fn getlk(
        &mut self,
        request: &Request<'_>,
        inode: u64,
        descriptor: u64,
        owner: u64,
        first: u64,
        last: u64,
        kind: i32,
        pid: u32,
        reply: ReplyLock,
    ) {
        let lock = Lock { inode, owner, descriptor, pid, range: Range { first, last } };
        let Some(kind) = lock_kind(kind) else { return reply.error(libc::EINVAL) };
        spawn!(self, request, reply, |share, caller| share.conflict(lock, kind).await, |found| match found {
            Some((range, Kind::Shared)) => reply.locked(range.first, range.last, libc::F_RDLCK, 0),
            Some((range, Kind::Exclusive)) => reply.locked(range.first, range.last, libc::F_WRLCK, 0),
            None => reply.locked(first, last, libc::F_UNLCK, 0),
        });
    }

    /// Handles `fcntl` locks, and `flock` as a lock on the entire file.
    fn setlk(
        &mut self,
        request: &Request<'_>,
        inode: u64,
        descriptor: u64,
        owner: u64,
        first: u64,
        last: u64,
        kind: i32,
        pid: u32,
        waits: bool,
        reply: ReplyEmpty,
    ) {
        let lock = Lock { inode, owner, descriptor, pid, range: Range { first, last } };
        spawn!(
            self,
            request,
            reply,
            |share, caller| match lock_kind(kind) {
                Some(kind) if waits => share.lock(lock, kind, caller).await,
                Some(kind) => share.try_lock(lock, kind).await,
                None => share.unlock(lock).await,
            },
            |()| reply.ok()
        );
    }

    fn read(
        &mut self,
        request: &Request<'_>,
        inode: u64,
        _: u64,
        offset: i64,
        size: u32,
        _: i32,
        _: Option<u64>,
        reply: ReplyData,
    ) {
        spawn!(self, request, reply, |share, caller| share.read(inode, offset as u64, size).await, |bytes| {
            reply.data(&bytes)
        });
    }

    fn write(
        &mut self,
        request: &Request<'_>,
        inode: u64,
        descriptor: u64,
        offset: i64,
        data: &[u8],
        write_flags: u32,
        flags: i32,
        _: Option<u64>,
        reply: ReplyWrite,
    ) {
        // The kernel may write back a memory-mapped page after the file's last `close`.
        let is_mapped = write_flags & consts::FUSE_WRITE_CACHE != 0;
        let offset = (is_mapped || flags & libc::O_APPEND == 0).then_some(offset as u64);
        let is_urgent = is_mapped || flags & (libc::O_DSYNC | libc::O_DIRECT) != 0;
        let write = Write { descriptor, offset, bytes: data.to_vec() };
        let length = data.len() as u32;
        spawn!(self, request, reply, |share, caller| share.write(inode, write, is_urgent).await, |()| {
            reply.written(length)
        });
    }

    fn fsync(&mut self, request: &Request<'_>, inode: u64, descriptor: u64, _: bool, reply: ReplyEmpty) {
        spawn!(self, request, reply, |share, caller| share.commit(inode, descriptor).await, |()| reply.ok());
    }

    fn readdir(&mut self, request: &Request<'_>, inode: u64, _: u64, offset: i64, mut reply: ReplyDirectory) {
        spawn!(self, request, reply, |share, caller| share.list(inode, offset as u64).await, |entries| {
            for entry in entries {
                let name = OsStr::from_bytes(&entry.name);
                if reply.add(entry.inode, entry.cookie as i64, file_type(entry.kind), name) {
                    break;
                }
            }
            reply.ok();
        });
    }

    fn statfs(&mut self, request: &Request<'_>, _: u64, reply: ReplyStatfs) {
        spawn!(self, request, reply, |share, caller| share.usage().await, |usage| {
            let [total, free, available] =
                [usage.tbytes, usage.fbytes, usage.abytes].map(|bytes| bytes / u64::from(BLOCK_BYTES));
            reply.statfs(total, free, available, usage.tfiles, usage.ffiles, BLOCK_BYTES, 255, BLOCK_BYTES);
        });
    }
}
