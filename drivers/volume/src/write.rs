//! Writes a backup into a volume that is being [filled](scp_model::volume::fill), through its head on this node.
//!
//! Zeros are skipped. That is also safe after an interruption: a fill starts with empty replicas, and resumes only with the same
//! source, so a range that is zero in the source has never held anything else.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use bytes::Bytes;
use scp_host::patience;
use scp_model::{Epoch, ResourceId};
use scp_vm::domain_xml::EXPORT;
use tokio::{net::UnixStream, task::JoinSet};

use crate::{
    head::orders,
    nbd::{self, Kind, client, pipeline::Pipeline},
    paths::Paths,
};

/// Maximum size of one write.
const PIECE_BYTES: usize = 1 << 20;
/// Maximum number of writes in flight, which bounds a writer's memory.
const IN_FLIGHT_MAX: usize = 16;
/// The unit in which zeros are skipped. A smaller one would split the data into more requests.
const SKIP_BYTES: usize = 16 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A connection to one head. After a failed write, every flush fails.
///
/// An error has the kind `StorageFull` if the replicas have no space, `ConnectionAborted` if the head has ended, and
/// `TimedOut` if the head is fenced or reaches no replica.
pub struct VolumeWriter {
    pipeline: Arc<Pipeline>,
    requests: JoinSet<io::Result<Bytes>>,
    volume: ResourceId,
    head_socket: PathBuf,
    size_bytes: u64,
}

impl VolumeWriter {
    /// Waits until the head with this epoch is ready. The writer never reaches another head.
    pub async fn open(paths: &Paths, volume: ResourceId, head: Epoch, within: Duration) -> io::Result<Self> {
        let Ok(connected) = patience::timeout(within, connect(paths, volume, head)).await else {
            let why = format!(
                "the volume's head is not ready after {} s; see why: scpctl volume explain {volume}",
                within.as_secs()
            );
            return Err(io::Error::new(io::ErrorKind::TimedOut, why));
        };

        let (stream, size_bytes) = connected?;
        nbd::enlarge_buffer(&stream);
        let pipeline = Arc::new(Pipeline::start(stream, IN_FLIGHT_MAX));
        Ok(Self {
            pipeline,
            requests: JoinSet::new(),
            volume,
            head_socket: paths.head_socket(volume),
            size_bytes,
        })
    }

    /// Starts writing the source's bytes at an offset. A failure may be returned by a later call.
    pub async fn write(&mut self, mut offset: u64, data: &[u8]) -> io::Result<()> {
        if offset.saturating_add(data.len() as u64) > self.size_bytes {
            let why = format!("the data does not fit into the volume's {} bytes", self.size_bytes);
            return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
        }

        let mut rest = data;
        while !rest.is_empty() {
            let length = data_length(&rest[..rest.len().min(PIECE_BYTES)]);
            if length > 0 {
                self.wait_for_at_most(IN_FLIGHT_MAX - 1).await?;
                self.start(Kind::Write, offset, Bytes::copy_from_slice(&rest[..length]));
            }
            let done = length.max(SKIP_BYTES).min(rest.len());
            offset += done as u64;
            rest = &rest[done..];
        }

        Ok(())
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Like [`Self::write`], for a range that may have other contents: zeros are not skipped.
    pub(crate) async fn overwrite(&mut self, offset: u64, data: &Bytes) -> io::Result<()> {
        for at in (0..data.len()).step_by(PIECE_BYTES) {
            let piece = data.slice(at..data.len().min(at + PIECE_BYTES));
            self.wait_for_at_most(IN_FLIGHT_MAX - 1).await?;

            let kind = if scp_replica_file::is_zero(&piece) { Kind::Zero } else { Kind::Write };
            self.start(kind, offset + at as u64, piece);
        }
        Ok(())
    }

    /// Zeroes a range, with one request in flight at a time, because snapshots may have to save the old data.
    pub(crate) async fn zero(&mut self, range: std::ops::Range<u64>) -> io::Result<()> {
        for offset in range.clone().step_by(scp_replica_file::REGION_BYTES as usize) {
            self.wait_for_at_most(0).await?;
            let pipeline = self.pipeline.clone();
            let length = scp_replica_file::REGION_BYTES.min(range.end - offset) as u32;
            self.requests.spawn(async move { pipeline.call(Kind::Zero, offset, length, Bytes::new()).await });
        }
        Ok(())
    }

    /// Makes all earlier writes durable on every replica in sync.
    pub async fn flush(&mut self) -> io::Result<()> {
        self.wait_for_at_most(0).await?;
        self.start(Kind::Flush, 0, Bytes::new());
        self.wait_for_at_most(0).await
    }

    fn start(&mut self, kind: Kind, offset: u64, data: Bytes) {
        let pipeline = self.pipeline.clone();
        let length = data.len() as u32;
        let payload = if kind.has_payload() { data } else { Bytes::new() };
        self.requests.spawn(async move { pipeline.call(kind, offset, length, payload).await });
    }

    /// Waits until at most this many requests are in flight, or one fails.
    async fn wait_for_at_most(&mut self, in_flight: usize) -> io::Result<()> {
        while self.requests.len() > in_flight {
            let Some(Err(mut error)) = self.requests.join_next().await.transpose()? else { continue };

            // Probe for the cause, because a head keeps retrying a write to a full disk without answering it.
            if error.kind() == io::ErrorKind::TimedOut {
                let fault = orders::probe(&self.head_socket).await.err();
                error = fault.filter(|error| error.kind() == io::ErrorKind::StorageFull).unwrap_or(error);
            }

            let why = match error.kind() {
                io::ErrorKind::StorageFull => {
                    "the disks of its replicas are full; see: scpctl storage list".to_owned()
                }
                _ => format!(
                    "{error}; its head was replaced or reaches no replica: scpctl volume show {}",
                    self.volume
                ),
            };
            return Err(io::Error::new(error.kind(), format!("the volume cannot be written: {why}")));
        }
        Ok(())
    }
}

/// The number of bytes before the first all-zero block of [`SKIP_BYTES`].
fn data_length(bytes: &[u8]) -> usize {
    bytes
        .chunks(SKIP_BYTES)
        .position(scp_replica_file::is_zero)
        .map_or(bytes.len(), |units| units * SKIP_BYTES)
}

/// Connects to the head with this epoch. Returns the connection and the volume's size.
async fn connect(paths: &Paths, volume: ResourceId, head: Epoch) -> io::Result<(UnixStream, u64)> {
    loop {
        // Connect, check the epoch, then do the handshake; a head listens only once it is ready. The check rules out that we
        // connected to a later head. The handshake rules out an earlier head, which cannot answer once it has been replaced.
        let stream = UnixStream::connect(paths.guest_socket(volume)).await;
        let epoch = orders::ask(&paths.head_socket(volume)).await.ok().map(|status| status.epoch);
        if epoch > Some(head) {
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the volume's head was replaced"));
        }

        if let Ok(mut stream) = stream
            && epoch == Some(head)
            && let Ok(size_bytes) = client::open(&mut stream, EXPORT).await
        {
            return Ok((stream, size_bytes));
        }

        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
