//! The client side of the store's own NBD commands: compares two replicas by their checksums, and lists damaged blocks.

use std::io;

use scp_replica_file::REGION_BYTES;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::{Kind, Reply, Request, client};
use crate::core::{BLOCK_BYTES, Blocks, Range};

/// Suffix that a head adds to its export name to compare replicas by checksum. A qcow2 replica has no such
/// export, nor has a replica whose files were copied, as by a restore.
pub const COMPARED: &str = "/compared";
/// Maximum number of 64-bit values (digests or offsets) in one reply.
pub const NUMBERS_MAX: u32 = 1024;

/// Decodes a reply into its 64-bit values.
pub fn numbers(bytes: &[u8]) -> Vec<u64> {
    bytes.as_chunks().0.iter().copied().map(u64::from_be_bytes).collect()
}

/// A connection to a replica that has checksums.
pub struct Checksums<S> {
    stream: S,
    size: u64,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Checksums<S> {
    pub async fn open(mut stream: S, export: &str) -> io::Result<Self> {
        let size = client::open(&mut stream, export).await?;
        Ok(Self { stream, size })
    }

    /// Returns `None` if the replica cannot be compared by checksums.
    pub async fn open_to_compare(stream: S, export: &str) -> io::Result<Option<Self>> {
        match Self::open(stream, &format!("{export}{COMPARED}")).await {
            Err(error) if error.kind() == client::REFUSED => Ok(None),
            opened => opened.map(Some),
        }
    }

    async fn request(&mut self, kind: Kind, from: u64, count: u32) -> io::Result<Vec<u64>> {
        self.stream.write_all(&Request { kind, handle: 0, from, bytes: count * 8 }.to_bytes()).await?;
        self.stream.flush().await?;

        let Reply { error, .. } = Reply::read(&mut self.stream).await?;
        if error != 0 {
            return Err(io::Error::from_raw_os_error(error.cast_signed()));
        }

        let mut bytes = vec![0; count as usize * 8];
        self.stream.read_exact(&mut bytes).await?;
        Ok(numbers(&bytes))
    }

    /// The offset of the next region from `offset` on that has unverified blocks.
    pub async fn next_unverified_region(&mut self, offset: u64) -> io::Result<Option<u64>> {
        Ok(self.request(Kind::UnverifiedRegions, offset, 1).await?.pop().filter(|number| *number != u64::MAX))
    }

    /// The offsets of the next damaged blocks from `offset` on; at most [`NUMBERS_MAX`].
    pub async fn damage(&mut self, offset: u64) -> io::Result<Vec<u64>> {
        let mut offsets = self.request(Kind::Damage, offset, NUMBERS_MAX).await?;
        offsets.retain(|offset| *offset != u64::MAX);
        Ok(offsets)
    }

    /// The positions at which the two replicas report different digests.
    async fn differing(
        &mut self,
        other: &mut Self,
        kind: Kind,
        from: u64,
        count: u32,
    ) -> io::Result<Vec<u64>> {
        let (own, others) =
            tokio::try_join!(self.request(kind, from, count), other.request(kind, from, count))?;
        Ok((0..)
            .zip(own.into_iter().zip(others))
            .filter(|(_, (own, other))| own != other)
            .map(|(at, _)| at)
            .collect())
    }

    /// Flushes both replicas, and finds the blocks in which they differ. Writes may continue if each goes to
    /// both replicas: every byte is then either written to both, or was the same when its two digests were
    /// taken.
    pub async fn differences(&mut self, other: &mut Self) -> io::Result<Blocks> {
        self.differing(other, Kind::Flush, 0, 0).await?;
        let size = self.size.max(other.size);
        let mut blocks = Blocks::default();
        for first in (0..size.div_ceil(REGION_BYTES)).step_by(NUMBERS_MAX as usize) {
            for region in self.differing(other, Kind::RegionDigests, first, NUMBERS_MAX).await? {
                let region = first + region;
                let count = (REGION_BYTES / BLOCK_BYTES) as u32;
                for block in self.differing(other, Kind::BlockDigests, region, count).await? {
                    let from = region * REGION_BYTES + block * BLOCK_BYTES;
                    blocks.insert(Range { from, to: from + BLOCK_BYTES });
                }
            }
        }

        Ok(blocks)
    }
}
