//! The drive: a FUSE process that presents a server's image as one file, and delays the loop device's cache flushes.

use std::{
    fs::{self, File},
    io,
    os::{fd::AsFd, unix::fs::FileExt},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::{Duration, UNIX_EPOCH},
};

use anyhow::{Context, Result};
use fuser::{
    Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, INodeNo, InitFlags, KernelConfig,
    LockOwner, OpenFlags, ReplyAttr, ReplyData, ReplyEmpty, ReplyOpen, ReplyWrite, Request, Session,
    SessionACL, WriteFlags,
};

use super::{DELAY_MS, IMAGE, SIZE_BYTES};
use crate::{now, pause};

/// The magic number and block type with which a commit block of ext4's journal starts.
const COMMIT_BLOCK: [u8; 8] = [0xc0, 0x3b, 0x39, 0x98, 0, 0, 0, 2];
/// Interval at which a delayed flush checks whether the configured delay has been lowered.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Serves the image in the current directory, on the FUSE connection that is the standard input.
pub fn serve() -> Result<()> {
    // Mark this process as an I/O flusher, so that its memory allocations do not wait for writeback that it
    // must execute itself. Ignore a failure, because a container may not permit this.
    let _ = rustix::process::configure_io_flusher_behavior(true);
    let image = File::options().read(true).write(true).open(IMAGE).context("there is no disk image here")?;
    let connection = io::stdin().as_fd().try_clone_to_owned()?;
    let drive = Drive { image, has_committed: AtomicBool::new(false) };
    Ok(Session::from_fd(drive, connection, SessionACL::All, Config::default())?.run()?)
}

fn delay() -> Duration {
    Duration::from_millis(fs::read_to_string(DELAY_MS).ok().and_then(|ms| ms.parse().ok()).unwrap_or(0))
}

struct Drive {
    image: File,
    /// Whether an ext4 journal commit block was written since the last flush. One sync flushes both before
    /// and after that block, so the second flush is not delayed.
    has_committed: AtomicBool,
}

impl Filesystem for Drive {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // Take the loop device's requests one at a time.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
        Ok(())
    }

    fn getattr(&self, _: &Request, _: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let attributes = FileAttr {
            ino: INodeNo::ROOT,
            size: SIZE_BYTES,
            blocks: SIZE_BYTES / 512,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: FileType::RegularFile,
            perm: 0o600,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 4096,
            flags: 0,
        };
        reply.attr(&Duration::from_secs(u32::MAX.into()), &attributes);
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let mut bytes = vec![0; size as usize];
        match self.image.read_exact_at(&mut bytes, offset) {
            Ok(()) => reply.data(&bytes),
            Err(_) => reply.error(Errno::EIO),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        self.has_committed.fetch_or(data.starts_with(&COMMIT_BLOCK), Relaxed);
        match self.image.write_all_at(data, offset) {
            Ok(()) => reply.written(data.len() as u32),
            Err(_) => reply.error(Errno::EIO),
        }
    }

    /// Only delays the reply. The image file needs no real sync, because power cuts are simulated and the host keeps running.
    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        let started = now();
        if self.has_committed.swap(false, Relaxed) || delay().is_zero() {
            return reply.ok();
        }

        // Wait on another thread, so that `getattr` is still served: every `mount -o loop` on the host
        // queries the backing files of all loop devices.
        std::thread::spawn(move || {
            while let Some(left) = delay().checked_sub(started.elapsed()) {
                pause(left.min(POLL_INTERVAL));
            }
            reply.ok();
        });
    }
}
