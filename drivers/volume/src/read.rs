//! Reads a point-in-time view of a volume from any node that has a replica.

mod segments;

use std::{
    hash::{BuildHasher, RandomState},
    io,
    net::SocketAddr,
    path::Path,
    pin::Pin,
};

use bytes::Bytes;
use futures::{Stream, future::try_join_all, stream};
use scp_host::patience;
use scp_model::{NodeId, ResourceId};
use scp_replica_file::{REGION_BYTES, REGION_SEGMENTS};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt},
    net::UnixStream,
};

use self::segments::offsets;
pub use self::segments::{Lineage, Region, SEGMENT_BYTES, Segment, SegmentMap};
use crate::{
    frozen::{EXPORT, EXPORT_WITH_DIGESTS},
    gate,
    nbd::{
        Kind,
        checksums::numbers,
        client,
        pipeline::{Pipeline, REPLY_TIMEOUT},
    },
    paths::Paths,
    snapshots::protocol,
};

/// The size of one request. It occupies a link of 100 Mbit/s for 84 ms.
const PIECE_BYTES: u64 = 1 << 20;
/// Maximum number of requests in flight, which covers two segments.
const IN_FLIGHT_MAX: usize = 8;
/// Number of regions in one request for digests. After a crash, the replica may have to read their data
/// first.
const BATCH_REGIONS: u64 = 128;

/// A volume's bytes, from the first to the last.
pub type Contents = Pin<Box<dyn Stream<Item = io::Result<Bytes>> + Send>>;

/// Reads this node's replica.
pub async fn here(paths: &Paths, volume: ResourceId) -> io::Result<(u64, Contents)> {
    Ok(FrozenVolume::here(paths, Lineage { volume, ..Lineage::default() }).await?.into_contents())
}

/// Reads another node's replica.
pub async fn there(
    identity: &Path,
    node: NodeId,
    gate: SocketAddr,
    volume: ResourceId,
) -> io::Result<(u64, Contents)> {
    let lineage = Lineage { volume, ..Lineage::default() };
    Ok(FrozenVolume::there(identity, node, gate, lineage).await?.into_contents())
}

/// Requests a snapshot. Fails with [`io::ErrorKind::ResourceBusy`] while the replica has another reader.
async fn request_snapshot(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    volume: ResourceId,
) -> io::Result<()> {
    stream.write_all(format!("freeze {volume}\n").as_bytes()).await?;
    stream.flush().await?;
    gate::answer(stream).await.map_err(|error| {
        let is_busy = error.to_string() == gate::BUSY;
        if is_busy { io::Error::new(io::ErrorKind::ResourceBusy, error) } else { error }
    })
}

/// A replica as it was at one instant. A transient snapshot ends when this is dropped, or when a request fails.
pub struct FrozenVolume {
    pipeline: Pipeline,
    size_bytes: u64,
    lineage: Lineage,
    has_digests: bool,
}

impl FrozenVolume {
    pub(crate) async fn here(paths: &Paths, lineage: Lineage) -> io::Result<Self> {
        let mut stream = UnixStream::connect(paths.gate_socket()).await?;
        request_snapshot(&mut stream, lineage.volume).await?;
        Self::open(stream, lineage).await
    }

    pub(crate) async fn there(
        identity: &Path,
        node: NodeId,
        gate: SocketAddr,
        lineage: Lineage,
    ) -> io::Result<Self> {
        let mut stream = patience::timeout(REPLY_TIMEOUT, gate::reach(identity, node, gate)).await??;
        request_snapshot(&mut stream, lineage.volume).await?;
        Self::open(stream, lineage).await
    }

    /// Opens a transient snapshot. `stream` is connected to the process of a frozen replica.
    pub(crate) async fn open(mut stream: impl gate::Stream + 'static, lineage: Lineage) -> io::Result<Self> {
        let handshake = async {
            match client::open_structured(&mut stream, EXPORT_WITH_DIGESTS).await {
                Err(error) if error.kind() == client::REFUSED => {
                    client::go(&mut stream, EXPORT).await.map(|size| (size, false))
                }
                opened => opened.map(|size| (size, true)),
            }
        };

        let (size_bytes, has_digests) = patience::timeout(REPLY_TIMEOUT, handshake).await??;
        Ok(Self { pipeline: Pipeline::start(stream, IN_FLIGHT_MAX), size_bytes, lineage, has_digests })
    }

    /// Opens a durable snapshot. `stream` is connected to the process of a replica that has it.
    pub(crate) async fn open_snapshot(
        mut stream: impl gate::Stream + 'static,
        lineage: Lineage,
        id: u128,
    ) -> io::Result<Self> {
        let export = format!("{}{id}", protocol::EXPORT);
        let handshake = client::open_structured(&mut stream, &export);
        let size_bytes = match patience::timeout(REPLY_TIMEOUT, handshake).await? {
            Err(error) if error.kind() == client::REFUSED => {
                return Err(io::Error::new(
                    io::ErrorKind::NotFound,
                    "the replica does not have the snapshot",
                ));
            }
            opened => opened?,
        };

        Ok(Self { pipeline: Pipeline::start(stream, IN_FLIGHT_MAX), size_bytes, lineage, has_digests: true })
    }

    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Lists the segments without reading data. `previous` may be any earlier result, or the default; it only saves requests.
    pub async fn segments(&self, previous: &SegmentMap) -> io::Result<SegmentMap> {
        let count = self.size_bytes.div_ceil(REGION_BYTES);
        let mut regions = Vec::new();
        for first in (0..count).step_by(BATCH_REGIONS as usize) {
            let batch_regions = BATCH_REGIONS.min(count - first) as usize;
            let digests = self.digests(Kind::RegionDigests, first, batch_regions).await?;

            // A digest of 0 stands for a hole.
            let mut batch = Vec::new();
            for (index, digest) in (first..).zip(digests).filter(|(_, digest)| *digest != 0) {
                batch.push(self.region(index, digest, previous.region(index)));
            }
            regions.extend(try_join_all(batch).await?);
        }

        Ok(SegmentMap { size_bytes: self.size_bytes, regions })
    }

    async fn region(&self, index: u64, digest: u64, previous: Option<Region>) -> io::Result<Region> {
        let digest = self.lineage.bind(digest, self.clip(index * REGION_BYTES, REGION_BYTES));
        if let Some(region) = previous.filter(|region| region.digest == digest) {
            return Ok(region);
        }

        let digests = self.digests(Kind::SegmentDigests, index, REGION_SEGMENTS).await?;
        let lengths = offsets(index).map(|offset| self.clip(offset, SEGMENT_BYTES));
        Ok(Region {
            index,
            digest,
            segments: std::array::from_fn(|at| self.lineage.bind(digests[at], lengths[at])),
        })
    }

    /// Fetches digests. If the replica does not support them, returns random values, so that every range
    /// counts as changed and none as a hole.
    pub(crate) async fn digests(&self, kind: Kind, region: u64, count: usize) -> io::Result<Vec<u64>> {
        if !self.has_digests {
            return Ok(vec![RandomState::new().hash_one(region).max(1); count]);
        }
        Ok(numbers(&self.pipeline.call(kind, region, count as u32 * 8, Bytes::new()).await?))
    }

    /// The length of the part of a range that is within the volume.
    fn clip(&self, offset: u64, length: u64) -> u64 {
        self.size_bytes.saturating_sub(offset).min(length)
    }

    /// Reads a range of the volume within the server's budget for background work. Calls may be concurrent, and cancelled.
    pub async fn read(&self, offset: u64, length: u64) -> io::Result<Bytes> {
        if self.clip(offset, length) < length {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the range is not within the volume"));
        }

        let end = offset + length;
        let mut pieces = Vec::new();
        for from in (offset..end).step_by(PIECE_BYTES as usize) {
            pieces.push(self.read_piece(from, PIECE_BYTES.min(end - from)));
        }

        let mut pieces = try_join_all(pieces).await?;
        Ok(if pieces.len() == 1 { pieces.remove(0) } else { Bytes::from(pieces.concat()) })
    }

    async fn read_piece(&self, offset: u64, length: u64) -> io::Result<Bytes> {
        let bytes = self.pipeline.call(Kind::Read, offset, length as u32, Bytes::new()).await?;
        if !scp_replica_file::is_zero(&bytes) {
            scp_host::background::spend(length).await;
        }
        Ok(bytes)
    }

    /// Returns the size and a stream of all bytes, with one piece in flight. Holes are not read.
    pub fn into_contents(self) -> (u64, Contents) {
        self.into_contents_from(0)
    }

    /// Returns the size and a stream of the bytes from `offset` on.
    pub fn into_contents_from(self, offset: u64) -> (u64, Contents) {
        let length = self.clip(offset, u64::MAX);
        let zeros = Bytes::from(vec![0; PIECE_BYTES as usize]);
        let scan = Scan { frozen: self, offset, digests: Vec::new(), zeros };
        (length, Box::pin(stream::try_unfold(scan, Scan::next_piece)))
    }
}

/// The position of a sequential reader.
struct Scan {
    frozen: FrozenVolume,
    offset: u64,
    /// Digests of the segments of the current region.
    digests: Vec<u64>,
    zeros: Bytes,
}

impl Scan {
    async fn next_piece(mut self) -> io::Result<Option<(Bytes, Self)>> {
        let offset = self.offset / PIECE_BYTES * PIECE_BYTES;
        let skipped = self.offset % PIECE_BYTES;
        let length = self.frozen.clip(offset, PIECE_BYTES);
        if length <= skipped {
            return Ok(None);
        }

        if self.digests.is_empty() || offset.is_multiple_of(REGION_BYTES) {
            self.digests =
                self.frozen.digests(Kind::SegmentDigests, offset / REGION_BYTES, REGION_SEGMENTS).await?;
        }

        let segment = (offset % REGION_BYTES / SEGMENT_BYTES) as usize;
        let is_hole = self.digests[segment] == 0;
        let piece = if is_hole {
            self.zeros.slice(..length as usize)
        } else {
            self.frozen.read_piece(offset, length).await?
        };

        self.offset = offset + length;
        Ok(Some((piece.slice(skipped as usize..), self)))
    }
}
