//! Compares the contents of in-sync replicas while the guest runs.
//!
//! Only regions whose digests differ are read. A write in flight also makes replicas differ, so a difference counts only if
//! it remains while the head holds the guest's requests.

use std::{io, net::SocketAddr, time::Duration};

use bytes::Bytes;
use futures::future::try_join_all;
use scp_model::ResourceId;
use scp_replica_file::{BLOCK_BYTES, REGION_BYTES};
use tokio::time::Instant;

use super::Volumes;
use crate::{
    gate::{self, Stream},
    head::orders::Held,
    native::convert::EXPORT,
    nbd::{Kind, checksums::numbers, client, pipeline::Pipeline},
    snapshots::{
        Peer,
        protocol::{self, Call},
    },
};

/// Size of one read. The size of a volume is a multiple of it.
const PIECE_BYTES: u64 = 1 << 20;
/// Number of regions in one request for digests.
const BATCH_REGIONS: u32 = 128;
/// Time after which a comparison call returns the offset that it has reached. It is well within the timeout
/// of a request between nodes.
const STEP: Duration = Duration::from_secs(5);

struct Replicas(Vec<Pipeline>);

impl Replicas {
    async fn call(&self, kind: Kind, from: u64, bytes: u32) -> io::Result<Vec<Bytes>> {
        let mut calls = Vec::new();
        for replica in &self.0 {
            calls.push(replica.call(kind, from, bytes, Bytes::new()));
        }
        try_join_all(calls).await
    }

    /// How many consecutive regions from `first` on have the same digest on all replicas.
    async fn equal_regions(&self, first: u64) -> io::Result<u64> {
        let replies = self.call(Kind::RegionDigests, first, BATCH_REGIONS * 8).await?;
        let digests: Vec<Vec<u64>> = replies.iter().map(|reply| numbers(reply)).collect();
        let is_equal = |at: &usize| digests.iter().all(|reply| reply[*at] == digests[0][*at]);
        Ok((0..BATCH_REGIONS as usize).take_while(is_equal).count() as u64)
    }

    /// The offsets of the blocks in a range that are not the same on all replicas.
    async fn differing(&self, from: u64, bytes: u64) -> io::Result<Vec<u64>> {
        let data = self.call(Kind::Read, from, bytes as u32).await?;
        let differs = |offset: &u64| {
            let block = (offset - from) as usize..(offset - from + BLOCK_BYTES) as usize;
            data.iter().any(|reply| reply[block.clone()] != data[0][block.clone()])
        };
        Ok((from..from + bytes).step_by(BLOCK_BYTES as usize).filter(differs).collect())
    }
}

impl Volumes {
    /// Compares replicas from `offset` on, for some seconds. The volume's head, if it has one, must be on this node. Returns
    /// the offsets of the first differing blocks, and the offset at which to continue unless the end was reached.
    /// Fails with `Unsupported` for a qcow2 replica, and for a process of release 0.3 that is not replaced yet.
    pub async fn compare_replicas(
        &self,
        volume: ResourceId,
        peers: &[Peer],
        offset: u64,
    ) -> io::Result<(Vec<u64>, Option<u64>)> {
        let mut replicas = Replicas(Vec::new());
        let mut sizes = Vec::new();
        for peer in peers {
            let mut stream = self.connect_to_replica(volume, *peer).await?;
            sizes.push(client::open_structured(&mut stream, EXPORT).await?);
            replicas.0.push(Pipeline::start(stream, 1));
        }

        let size = sizes.into_iter().min().unwrap_or(0);
        let mut offset = offset - offset % PIECE_BYTES;
        let mut differing = Vec::new();
        let started = Instant::now();
        while offset < size && differing.is_empty() && started.elapsed() < STEP {
            let region = offset / REGION_BYTES;
            match replicas.equal_regions(region).await? {
                0 => {
                    differing = self.compare_piece(volume, &replicas, offset).await?;
                    scp_host::background::spend(PIECE_BYTES).await;
                    offset += PIECE_BYTES;
                }
                count => offset = (region + count) * REGION_BYTES,
            }
        }

        Ok((differing, (offset < size).then_some(offset)))
    }

    async fn connect_to_replica(&self, volume: ResourceId, peer: Peer) -> io::Result<Box<dyn Stream>> {
        let (node, ip) = peer;
        if node == self.config.me {
            return Ok(Box::new(protocol::connect(self.paths(), volume).await?));
        }
        let address = SocketAddr::new(ip, self.config.gate.port());
        let mut stream = gate::reach(&self.config.identity, node, address).await?;
        Call::Read(volume).send(&mut stream).await?;
        Ok(Box::new(stream))
    }

    async fn compare_piece(
        &self,
        volume: ResourceId,
        replicas: &Replicas,
        offset: u64,
    ) -> io::Result<Vec<u64>> {
        let mut suspects = Vec::new();
        // Read each differing block again. This rules out most differences caused by writes in flight,
        // without pausing the guest's I/O.
        for block in replicas.differing(offset, PIECE_BYTES).await? {
            suspects.extend(replicas.differing(block, BLOCK_BYTES).await?);
        }

        if suspects.is_empty() || self.last_head(volume).is_none_or(|head| head.ended.is_some()) {
            return Ok(suspects);
        }

        let held = Held::begin(&self.paths().head_socket(volume)).await?;
        if !held.lost.is_empty() {
            return Err(io::Error::other("its head has lost a replica"));
        }

        let differing = replicas.differing(offset, PIECE_BYTES).await?;
        held.release().await.map(|()| differing)
    }
}
