//! Replaces heads and replicas' processes after an upgrade: they outlive `scpd`, so they run the old binary.
//!
//! Each head is closed gracefully, and the city grants a new one. A volume's replicas [are replaced](replace) in turn: each
//! waits until those before it run again. The replicas stay in sync, and the guest waits meanwhile.

use std::{io, net::SocketAddr, time::Duration};

use scp_host::{patience, supervisor::Supervised};
use scp_model::ResourceId;
use tokio::io::AsyncWriteExt;

use super::Volumes;
use crate::{gate, head::orders, native::replace, paths::volumes_in, snapshots::Peer, store::off_runtime};

/// Timeout for asking another node's gateway, which answers without reading a disk.
const ANSWERED_WITHIN: Duration = Duration::from_secs(2);

impl Volumes {
    /// Volumes whose heads here run another program than the installed one.
    pub fn old_heads(&self) -> Vec<ResourceId> {
        let is_old = |volume| Supervised::at(self.head_pid(volume)).is_outdated(&self.config.program);
        let mut volumes = volumes_in(&self.paths().run).unwrap_or_default();
        volumes.retain(|volume| self.paths().head_socket(*volume).exists() && is_old(*volume));
        volumes
    }

    /// Closes the head, unless it is waiting for a replica. Call it only on a node that can reach the city,
    /// because the guest's I/O waits until the city grants a new head.
    pub async fn replace_head(&self, volume: ResourceId) -> io::Result<()> {
        let _turn = self.heads.write().await;
        let said = orders::ask(&self.paths().head_socket(volume)).await?;
        if said.sync.is_ready && said.sync.lost.is_empty() {
            tracing::info!(%volume, release = said.software, "a head from before the upgrade is replaced");
            self.end_head(volume, said.epoch).await?;
        }
        Ok(())
    }

    /// Volumes whose replicas here have a process of their own that runs another program than the installed one.
    pub fn old_replicas(&self) -> Vec<ResourceId> {
        let mut volumes = volumes_in(&self.paths().run).unwrap_or_default();
        volumes.retain(|volume| replace::is_due(self.paths(), *volume, &self.config.program));
        volumes
    }

    /// Replaces the replica's process. Fails, and changes nothing, until the volume's replicas on the `earlier` nodes
    /// have been replaced. Call it only on a node that can reach the city and has the volume's key, because the agent
    /// may have to start the replica.
    pub async fn replace_replica(&self, volume: ResourceId, earlier: &[Peer]) -> io::Result<()> {
        for &(node, ip) in earlier {
            let asked = Box::pin(self.ensure_replaced_on((node, ip), volume));
            let answer = patience::timeout(ANSWERED_WITHIN, asked).await?;
            answer.map_err(|error| io::Error::other(format!("the replica on {node} is first: {error}")))?;
        }

        let paths = self.paths().clone();
        let program = self.config.program.clone();
        off_runtime(async move { replace::run(&paths, volume, &program).await }).await
    }

    async fn ensure_replaced_on(&self, peer: Peer, volume: ResourceId) -> io::Result<()> {
        let (node, address) = peer;
        let address = SocketAddr::new(address, self.config.gate.port());
        let mut stream = gate::reach(&self.config.identity, node, address).await?;

        stream.write_all(format!("replaced {volume}\n").as_bytes()).await?;
        stream.flush().await?;
        gate::answer(&mut stream).await
    }
}
