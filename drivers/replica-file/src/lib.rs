//! The replica store: a volume's blocks in one sparse file, with a checksum for each block and optional encryption.
//!
//! ```text
//!  Replica   snapshots, change tracking        replica.rs   durable snapshots are in snapshots/
//!  Store     blocks, checksums, dirty map      store/       the file format is in layout.rs
//!  Disk      read, write, punch, sync          disk/        io_uring, a thread pool, or a simulated disk
//! ```
//!
//! # Guarantees
//! - After a power cut, each sector has the contents of the last flush or of a later write. A sector that was never written
//!   has the contents of the image, or zeros.
//! - With a journal, a crash of the process alone loses no completed write.
//! - A block that does not match its checksum is never returned. The read fails with an error for which [`is_damage`] holds,
//!   and the block is recorded as damaged until it is overwritten.
//! - One bad sector never loses the file. The scrub rewrites metadata from memory; without that, the table and the entries are
//!   computed from the data, and the header from its [`Remains`].
//! - After a failed sync, every operation fails: the kernel may have dropped the data. The file must be opened again.
//!
//! # Assumptions
//! - The disk writes a sector of 512 bytes atomically, and honours syncs.
//! - One thread uses a store, and polls each of its futures to completion. Dropping them all is like a crash of the process.
//!
//! # Caveats
//! - Data and checksums are not written atomically. After a crash, a block of a *dirty* part that does not match its checksum
//!   may be a write or damage. It gets a new checksum and is *unverified*: the caller consults another replica, or accepts it.
//!   While the file has a [`WitnessRecord`] from an earlier crash, such a block counts as written instead.
//! - The image under a clone is not encrypted, and has checksums only as a [`VerifiedImage`].
//! - Encryption hides neither which blocks are zero nor, from someone who sees the file twice, which 16 bytes have changed.

mod buffer;
mod cipher;
pub mod disk;
mod image;
mod layout;
mod locks;
mod rebuild;
mod replica;
mod snapshots;
mod store;

use std::io;

pub use buffer::Buffer;
pub use cipher::Cipher;
pub use image::VerifiedImage;
pub use layout::{BLOCK_BYTES, Header, NO_WITNESSES, REGION_BYTES, Scrub, WitnessRecord};
pub use rebuild::Remains;
pub use replica::{CHUNK_BYTES, Replica, Snapshot};
pub use snapshots::{DurableSnapshot, SnapshotDirectory, SnapshotInfo, SnapshotSpec, UNKNOWN_DIGEST};
pub use store::{Extent, REGION_SEGMENTS, Source, Store, contradicted, lost_at_crash};

/// Whether an operation failed because stored data does not match its checksum.
pub fn is_damage(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::InvalidData
}

/// Whether the disk could not read a sector (`EIO`).
pub fn is_unreadable(error: &io::Error) -> bool {
    error.raw_os_error() == Some(5)
}

fn damage(message: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message.into())
}

/// Whether all bytes are zero.
pub fn is_zero(bytes: &[u8]) -> bool {
    bytes.chunks(128).all(|chunk| chunk.iter().fold(0, |all, byte| all | byte) == 0)
}
