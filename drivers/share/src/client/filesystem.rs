//! Handles the kernel's FUSE requests. Each becomes a task, so many are in flight.
//!
//! Every caller sees every file as its own.

use std::{ffi::OsStr, io, os::unix::ffi::OsStrExt, path::Path, sync::Arc, time::SystemTime};

use fuser::{
    AccessFlags, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags,
    KernelConfig, LockOwner, LockType, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr, ReplyCreate,
    ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry, ReplyLock, ReplyOpen, ReplyStatfs, ReplyWrite,
    Request, SecurityContext, SetAttr, TimeOrNow, WriteFlags,
};
use futures::FutureExt;
use nfs3_types::nfs3::{Nfs3Option, fattr3, ftype3, nfstime3, sattr3, set_atime, set_mtime};
use rustix::io::{Errno, Result};
use tokio::runtime::Handle;

use super::{
    cache::{self, Stale},
    caller::Caller,
    detached,
    locks::{Call, Kind, LOSSES, Lock, Range},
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
            ino: INodeNo(inode),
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
fn open_flags(flags: i32) -> FopenFlags {
    if flags & libc::O_APPEND == 0 { FopenFlags::empty() } else { FopenFlags::FOPEN_DIRECT_IO }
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
                Err(error) => $reply.error(fuser::Errno::from_i32(error.raw_os_error())),
            }
        }));
    }};
}

fn answer_entry(share: &Share, caller: Caller, name: Name, entry: Entry, reply: ReplyEntry) {
    let time = share.cache.time(caller.uid, &entry.attributes);
    share.inodes().remember(entry.inode, entry.handle, name, !time.is_zero());
    reply.entry(&time, &caller.view(entry.inode, &entry.attributes), Generation(0));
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

/// Converts a lock type. Returns `None` for an unlock.
fn lock_kind(kind: LockType) -> Option<Kind> {
    match kind {
        LockType::Read => Some(Kind::Shared),
        LockType::Write => Some(Kind::Exclusive),
        LockType::Unlock => None,
    }
}

impl Mount {
    pub fn new(share: Arc<Share>, runtime: Handle) -> Self {
        Self { share, runtime }
    }

    /// Takes or releases a lock. `waiting` is the call that waits for the lock; with `None`, a conflict fails at once.
    fn set_lock(
        &self,
        request: &Request,
        lock: Lock,
        kind: LockType,
        waiting: Option<Call>,
        reply: ReplyEmpty,
    ) {
        spawn!(
            self,
            request,
            reply,
            |share, caller| match (lock_kind(kind), waiting) {
                (Some(kind), Some(call)) => share.lock(lock, kind, call, caller).await,
                (Some(kind), None) => share.try_lock(lock, kind).await,
                (None, _) => share.unlock(lock).await,
            },
            |()| reply.ok()
        );
    }
}

impl Filesystem for Mount {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // The parts of a large direct write must arrive in order, because those of an append have no offset.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);

        // Ignore the error: a kernel without this capability is only slower.
        let _ = config.add_capabilities(InitFlags::FUSE_PARALLEL_DIROPS);
        let _ = config.set_max_background(64);
        config
            .add_capabilities(InitFlags::FUSE_POSIX_LOCKS | InitFlags::FUSE_FLOCK_LOCKS)
            .map_err(|_| Errno::NOSYS)?;
        config.set_max_write(TRANSFER_BYTES_MAX).map_err(|_| Errno::INVAL)?;
        Ok(())
    }

    fn lookup(&self, request: &Request, INodeNo(parent): INodeNo, child: &OsStr, reply: ReplyEntry) {
        let name = name(parent, child);
        spawn!(self, request, reply, |share, caller| share.lookup(&name).await, |entry| answer_entry(
            &share, caller, name, entry, reply
        ));
    }

    fn forget(&self, _: &Request, INodeNo(inode): INodeNo, lookups: u64) {
        self.share.inodes().forget(inode, lookups);
    }

    fn getattr(&self, request: &Request, INodeNo(inode): INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        spawn!(self, request, reply, |share, caller| share.attributes(inode).await, |found| {
            answer_attributes(&share, caller, inode, &found, reply)
        });
    }

    /// Changes a file's attributes. A change of owner succeeds and has no effect.
    fn setattr(
        &self,
        request: &Request,
        INodeNo(inode): INodeNo,
        wanted: SetAttr,
        _: Option<FileHandle>,
        _: bool,
        reply: ReplyAttr,
    ) {
        let change = sattr3 {
            mode: optional(wanted.mode.map(|mode| u32::from(mode.bits()))),
            size: optional(wanted.size),
            atime: wanted.atime.map_or(set_atime::DONT_CHANGE, |time| match time {
                TimeOrNow::Now => set_atime::SET_TO_SERVER_TIME,
                TimeOrNow::SpecificTime(time) => set_atime::SET_TO_CLIENT_TIME(nfs_time(time)),
            }),
            mtime: wanted.mtime.map_or(set_mtime::DONT_CHANGE, |time| match time {
                TimeOrNow::Now => set_mtime::SET_TO_SERVER_TIME,
                TimeOrNow::SpecificTime(time) => set_mtime::SET_TO_CLIENT_TIME(nfs_time(time)),
            }),
            ..sattr3::default()
        };

        spawn!(self, request, reply, |share, caller| share.set_attributes(inode, change).await, |found| {
            answer_attributes(&share, caller, inode, &found, reply)
        });
    }

    fn access(&self, request: &Request, INodeNo(inode): INodeNo, mask: AccessFlags, reply: ReplyEmpty) {
        spawn!(
            self,
            request,
            reply,
            |share, caller| permit(&share.attributes(inode).await?, mask.bits()),
            |()| { reply.ok() }
        );
    }

    fn readlink(&self, request: &Request, INodeNo(inode): INodeNo, reply: ReplyData) {
        spawn!(self, request, reply, |share, caller| share.read_link(inode).await, |target| reply
            .data(&target));
    }

    fn mknod(
        &self,
        request: &Request,
        INodeNo(parent): INodeNo,
        child: &OsStr,
        kind: FileType,
        mode: Mode,
        _: Mode,
        _: u32,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let name = name(parent, child);
        spawn!(
            self,
            request,
            reply,
            |share, caller| share.make_node(&name, kind, mode.bits().into()).await,
            |entry| { answer_entry(&share, caller, name, entry, reply) }
        );
    }

    fn mkdir(
        &self,
        request: &Request,
        INodeNo(parent): INodeNo,
        child: &OsStr,
        mode: Mode,
        _: Mode,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let name = name(parent, child);
        spawn!(
            self,
            request,
            reply,
            |share, caller| share.make_dir(&name, mode.bits().into()).await,
            |entry| answer_entry(&share, caller, name, entry, reply)
        );
    }

    fn symlink(
        &self,
        request: &Request,
        INodeNo(parent): INodeNo,
        child: &OsStr,
        target: &Path,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyEntry,
    ) {
        let name = name(parent, child);
        let target = target.as_os_str().as_bytes().to_vec();
        spawn!(self, request, reply, |share, caller| share.symlink(&name, target).await, |entry| {
            answer_entry(&share, caller, name, entry, reply)
        });
    }

    fn link(
        &self,
        request: &Request,
        INodeNo(inode): INodeNo,
        INodeNo(parent): INodeNo,
        child: &OsStr,
        reply: ReplyEntry,
    ) {
        let name = name(parent, child);
        spawn!(self, request, reply, |share, caller| share.link(inode, &name).await, |entry| answer_entry(
            &share, caller, name, entry, reply
        ));
    }

    fn unlink(&self, request: &Request, INodeNo(parent): INodeNo, child: &OsStr, reply: ReplyEmpty) {
        let name = name(parent, child);
        spawn!(self, request, reply, |share, caller| share.remove(&name).await, |()| reply.ok());
    }

    fn rmdir(&self, request: &Request, INodeNo(parent): INodeNo, child: &OsStr, reply: ReplyEmpty) {
        let name = name(parent, child);
        spawn!(self, request, reply, |share, caller| share.remove_dir(&name).await, |()| reply.ok());
    }

    fn rename(
        &self,
        request: &Request,
        INodeNo(parent): INodeNo,
        child: &OsStr,
        INodeNo(new_parent): INodeNo,
        new_child: &OsStr,
        flags: RenameFlags,
        _: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        if !flags.is_empty() {
            return reply.error(fuser::Errno::EINVAL);
        }
        let from = name(parent, child);
        let to = name(new_parent, new_child);
        spawn!(self, request, reply, |share, caller| share.rename(&from, &to).await, |()| reply.ok());
    }

    fn create(
        &self,
        request: &Request,
        INodeNo(parent): INodeNo,
        child: &OsStr,
        mode: Mode,
        _: Mode,
        OpenFlags(flags): OpenFlags,
        _: bool,
        _: Owner,
        _: &[SecurityContext<'_>],
        reply: ReplyCreate,
    ) {
        let name = name(parent, child);
        spawn!(
            self,
            request,
            reply,
            |share, caller| share.create(&name, mode.bits().into(), flags).await,
            |entry| {
                share.inodes().remember(entry.inode, entry.handle, name, false);
                let descriptor = share.inodes().open(entry.inode, may_write(flags));
                let attributes = caller.view(entry.inode, &entry.attributes);
                reply.created(
                    &Default::default(),
                    &attributes,
                    Generation(0),
                    FileHandle(descriptor),
                    open_flags(flags),
                );
            }
        );
    }

    fn open(
        &self,
        request: &Request,
        INodeNo(inode): INodeNo,
        OpenFlags(flags): OpenFlags,
        _: bool,
        reply: ReplyOpen,
    ) {
        spawn!(self, request, reply, |share, caller| admit(&share, caller, inode, flags).await, |keeps| {
            let descriptor = share.inodes().open(inode, may_write(flags));
            let caching = if keeps { FopenFlags::FOPEN_KEEP_CACHE } else { FopenFlags::empty() };
            reply.opened(FileHandle(descriptor), open_flags(flags) | caching);
        });
    }

    /// Called at each `close`. Releases the process's `fcntl` locks.
    fn flush(
        &self,
        request: &Request,
        INodeNo(inode): INodeNo,
        FileHandle(descriptor): FileHandle,
        LockOwner(closer): LockOwner,
        reply: ReplyEmpty,
    ) {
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
        &self,
        _: &Request,
        INodeNo(inode): INodeNo,
        FileHandle(closed): FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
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
        &self,
        request: &Request,
        INodeNo(inode): INodeNo,
        FileHandle(descriptor): FileHandle,
        LockOwner(owner): LockOwner,
        first: u64,
        last: u64,
        kind: LockType,
        reply: ReplyLock,
    ) {
        let lock = Lock { inode, owner, descriptor, pid: 0, range: Range { first, last } };
        let Some(kind) = lock_kind(kind) else { return reply.error(fuser::Errno::EINVAL) };
        spawn!(self, request, reply, |share, caller| share.conflict(lock, kind).await, |found| match found {
            Some((range, Kind::Shared)) => reply.locked(range.first, range.last, LockType::Read, 0),
            Some((range, Kind::Exclusive)) => reply.locked(range.first, range.last, LockType::Write, 0),
            None => reply.locked(first, last, LockType::Unlock, 0),
        });
    }

    fn setlk(
        &self,
        request: &Request,
        INodeNo(inode): INodeNo,
        FileHandle(descriptor): FileHandle,
        LockOwner(owner): LockOwner,
        first: u64,
        last: u64,
        kind: LockType,
        pid: u32,
        waits: bool,
        reply: ReplyEmpty,
    ) {
        let lock = Lock { inode, owner, descriptor, pid, range: Range { first, last } };
        self.set_lock(request, lock, kind, waits.then_some(Call::Fcntl), reply);
    }

    /// Handles `flock` as a lock on the entire file.
    fn flock(
        &self,
        request: &Request,
        INodeNo(inode): INodeNo,
        FileHandle(descriptor): FileHandle,
        LockOwner(owner): LockOwner,
        kind: LockType,
        pid: u32,
        waits: bool,
        reply: ReplyEmpty,
    ) {
        let lock = Lock { inode, owner, descriptor, pid, range: Range::ALL };
        self.set_lock(request, lock, kind, waits.then_some(Call::Flock), reply);
    }

    fn read(
        &self,
        request: &Request,
        INodeNo(inode): INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        spawn!(self, request, reply, |share, caller| share.read(inode, offset, size).await, |bytes| {
            reply.data(&bytes)
        });
    }

    fn write(
        &self,
        request: &Request,
        INodeNo(inode): INodeNo,
        FileHandle(descriptor): FileHandle,
        offset: u64,
        data: &[u8],
        write_flags: WriteFlags,
        OpenFlags(flags): OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        // The kernel may write back a memory-mapped page after the file's last `close`.
        let is_mapped = write_flags.contains(WriteFlags::FUSE_WRITE_CACHE);
        let offset = if is_mapped || flags & libc::O_APPEND == 0 { Some(offset) } else { None };
        let is_urgent = is_mapped || flags & (libc::O_DSYNC | libc::O_DIRECT) != 0;
        let write = Write { descriptor, offset, bytes: data.to_vec() };
        let length = data.len() as u32;
        spawn!(self, request, reply, |share, caller| share.write(inode, write, is_urgent).await, |()| {
            reply.written(length)
        });
    }

    fn fsync(
        &self,
        request: &Request,
        INodeNo(inode): INodeNo,
        FileHandle(descriptor): FileHandle,
        _: bool,
        reply: ReplyEmpty,
    ) {
        spawn!(self, request, reply, |share, caller| share.commit(inode, descriptor).await, |()| reply.ok());
    }

    fn readdir(
        &self,
        request: &Request,
        INodeNo(inode): INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        spawn!(self, request, reply, |share, caller| share.list(inode, offset).await, |entries| {
            for entry in entries {
                let name = OsStr::from_bytes(&entry.name);
                if reply.add(INodeNo(entry.inode), entry.cookie, file_type(entry.kind), name) {
                    break;
                }
            }
            reply.ok();
        });
    }

    fn statfs(&self, request: &Request, _: INodeNo, reply: ReplyStatfs) {
        spawn!(self, request, reply, |share, caller| share.usage().await, |usage| {
            let [total, free, available] =
                [usage.tbytes, usage.fbytes, usage.abytes].map(|bytes| bytes / u64::from(BLOCK_BYTES));
            reply.statfs(total, free, available, usage.tfiles, usage.ffiles, BLOCK_BYTES, 255, BLOCK_BYTES);
        });
    }
}
