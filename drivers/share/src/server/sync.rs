//! `share-sync`: writes what a share's ext4 has cached to its volume, and empties its journal.
//!
//! A sync alone leaves all transactions in the journal. The mount of a snapshot would replay them one block at a time, while its
//! application is down. Freezing empties the journal too, but the file system would stay frozen if this process died.

use std::{fs::File, io, os::fd::AsRawFd, path::PathBuf};

pub const COMMAND: &str = "share-sync";
/// `_IOW('f', 43, __u32)`, since Linux 5.14.
const EXT4_IOC_CHECKPOINT: libc::Ioctl = 0x4004_662b;

pub fn run(mounted: PathBuf) -> io::Result<()> {
    let root = File::open(mounted)?;
    rustix::fs::syncfs(&root)?;

    // The data is durable already, and a snapshot with a full journal is only slower to mount.
    if let Err(error) = checkpoint(&root) {
        tracing::warn!(%error, "the share's journal was not emptied");
    }
    Ok(())
}

#[allow(unsafe_code, reason = "no safe wrapper has ext4's checkpoint")]
fn checkpoint(root: &File) -> io::Result<()> {
    let flags = 0_u32;
    // SAFETY: the request only reads the 32 bits of `flags`, which outlive the call.
    let result = unsafe { libc::ioctl(root.as_raw_fd(), EXT4_IOC_CHECKPOINT, &raw const flags) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
