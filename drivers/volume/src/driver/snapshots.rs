//! The driver's calls for [durable snapshots](crate::snapshots).

use std::{io, net::SocketAddr};

use futures::future::join_all;
use scp_host::{patience, process};
use scp_model::{Digest, NodeId, ResourceId, image::ImageFormat};
use tokio::time::timeout;

use super::Volumes;
use crate::{
    FrozenVolume, Lineage,
    daemon::{control::Request, snapshots::Wanted},
    gate,
    head::HOLD_MAX,
    native::{self, Status},
    nbd::pipeline::REPLY_TIMEOUT,
    snapshots::{
        Destination, HeldSnapshot, Peer, Revert, SnapshotTag, WantedSnapshot,
        protocol::{self, Call},
        shares::{OwnedReplica, SharedDisk},
        transfer, unsupported,
    },
};

impl Volumes {
    /// Takes a snapshot in these replicas, whose heads must hold writes meanwhile. Returns the holders of each volume. Fails
    /// with [`io::ErrorKind::Unsupported`] if a volume has only replicas that cannot hold snapshots.
    pub async fn take_snapshot(
        &self,
        tag: SnapshotTag,
        volumes: &[(ResourceId, Vec<Peer>)],
    ) -> io::Result<Vec<Vec<NodeId>>> {
        let mut takes = Vec::new();
        for (volume, replicas) in volumes {
            takes.push(self.take_in_all(tag, *volume, replicas));
        }

        let Ok(taken) = timeout(HOLD_MAX, join_all(takes)).await else {
            let why = format!("a replica has not taken the snapshot within {} s", HOLD_MAX.as_secs());
            return Err(io::Error::new(io::ErrorKind::TimedOut, why));
        };

        taken.into_iter().collect()
    }

    async fn take_in_all(
        &self,
        tag: SnapshotTag,
        volume: ResourceId,
        replicas: &[Peer],
    ) -> io::Result<Vec<NodeId>> {
        if replicas.is_empty() {
            return Err(io::Error::other(format!(
                "volume {volume} has no current replica that is reachable"
            )));
        }

        let mut takes = Vec::new();
        let mut holders = Vec::new();
        for peer in replicas {
            takes.push(self.take_in(tag, volume, *peer));
        }

        for (taken, (node, _)) in join_all(takes).await.into_iter().zip(replicas) {
            match taken {
                Ok(()) => holders.push(*node),
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {}
                Err(error) => {
                    return Err(io::Error::other(format!("volume {volume} on node {node}: {error}")));
                }
            }
        }

        if holders.is_empty() { Err(unsupported()) } else { Ok(holders) }
    }

    async fn take_in(&self, tag: SnapshotTag, volume: ResourceId, peer: Peer) -> io::Result<()> {
        let (node, ip) = peer;
        if node == self.config.me {
            return protocol::take(self.paths(), volume, tag).await;
        }
        let address = SocketAddr::new(ip, self.config.gate.port());
        let mut stream = gate::reach(&self.config.identity, node, address).await?;
        Call::Take(volume, tag).send(&mut stream).await
    }

    /// Makes this node's replica remove the unwanted snapshots up to index `as_of`, and receive those that it
    /// lacks, in the background. `wanted` starts with the oldest. Call it periodically, because the replica's
    /// process forgets the list when it restarts.
    pub async fn keep_snapshots(
        &self,
        volume: ResourceId,
        as_of: u64,
        wanted: &[WantedSnapshot],
    ) -> io::Result<()> {
        protocol::ensure_supported(self.paths(), volume)?;
        let mut snapshots = wanted.to_vec();
        for snapshot in &mut snapshots {
            snapshot.sources.retain(|(node, _)| *node != self.config.me);
        }

        let identity = self.config.identity.clone();
        let gate_port = self.config.gate.port();
        let wanted = Wanted { volume, as_of, snapshots, identity, gate_port };
        native::request(self.paths(), volume, Request::KeepSnapshots(wanted)).await
    }

    /// If the disk is nearly full, makes replicas of projects beyond [their share](crate::snapshots::shares) remove their snapshots
    /// up to index `as_of`, in the background. Call it once in each [interval](crate::snapshots::shares::CHECK_INTERVAL).
    pub async fn enforce_snapshot_shares(&self, disk: SharedDisk, as_of: u64) -> io::Result<()> {
        let paths = self.paths().clone();
        let excess = tokio::task::spawn_blocking(move || disk.excess(&paths)).await??;

        let removals = excess.into_iter().map(async |replica| {
            let OwnedReplica { volume, project, .. } = replica;
            tracing::warn!(%volume, %project, "a disk is nearly full; snapshots beyond the project's share are given up");
            self.keep_snapshots(volume, as_of, &[]).await
        });
        join_all(removals).await.into_iter().collect()
    }

    /// The snapshots of this node's replica, or `None` if it has no process that supports snapshots.
    pub fn snapshots(&self, volume: ResourceId) -> Option<Vec<HeldSnapshot>> {
        process::find(&self.paths().copy_pid(volume))?;
        Status::read(self.paths(), volume)?.snapshots
    }

    /// Opens a snapshot for reading. Fails with [`io::ErrorKind::NotFound`] if the replica lacks it.
    pub async fn read_snapshot(&self, lineage: Lineage, id: u128, from: Peer) -> io::Result<FrozenVolume> {
        let (node, _) = from;
        if node == self.config.me {
            let stream =
                patience::timeout(REPLY_TIMEOUT, protocol::connect(self.paths(), lineage.volume)).await??;
            return FrozenVolume::open_snapshot(stream, lineage, id).await;
        }
        protocol::read(&self.config.identity, self.config.gate.port(), from, lineage, id).await
    }

    /// Replaces a volume's contents with a snapshot of another volume, and flushes.
    pub async fn write_snapshot(&self, to: Destination, source: &FrozenVolume) -> io::Result<()> {
        transfer::write_snapshot(self.paths(), to, source).await
    }

    /// Replaces a volume's contents with an image that this node has, and flushes.
    pub async fn write_image(&self, to: Destination, format: ImageFormat, digest: Digest) -> io::Result<()> {
        let paths = self.paths().clone();
        let file = self.config.bases.join(format!("{digest}.img"));
        let raw =
            tokio::task::spawn_blocking(move || native::open_raw(&paths, &file, format, digest)).await??;
        transfer::write_file(self.paths(), to, raw.into()).await
    }

    /// Fails as [`Self::revert`] would before its first write, and writes nothing.
    pub async fn check_revert(&self, revert: Revert) -> io::Result<()> {
        let lineage = Lineage { volume: revert.volume, ..Lineage::default() };
        let source = self.read_snapshot(lineage, revert.id, revert.from).await?;
        transfer::plan_revert(self.paths(), revert, &source, &|_| ()).await.map(drop)
    }

    /// Writes the chunks that differ from the snapshot through the head on this node, and flushes. Returns their bytes. After a
    /// failure the volume is partly reverted, and the call can be repeated. `progress` gets the offset that has been reached.
    pub async fn revert(&self, revert: Revert, progress: &(dyn Fn(u64) + Send + Sync)) -> io::Result<u64> {
        let lineage = Lineage { volume: revert.volume, ..Lineage::default() };
        let source = self.read_snapshot(lineage, revert.id, revert.from).await?;
        transfer::revert(self.paths(), revert, &source, progress).await
    }
}
