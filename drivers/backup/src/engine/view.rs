//! Shows a [`Tree`] to one restic as a read-only FUSE file system.
//!
//! The mount is attached to no path. It exists in an anonymous mount namespace as long as its descriptor, which only restic holds,
//! so a crash leaves nothing behind. `scpd` never accesses the mount, and therefore cannot wait for itself.
//!
//! A thread answers requests for metadata, and a task for each open file answers its reads. Direct I/O keeps the reads in order and
//! out of the page cache, and passes on the read at the end of a file, which waits until the source has ended without an error.

use std::{
    collections::HashMap,
    ffi::OsStr,
    fs::File,
    io,
    os::fd::{AsRawFd, OwnedFd},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use fuser::{
    Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags,
    KernelConfig, LockOwner, OpenFlags, ReplyAttr, ReplyData, ReplyDirectory, ReplyEmpty, ReplyEntry,
    ReplyOpen, Request, Session, SessionACL,
};
use futures::TryStreamExt;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_flag, fsconfig_set_string,
    fsmount, fsopen,
};
use scp_host::lock;
use tokio::{sync::mpsc, task::JoinSet, time::timeout};

use super::{
    Error, Tree,
    tree::{Contents, Entry},
};

/// Command prefix that runs a program in the mount whose descriptor is passed as standard input. `PWD` gives
/// that directory the absolute path that restic requires.
pub(super) const ENTER: &[&str] = &["env", "-C", "/proc/self/fd/0", "PWD=/proc/self/cwd"];
/// A long cache lifetime is safe, because the tree never changes.
pub(super) const TTL: Duration = Duration::from_secs(24 * 3600);
/// Timeout for reading a source. It is shorter than restic's stall limit, so that the error names the source
/// and not the target.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(240);
/// Maximum number of queued requests. restic has three files open, with one read in flight on each.
const QUEUE_MAX: usize = 8;

/// The mounted view of a tree. Dropping it fails restic's reads, so kill restic first, or it would save a
/// snapshot without those files.
pub(super) struct View {
    tree: Arc<Tree>,
    opened: mpsc::Receiver<OpenFile>,
    tasks: JoinSet<Result<(), (Error, Box<OpenFile>)>>,
    /// Files whose source has failed. They are held so that their reads stay unanswered, and restic is killed
    /// before it sees an error.
    failed: Vec<OpenFile>,
}

struct OpenFile {
    entry: Entry,
    reads: mpsc::Receiver<Read>,
    /// A read that was received before the source was opened.
    first: Option<Read>,
}

struct Read {
    offset: u64,
    length: usize,
    reply: ReplyData,
}

/// Serves a file system on a thread, which ends when the returned mount is closed. `options` are those of FUSE.
pub(super) fn mount_detached(
    server: impl Filesystem,
    options: &[&str],
    flags: MountAttrFlags,
) -> io::Result<OwnedFd> {
    let device = OwnedFd::from(File::options().read(true).write(true).open("/dev/fuse")?);
    let context = fsopen("fuse", FsOpenFlags::FSOPEN_CLOEXEC)?;
    let fd = device.as_raw_fd().to_string();
    // The root's mode is `S_IFDIR` in octal.
    for (key, value) in [("fd", fd.as_str()), ("rootmode", "40000"), ("user_id", "0"), ("group_id", "0")] {
        fsconfig_set_string(&context, key, value)?;
    }

    for option in options {
        fsconfig_set_flag(&context, *option)?;
    }

    fsconfig_create(&context)?;
    let mount = fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, flags)?;

    // The thread's result is not checked, because a failed FUSE session causes errors in the program that reads the mount.
    std::thread::Builder::new()
        .name("backup-view".into())
        .spawn(move || Session::from_fd(server, device, SessionACL::All, Config::default())?.run())?;
    Ok(mount)
}

pub(super) fn attributes(ino: u64, kind: FileType, size: u64, time: SystemTime) -> FileAttr {
    FileAttr {
        ino: INodeNo(ino),
        size,
        blocks: size.div_ceil(512),
        atime: time,
        mtime: time,
        ctime: time,
        crtime: time,
        kind,
        perm: if kind == FileType::Directory { 0o700 } else { 0o600 },
        nlink: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: 4096,
        flags: 0,
    }
}

impl View {
    /// Mounts the tree. Returns the view, and the mount's file descriptor.
    pub(super) fn mount(tree: Arc<Tree>) -> io::Result<(Self, OwnedFd)> {
        let (sender, opened) = mpsc::channel(QUEUE_MAX);
        let server = Server {
            tree: tree.clone(),
            opened: sender,
            handles: Mutex::default(),
            next_handle: AtomicU64::new(1),
        };
        let mount = mount_detached(server, &[], MountAttrFlags::MOUNT_ATTR_RDONLY)?;
        Ok((Self { tree, opened, tasks: JoinSet::new(), failed: Vec::new() }, mount))
    }

    /// Answers reads, and returns only when a source fails.
    pub(super) async fn serve(&mut self, read_bytes: &Arc<AtomicU64>) -> Error {
        loop {
            tokio::select! {
                Some(file) = self.opened.recv() => {
                    let contents = self.tree.contents(file.entry).expect("the kernel opens directories with opendir");
                    self.tasks.spawn(file.serve(contents, read_bytes.clone()));
                }
                Some(ended) = self.tasks.join_next() => match ended {
                    Ok(Ok(())) => {}
                    Ok(Err((error, file))) => {
                        self.failed.push(*file);
                        return error;
                    }
                    Err(panic) => return Error::Source { path: "a file".into(), why: panic.to_string() },
                },
                else => std::future::pending::<()>().await,
            }
        }
    }
}

impl OpenFile {
    async fn serve(
        mut self,
        mut contents: Contents,
        read_bytes: Arc<AtomicU64>,
    ) -> Result<(), (Error, Box<Self>)> {
        let result = self.answer_reads(&mut contents, &read_bytes).await;
        result
            .map_err(|error| (Error::Source { path: contents.path, why: error.to_string() }, Box::new(self)))
    }

    async fn answer_reads(&mut self, contents: &mut Contents, read_bytes: &AtomicU64) -> io::Result<()> {
        // restic opens its next file while it still reads two others, which can take hours. Prefetch a volume
        // segment, but open any other source only at its first read, so that it does not sit idle.
        if !matches!(self.entry, Entry::Segment(..)) {
            let Some(read) = self.reads.recv().await else { return Ok(()) };
            self.first = Some(read);
        }

        let mut position = 0;
        let mut piece = next_piece(contents, 0).await?;
        loop {
            let read = match self.first.take() {
                None => self.reads.recv().await,
                first => first,
            };

            let Some(read) = read else { return Ok(()) };
            if read.offset != position {
                self.first = Some(read);
                return Err(io::Error::other("restic did not read it sequentially"));
            }

            let length = read.length.min(piece.len());
            read_bytes.fetch_add(length as u64, Ordering::Relaxed);
            read.reply.data(&piece.split_to(length));
            position += length as u64;

            if length > 0 && piece.is_empty() {
                piece = next_piece(contents, position).await?;
            }
        }
    }
}

/// Reads the next chunk of a file's source. An empty chunk means the end of the file; a source that does not
/// have its declared size is an error.
async fn next_piece(contents: &mut Contents, position: u64) -> io::Result<Bytes> {
    let size = contents.size;
    loop {
        let next = timeout(SOURCE_TIMEOUT, contents.stream.try_next()).await;
        let next =
            next.map_err(|_| io::Error::other(format!("no data for {} s", SOURCE_TIMEOUT.as_secs())))??;
        match next {
            None if position == size => return Ok(Bytes::new()),
            None => return Err(io::Error::other(format!("it ended after {position} of {size} bytes"))),
            Some(piece) if piece.is_empty() => {}
            Some(piece) if position + piece.len() as u64 > size => {
                return Err(io::Error::other(format!("it has more than {size} bytes")));
            }
            Some(piece) => return Ok(piece),
        }
    }
}

/// Computes an inode number. Its low 32 bits identify the tree node, and its high 32 bits the entry within a
/// volume. restic stores inode numbers, so that of a segment must not depend on which other segments exist.
/// Within a volume, subdirectories have odd numbers and segments even ones. The root's inode number must be 1.
fn inode(entry: Entry) -> u64 {
    let (at, part) = match entry {
        Entry::Node(at) => (at, 0),
        Entry::Gib(at, gib) => (at, 2 * gib + 1),
        Entry::Segment(at, index) => (at, 2 * index + 2),
    };
    (part << 32) | (at as u64 + 1)
}

fn entry_of(inode: u64) -> Entry {
    let at = (inode as u32 - 1) as usize;
    match inode >> 32 {
        0 => Entry::Node(at),
        part if part % 2 == 1 => Entry::Gib(at, part / 2),
        part => Entry::Segment(at, part / 2 - 1),
    }
}

struct Server {
    tree: Arc<Tree>,
    opened: mpsc::Sender<OpenFile>,
    handles: Mutex<HashMap<FileHandle, mpsc::Sender<Read>>>,
    next_handle: AtomicU64,
}

impl Server {
    fn attributes(&self, entry: Entry) -> FileAttr {
        let stat = self.tree.stat(entry);
        let kind = if stat.is_some() { FileType::RegularFile } else { FileType::Directory };
        let stat = stat.unwrap_or_default();
        attributes(inode(entry), kind, stat.size, UNIX_EPOCH + stat.modified)
    }
}

impl Filesystem for Server {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // A source is a stream, so the parts of a large read must arrive one by one.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
        Ok(())
    }

    fn lookup(&self, _: &Request, INodeNo(parent): INodeNo, name: &OsStr, reply: ReplyEntry) {
        match name.to_str().and_then(|name| self.tree.lookup(entry_of(parent), name)) {
            Some(entry) => reply.entry(&TTL, &self.attributes(entry), Generation(0)),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn getattr(&self, _: &Request, INodeNo(ino): INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&TTL, &self.attributes(entry_of(ino)));
    }

    fn readdir(
        &self,
        _: &Request,
        INodeNo(ino): INodeNo,
        _: FileHandle,
        offset: u64,
        mut reply: ReplyDirectory,
    ) {
        for ((name, entry), next) in self.tree.list(entry_of(ino), offset as usize).zip(offset + 1..) {
            if reply.add(INodeNo(inode(entry)), next, self.attributes(entry).kind, name) {
                break;
            }
        }
        reply.ok();
    }

    fn open(&self, _: &Request, INodeNo(ino): INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        let (sender, reads) = mpsc::channel(QUEUE_MAX);
        // If the view has been dropped, the send fails and so do the file's reads.
        let _ = self.opened.blocking_send(OpenFile { entry: entry_of(ino), reads, first: None });

        let handle = FileHandle(self.next_handle.fetch_add(1, Ordering::Relaxed));
        lock(&self.handles).insert(handle, sender);
        reply.opened(handle, FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        // If the read cannot be passed on, its reply is dropped, which reports EIO to restic.
        if let Some(file) = lock(&self.handles).get(&handle) {
            let _ = file.blocking_send(Read { offset, length: size as usize, reply });
        }
    }

    fn release(
        &self,
        _: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        lock(&self.handles).remove(&handle);
        reply.ok();
    }
}
