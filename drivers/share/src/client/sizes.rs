//! Makes the kernel learn a file's size, by calling `statx` on this process's own mount.
//!
//! A `read` ends at the size that the kernel knows, and FUSE has no notification that sets it. The kernel does ask after an
//! invalidation, but ignores the answer if another invalidation has overlapped it. The reader then gets a truncated or padded file.

use std::{
    fs::File,
    io,
    os::fd::{AsRawFd, FromRawFd, OwnedFd},
    path::{Path, PathBuf},
    sync::mpsc,
};

use rustix::{
    fs::{AtFlags, StatxFlags, statx},
    thread::{UnshareFlags, unshare_unsafe},
};
use tokio::sync::oneshot;

/// Maximum number of `statx` calls for one size update. Several may be needed, because a concurrent local
/// write makes the kernel ignore the returned size.
const ATTEMPTS_MAX: usize = 8;
/// The kernel's type of a file handle that consists of a 64-bit inode number and a generation.
const FILEID_INO64_GEN: u32 = 0x81;

pub struct Sizes(mpsc::Sender<(u64, Option<u64>, oneshot::Sender<()>)>);

impl Sizes {
    /// Starts the thread that calls `statx`, with its own copy of the descriptor table. Call this after
    /// creating the runtime, which the thread wakes through a descriptor, and before opening `/dev/fuse`. If
    /// the thread held that descriptor, a killed process would wait for ever for its own FUSE reply.
    pub fn start(mount_point: PathBuf) -> io::Result<Self> {
        let (jobs, queue) = mpsc::channel();
        let (started, start) = mpsc::channel();
        let sizes = Self(jobs);
        std::thread::spawn(move || {
            // SAFETY: the thread exchanges no descriptor that is opened later with another thread.
            #[allow(unsafe_code, reason = "no safe function unshares descriptors")]
            let _ = started.send(unsafe { unshare_unsafe(UnshareFlags::FILES) });
            for (inode, size, done) in queue {
                if let Err(error) = update(&mount_point, inode, size)
                    && error.kind() != io::ErrorKind::StaleNetworkFileHandle
                {
                    tracing::warn!(%error, inode, "cannot update a file's size");
                }
                let _ = done.send(());
            }
        });
        start.recv().map_err(io::Error::other)??;
        Ok(sizes)
    }

    /// Returns when the kernel has the file's current size. A known `size` saves a call to the server if it has not changed.
    pub async fn update(&self, inode: u64, size: Option<u64>) {
        let (done, end) = oneshot::channel();
        // Sending cannot fail, because the receiving thread lives as long as this sender.
        let _ = self.0.send((inode, size, done));
        let _ = end.await;
    }
}

fn update(mount_point: &Path, inode: u64, mut current: Option<u64>) -> io::Result<()> {
    let file = open_inode(&File::open(mount_point)?, inode)?;
    let size =
        |sync| statx(&file, "", AtFlags::EMPTY_PATH | sync, StatxFlags::SIZE).map(|stats| stats.stx_size);
    for _ in 0..ATTEMPTS_MAX {
        if current == Some(size(AtFlags::STATX_DONT_SYNC)?) {
            break;
        }
        current = Some(size(AtFlags::STATX_FORCE_SYNC)?);
    }

    Ok(())
}

/// Opens a file that may have been renamed or deleted. Fails with `ESTALE` if the kernel has forgotten it.
#[allow(unsafe_code, reason = "rustix has no open_by_handle_at")]
fn open_inode(mount: &File, inode: u64) -> io::Result<OwnedFd> {
    let mut handle: [u32; 5] = [12, FILEID_INO64_GEN, (inode >> 32) as u32, inode as u32, 0];
    let flags = libc::O_PATH | libc::O_CLOEXEC;
    // SAFETY: `handle` has the layout of a `file_handle`: the length, the type, and that many bytes.
    match unsafe { libc::open_by_handle_at(mount.as_raw_fd(), handle.as_mut_ptr().cast(), flags) } {
        -1 => Err(io::Error::last_os_error()),
        // SAFETY: the descriptor is new, and has no other owner.
        descriptor => Ok(unsafe { OwnedFd::from_raw_fd(descriptor) }),
    }
}
