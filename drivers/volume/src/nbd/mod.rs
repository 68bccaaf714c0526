//! The subset of NBD that heads use: as a server for QEMU, and as a client of replicas. See
//! `doc/proto.md` of the NBD project.

pub mod checksums;
pub mod client;
pub mod exports;
pub mod map;
pub mod pipeline;
pub mod server;

use std::{io, ops::Range};

use scp_replica_file::BLOCK_BYTES;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// Maximum request size. QEMU sends none that is larger.
pub const REQUEST_BYTES_MAX: u32 = 32 << 20;
const REQUEST_MAGIC: u32 = 0x2560_9513;
const REPLY_MAGIC: u32 = 0x6744_6698;
const REQUEST_BYTES: usize = 28;
const REPLY_BYTES: usize = 16;

const SERVER_MAGIC: u64 = 0x4e42_444d_4147_4943;
const OPTION_MAGIC: u64 = 0x4948_4156_454f_5054;
const OPTION_REPLY_MAGIC: u64 = 0x0003_e889_0455_65a9;
/// Handshake flags: fixed newstyle, and no zero padding after the export's size.
const HANDSHAKE_FLAGS: u16 = 0b11;
const OPTION_BYTES_MAX: u32 = 4 << 10;

/// Options of the handshake, and answers to them.
mod option {
    pub const EXPORT_NAME: u32 = 1;
    pub const ABORT: u32 = 2;
    pub const INFO: u32 = 6;
    pub const GO: u32 = 7;
    pub const STRUCTURED_REPLY: u32 = 8;
    pub const SET_META_CONTEXT: u32 = 10;
    pub const ACK: u32 = 1;
    pub const IS_INFO: u32 = 3;
    pub const IS_META_CONTEXT: u32 = 4;
    pub const IS_ERROR: u32 = 1 << 31;
    pub const UNSUPPORTED: u32 = IS_ERROR | 1;
    pub const UNKNOWN: u32 = IS_ERROR | 6;
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u16)]
pub enum Kind {
    Read = 0,
    Write = 1,
    Disconnect = 2,
    Flush = 3,
    Trim = 4,
    Zero = 6,
    BlockStatus = 7,
    /// Requests the digests of the regions from number `from` on. This and the following kinds are the
    /// platform's own. Their reply has `bytes` bytes, as 64-bit numbers.
    RegionDigests = 0x5301,
    /// The digests of the 64 KiB blocks of region `from`.
    BlockDigests = 0x5302,
    /// The offsets of damaged blocks from `from` on, padded with `u64::MAX`.
    Damage = 0x5303,
    /// The checksum that the block at `from` should have.
    Checksum = 0x5304,
    /// Sends the checksum that a block should have. The reply has no data. See [`scp_replica_file::Store::expect`].
    Expect = 0x5305,
    /// The offsets of the regions from `from` on that have unverified blocks, padded with `u64::MAX`.
    UnverifiedRegions = 0x5306,
    /// Requests the checksum entries of the blocks from `from` on. See [`scp_replica_file::Store::entries`].
    Entries = 0x5307,
    /// Overwrites a block only if a crash has left it unverified or lost. Encoded like a write. See
    /// [`scp_replica_file::Store::replace`].
    Replace = 0x5308,
    /// Accepts a range's unverified blocks as valid. Encoded like a trim. See [`scp_replica_file::Store::accept`].
    Accept = 0x5309,
    /// Stores which other replicas may correct the unverified blocks. The payload is the witness record. See
    /// [`scp_replica_file::Store::record_witnesses`].
    RecordWitnesses = 0x530a,
    /// The digests of the segments of region `from`: see [`scp_replica_file::Snapshot::segment_digests`].
    SegmentDigests = 0x530b,
    /// The digests of a durable snapshot's chunks, from number `from` on: see [`scp_replica_file::Store::chunk_digests`].
    SnapshotChunks = 0x530c,
    /// Like `SnapshotChunks`, but for the replica's current contents instead of the snapshot's.
    PresentChunks = 0x530d,
    /// The free space on the disk of a durable snapshot's replica.
    FreeBytes = 0x530e,
}

impl Kind {
    /// Whether data follows the request.
    pub fn has_payload(self) -> bool {
        matches!(self, Self::Write | Self::Expect | Self::Replace | Self::RecordWitnesses)
    }

    /// Returns the parts of `range` whose existing blocks this kind of request must read. A write reads only
    /// the blocks that it covers in part.
    pub fn needs(self, range: Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let changes = matches!(self, Self::Write | Self::Zero | Self::Trim);
        let edges = [range.start, range.end].into_iter();
        let edges = edges.filter(move |edge| changes && !edge.is_multiple_of(BLOCK_BYTES));
        let partial_blocks = edges.map(|edge| edge - 1..edge);

        let read = if self == Self::Read { Some(range) } else { None };
        read.into_iter().chain(partial_blocks)
    }

    /// Whether the request only queries a replica's metadata. Such a request can take long, and fencing need not wait for it.
    pub fn is_query(self) -> bool {
        matches!(
            self,
            Self::BlockStatus
                | Self::RegionDigests
                | Self::BlockDigests
                | Self::SegmentDigests
                | Self::SnapshotChunks
                | Self::PresentChunks
                | Self::FreeBytes
                | Self::Damage
                | Self::UnverifiedRegions
        )
    }
}

/// Enlarges a Unix socket's buffer, so that a large request passes with one wake-up of its reader. The kernel
/// may grant less.
pub fn enlarge_buffer(socket: &tokio::net::UnixStream) {
    let _ = rustix::net::sockopt::set_socket_send_buffer_size_force(socket, 1 << 20);
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Request {
    pub kind: Kind,
    pub handle: u64,
    pub from: u64,
    pub bytes: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reply {
    /// A code of `errno.h`; 0 for success.
    pub error: u32,
    pub handle: u64,
}

fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why.into())
}

impl Request {
    pub fn to_bytes(self) -> [u8; REQUEST_BYTES] {
        let mut bytes = [0; REQUEST_BYTES];
        bytes[0..4].copy_from_slice(&REQUEST_MAGIC.to_be_bytes());
        bytes[6..8].copy_from_slice(&(self.kind as u16).to_be_bytes());
        bytes[8..16].copy_from_slice(&self.handle.to_be_bytes());
        bytes[16..24].copy_from_slice(&self.from.to_be_bytes());
        bytes[24..28].copy_from_slice(&self.bytes.to_be_bytes());
        bytes
    }

    pub fn from_bytes(bytes: &[u8; REQUEST_BYTES]) -> io::Result<Self> {
        let number = |range: Range<usize>| {
            bytes[range].iter().fold(0u64, |number, byte| number << 8 | u64::from(*byte))
        };
        if number(0..4) != u64::from(REQUEST_MAGIC) {
            return Err(invalid("what came is no NBD request"));
        }

        let kind = match number(6..8) {
            0 => Kind::Read,
            1 => Kind::Write,
            2 => Kind::Disconnect,
            3 => Kind::Flush,
            4 => Kind::Trim,
            6 => Kind::Zero,
            7 => Kind::BlockStatus,
            0x5301 => Kind::RegionDigests,
            0x5302 => Kind::BlockDigests,
            0x5303 => Kind::Damage,
            0x5304 => Kind::Checksum,
            0x5305 => Kind::Expect,
            0x5306 => Kind::UnverifiedRegions,
            0x5307 => Kind::Entries,
            0x5308 => Kind::Replace,
            0x5309 => Kind::Accept,
            0x530a => Kind::RecordWitnesses,
            0x530b => Kind::SegmentDigests,
            0x530c => Kind::SnapshotChunks,
            0x530d => Kind::PresentChunks,
            0x530e => Kind::FreeBytes,
            other => return Err(invalid(format!("the NBD request {other} was not offered"))),
        };

        let bytes = u32::try_from(number(24..28)).expect("four bytes are a number of 32 bits");
        Ok(Self { kind, handle: number(8..16), from: number(16..24), bytes })
    }
}

impl Reply {
    pub fn to_bytes(self) -> [u8; REPLY_BYTES] {
        let mut bytes = [0; REPLY_BYTES];
        bytes[0..4].copy_from_slice(&REPLY_MAGIC.to_be_bytes());
        bytes[4..8].copy_from_slice(&self.error.to_be_bytes());
        bytes[8..16].copy_from_slice(&self.handle.to_be_bytes());
        bytes
    }

    pub async fn read(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let magic = from.read_u32().await?;
        if magic != REPLY_MAGIC {
            return Err(invalid("what came is no NBD reply"));
        }
        Ok(Self { error: from.read_u32().await?, handle: from.read_u64().await? })
    }
}

async fn write_option(to: &mut (impl AsyncWrite + Unpin), option: u32, data: &[u8]) -> io::Result<()> {
    to.write_u64(OPTION_MAGIC).await?;
    to.write_u32(option).await?;
    to.write_u32(u32::try_from(data.len()).map_err(io::Error::other)?).await?;
    to.write_all(data).await?;
    to.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_comes_back_as_it_was() {
        let request = Request { kind: Kind::Zero, handle: u64::MAX - 1, from: 1 << 40, bytes: 4096 };
        assert_eq!(Request::from_bytes(&request.to_bytes()).expect("it is one"), request);
        assert!(Request::from_bytes(&[0; REQUEST_BYTES]).is_err());
        let mut unknown = request.to_bytes();
        unknown[7] = 99;
        assert!(Request::from_bytes(&unknown).is_err());
    }
}
