//! The kernel's requests. Each becomes a task, so many are in flight.
//!
//! Every caller sees every file as its own, and other nodes change files, so the kernel caches neither attributes nor names. It
//! caches a file's content until the file is opened again.

use std::{
    ffi::OsStr,
    fs,
    os::unix::ffi::OsStrExt,
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime},
};

use fuser::{
    FileAttr, FileType, Filesystem, KernelConfig, ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory,
    ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatfs, ReplyWrite, Request, TimeOrNow, consts,
};
use nfs3_types::nfs3::{Nfs3Option, fattr3, ftype3, nfstime3, sattr3, set_atime, set_mtime};
use rustix::io::{Errno, Result};
use tokio::runtime::Handle;

use super::operations::{Entry, Name, Share};
use crate::fuse::TRANSFER_BYTES_MAX;

const BLOCK_BYTES: u32 = 4096;
/// Programs choose the size of their writes by it, and each write waits for the disks.
const PREFERRED_WRITE_BYTES: u32 = 128 << 10;
const KILL_CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub struct Mount {
    share: Arc<Share>,
    runtime: Handle,
}

#[derive(Clone, Copy)]
struct Caller {
    uid: u32,
    gid: u32,
    thread: u32,
}

impl Caller {
    /// The kernel lets a killed caller end only when its request is answered, and fuser does not pass interrupts on.
    async fn killed(self) {
        loop {
            tokio::time::sleep(KILL_CHECK_INTERVAL).await;
            let status = fs::read_to_string(format!("/proc/{}/status", self.thread)).unwrap_or_default();
            let pending = status
                .lines()
                .find_map(|line| u64::from_str_radix(line.strip_prefix("SigPnd:")?.trim(), 16).ok());
            // Every fatal signal becomes a SIGKILL for each thread.
            if pending.is_some_and(|signals| signals & 1 << (libc::SIGKILL - 1) != 0) {
                return;
            }
        }
    }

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

/// Checks a mask of `access` against the owner's permissions.
fn permit(attributes: &fattr3, mask: i32) -> Result<()> {
    if (attributes.mode >> 6) as i32 & mask == mask { Ok(()) } else { Err(Errno::ACCESS) }
}

/// Appends bypass the page cache: their offset is the server's size, and not the one that the kernel knows.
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

/// NFS 3 has no times before 1970.
fn nfs_time(time: SystemTime) -> nfstime3 {
    time.try_into().unwrap_or(nfstime3 { seconds: 0, nseconds: 0 })
}

/// Runs `$work` as a task, and answers with its error or by `$answer`.
macro_rules! spawn {
    ($mount:ident, $request:ident, $reply:ident, |$share:ident, $caller:ident| $work:expr, |$result:pat_param| $answer:expr) => {{
        let $share = $mount.share.clone();
        let $caller = Caller { uid: $request.uid(), gid: $request.gid(), thread: $request.pid() };
        $mount.runtime.spawn(async move {
            let result: Result<_> = tokio::select! {
                result = async { $work } => result,
                () = $caller.killed() => Err(Errno::INTR),
            };
            match result {
                Ok($result) => $answer,
                Err(error) => $reply.error(error.raw_os_error()),
            }
        });
    }};
}

fn answer_entry(share: &Share, caller: Caller, entry: Entry, reply: ReplyEntry) {
    share.inodes().remember(entry.inode, entry.handle);
    reply.entry(&Duration::ZERO, &caller.view(entry.inode, &entry.attributes), 0);
}

impl Mount {
    pub fn new(share: Share, runtime: Handle) -> Self {
        Self { share: Arc::new(share), runtime }
    }
}

impl Filesystem for Mount {
    fn init(&mut self, _: &Request<'_>, config: &mut KernelConfig) -> std::result::Result<(), i32> {
        // Without it a kernel is only slower.
        let _ = config.add_capabilities(consts::FUSE_PARALLEL_DIROPS);
        let _ = config.set_max_background(64);
        config.set_max_write(TRANSFER_BYTES_MAX).map(drop).map_err(|_| libc::EINVAL)
    }

    fn lookup(&mut self, request: &Request<'_>, parent: u64, child: &OsStr, reply: ReplyEntry) {
        let name = name(parent, child);
        spawn!(self, request, reply, |share, caller| share.lookup(&name).await, |entry| answer_entry(
            &share, caller, entry, reply
        ));
    }

    fn forget(&mut self, _: &Request<'_>, inode: u64, lookups: u64) {
        self.share.inodes().forget(inode, lookups);
    }

    fn getattr(&mut self, request: &Request<'_>, inode: u64, _: Option<u64>, reply: ReplyAttr) {
        spawn!(self, request, reply, |share, caller| share.attributes(inode).await, |found| reply
            .attr(&Duration::ZERO, &caller.view(inode, &found)));
    }

    /// A change of owner succeeds and changes nothing.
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
            reply.attr(&Duration::ZERO, &caller.view(inode, &found))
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
            answer_entry(&share, caller, entry, reply)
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
            |entry| answer_entry(&share, caller, entry, reply)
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
        let (name, target) = (name(parent, child), target.as_os_str().as_bytes().to_vec());
        spawn!(self, request, reply, |share, caller| share.symlink(&name, target).await, |entry| {
            answer_entry(&share, caller, entry, reply)
        });
    }

    fn link(&mut self, request: &Request<'_>, inode: u64, parent: u64, child: &OsStr, reply: ReplyEntry) {
        let name = name(parent, child);
        spawn!(self, request, reply, |share, caller| share.link(inode, &name).await, |entry| answer_entry(
            &share, caller, entry, reply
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
        let (from, to) = (name(parent, child), name(new_parent, new_child));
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
            share.inodes().remember(entry.inode, entry.handle);
            share.inodes().open(entry.inode);
            reply.created(
                &Duration::ZERO,
                &caller.view(entry.inode, &entry.attributes),
                0,
                0,
                open_flags(flags),
            );
        });
    }

    fn open(&mut self, request: &Request<'_>, inode: u64, flags: i32, reply: ReplyOpen) {
        let mask = match flags & libc::O_ACCMODE {
            libc::O_RDONLY => libc::R_OK,
            libc::O_WRONLY => libc::W_OK,
            _ => libc::R_OK | libc::W_OK,
        };
        spawn!(self, request, reply, |share, caller| permit(&share.attributes(inode).await?, mask), |()| {
            share.inodes().open(inode);
            reply.opened(0, open_flags(flags));
        });
    }

    fn release(
        &mut self,
        _: &Request<'_>,
        inode: u64,
        _: u64,
        _: i32,
        _: Option<u64>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        if let Some(hidden) = self.share.inodes().release(inode) {
            let share = self.share.clone();
            self.runtime.spawn(async move { share.remove_at(hidden).await });
        }
        reply.ok();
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
        _: u64,
        offset: i64,
        data: &[u8],
        write_flags: u32,
        flags: i32,
        _: Option<u64>,
        reply: ReplyWrite,
    ) {
        let appends = flags & libc::O_APPEND != 0 && write_flags & consts::FUSE_WRITE_CACHE == 0;
        let bytes = data.to_vec();
        spawn!(
            self,
            request,
            reply,
            |share, caller| {
                match appends {
                    true => share.append(inode, bytes).await,
                    false => share.write(inode, offset as u64, bytes).await,
                }
            },
            |count| reply.written(count)
        );
    }

    /// Every write is durable already.
    fn fsync(&mut self, _: &Request<'_>, _: u64, _: u64, _: bool, reply: ReplyEmpty) {
        reply.ok();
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
