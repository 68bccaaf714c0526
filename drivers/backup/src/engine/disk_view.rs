//! Shows the disks of a backup as files, to the programs that parse their file systems.
//!
//! The file `DISK-OFFSET-LENGTH` exists for any range of a disk, so that `scpd` parses no partition table. Writes, which replay a
//! journal, stay in memory. Like that of a [backup's view](super::view), the mount has no path, and ends with its descriptor.

use std::{collections::HashMap, ffi::OsStr, io, ops::Range, os::fd::OwnedFd, sync::Mutex, time::UNIX_EPOCH};

use bytes::Bytes;
use fuser::{
    Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo, InitFlags,
    KernelConfig, LockOwner, OpenFlags, ReplyAttr, ReplyData, ReplyDirectory, ReplyEntry, ReplyOpen,
    ReplyWrite, Request, WriteFlags,
};
use rustix::mount::MountAttrFlags;
use scp_host::lock;
use tokio::sync::mpsc;

use super::view::{TTL, attributes, mount_detached};

const BLOCK_BYTES: u64 = 4096;
/// Maximum size of the in-memory overlay of written blocks, which bounds the memory of `scpd`. A block that a
/// journal contains many times counts once.
const OVERLAY_BYTES_MAX: u64 = 256 << 20;
/// Maximum number of files, which is far more than a VM has partitions.
const FILES_MAX: usize = 4096;
const FIRST_FILE: u64 = INodeNo::ROOT.0 + 1;

#[async_trait::async_trait]
pub trait DiskSource: Sync {
    /// Reads from a disk. The result is short only at the end of the disk.
    async fn read(&self, disk: usize, offset: u64, length: u64) -> io::Result<Bytes>;
}

/// A FUSE view of disks. Dropping it fails all reads and writes.
pub struct DiskView {
    requests: mpsc::Receiver<Transfer>,
    /// The written blocks, by disk and offset.
    overlay: HashMap<(usize, u64), Vec<u8>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Extent {
    disk: usize,
    offset: u64,
    length: u64,
}

/// A pending read or write. Dropping its reply reports EIO.
enum Transfer {
    Read(Extent, ReplyData),
    Write(Extent, Vec<u8>, ReplyWrite),
}

/// The bytes that an extent has in one block.
struct Overlap {
    /// The offset of the block in its disk.
    block_offset: u64,
    in_block: Range<usize>,
    in_extent: Range<usize>,
}

impl Extent {
    fn split_by_block(self) -> Vec<Overlap> {
        let end = self.offset + self.length;
        let first_block = self.offset - self.offset % BLOCK_BYTES;

        let overlaps = (first_block..end).step_by(BLOCK_BYTES as usize).map(|block_offset| {
            let from = block_offset.max(self.offset);
            let to = end.min(block_offset + BLOCK_BYTES);
            let relative_to = |start: u64| (from - start) as usize..(to - start) as usize;
            Overlap { block_offset, in_block: relative_to(block_offset), in_extent: relative_to(self.offset) }
        });
        overlaps.collect()
    }
}

impl DiskView {
    /// Mounts a view of disks with these sizes. Also returns the mount, which any user who gets the
    /// descriptor can access.
    pub fn mount(sizes: Vec<u64>) -> io::Result<(Self, OwnedFd)> {
        // A queue of one request is enough, because the programs that read the view run one at a time.
        let (sender, requests) = mpsc::channel(1);
        let server = Server { sizes, files: Mutex::default(), requests: sender };
        let mount = mount_detached(server, &["allow_other"], MountAttrFlags::MOUNT_ATTR_NOEXEC)?;
        Ok((Self { requests, overlay: HashMap::new() }, mount))
    }

    /// Serves requests, and returns only when a request fails. The reading programs may ignore the failure,
    /// so the caller must discard their further output.
    pub async fn serve(mut self, source: &dyn DiskSource) -> io::Error {
        while let Some(transfer) = self.requests.recv().await {
            if let Err(error) = self.answer(transfer, source).await {
                return error;
            }
        }
        std::future::pending().await
    }

    async fn answer(&mut self, transfer: Transfer, source: &dyn DiskSource) -> io::Result<()> {
        match transfer {
            Transfer::Read(extent, reply) => {
                let mut data = Vec::from(source.read(extent.disk, extent.offset, extent.length).await?);
                for Overlap { block_offset, in_block, in_extent } in extent.split_by_block() {
                    if let Some(block) = self.overlay.get(&(extent.disk, block_offset)) {
                        data[in_extent].copy_from_slice(&block[in_block]);
                    }
                }
                reply.data(&data);
            }
            Transfer::Write(extent, data, reply) => {
                for Overlap { block_offset, in_block, in_extent } in extent.split_by_block() {
                    let mut block = match self.overlay.remove(&(extent.disk, block_offset)) {
                        Some(block) => block,
                        None if in_block.len() as u64 == BLOCK_BYTES => vec![0; in_block.len()],
                        None => source.read(extent.disk, block_offset, BLOCK_BYTES).await?.to_vec(),
                    };
                    block[in_block].copy_from_slice(&data[in_extent]);
                    self.overlay.insert((extent.disk, block_offset), block);
                }

                if self.overlay.len() as u64 * BLOCK_BYTES > OVERLAY_BYTES_MAX {
                    let mib = OVERLAY_BYTES_MAX >> 20;
                    return Err(io::Error::other(format!(
                        "the journal has more than {mib} MiB of changes to replay"
                    )));
                }

                reply.written(extent.length as u32);
            }
        }
        Ok(())
    }
}

struct Server {
    sizes: Vec<u64>,
    /// Files by inode number, starting at [`FIRST_FILE`].
    files: Mutex<Vec<Extent>>,
    requests: mpsc::Sender<Transfer>,
}

impl Server {
    /// Returns the inode number of the file `DISK-OFFSET-LENGTH`, which its first lookup assigns.
    fn inode_of(&self, name: &str) -> Option<u64> {
        let numbers = name.split('-').map(|part| part.parse().ok()).collect::<Option<Vec<u64>>>()?;
        let [disk, offset, length] = numbers[..] else { return None };
        let file = Extent { disk: disk as usize, offset, length };
        let fits = offset.checked_add(length)? <= *self.sizes.get(file.disk)?;

        let mut files = lock(&self.files);
        if fits && files.len() < FILES_MAX && !files.contains(&file) {
            files.push(file);
        }

        Some(files.iter().position(|known| *known == file)? as u64 + FIRST_FILE)
    }

    fn file(&self, inode: u64) -> Option<Extent> {
        lock(&self.files).get(inode.checked_sub(FIRST_FILE)? as usize).copied()
    }

    /// The part of a request that lies inside its file.
    fn extent(&self, inode: u64, offset: u64, length: u64) -> Option<Extent> {
        let file = self.file(inode)?;
        let offset = file.length.min(offset);
        Some(Extent {
            disk: file.disk,
            offset: file.offset + offset,
            length: length.min(file.length - offset),
        })
    }

    fn attributes(&self, inode: u64) -> FileAttr {
        match self.file(inode) {
            Some(file) => attributes(inode, FileType::RegularFile, file.length, UNIX_EPOCH),
            None => attributes(inode, FileType::Directory, 0, UNIX_EPOCH),
        }
    }
}

impl Filesystem for Server {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        // The view serves one transfer at a time, so it takes the parts of a direct one in order.
        config.remove_capabilities(InitFlags::FUSE_ASYNC_DIO);
        Ok(())
    }

    fn lookup(&self, _: &Request, _: INodeNo, name: &OsStr, reply: ReplyEntry) {
        match name.to_str().and_then(|name| self.inode_of(name)) {
            Some(inode) => reply.entry(&TTL, &self.attributes(inode), Generation(0)),
            None => reply.error(Errno::ENOENT),
        }
    }

    fn getattr(&self, _: &Request, INodeNo(inode): INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&TTL, &self.attributes(inode));
    }

    fn readdir(&self, _: &Request, _: INodeNo, _: FileHandle, _: u64, reply: ReplyDirectory) {
        reply.ok();
    }

    /// Keeps the kernel's cache across opens, because each run of a program reads the same metadata again.
    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_KEEP_CACHE);
    }

    fn read(
        &self,
        _: &Request,
        INodeNo(inode): INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        if let Some(extent) = self.extent(inode, offset, size.into()) {
            let _ = self.requests.blocking_send(Transfer::Read(extent, reply));
        }
    }

    fn write(
        &self,
        _: &Request,
        INodeNo(inode): INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let length = data.len() as u64;
        if let Some(extent) = self.extent(inode, offset, length).filter(|extent| extent.length == length) {
            let _ = self.requests.blocking_send(Transfer::Write(extent, data.to_vec(), reply));
        }
    }
}
