//! Replaces heads after an upgrade: they outlive `scpd`, so they run the old binary. Each head is closed gracefully, and the
//! city grants a new one. The replicas stay in sync, and the guest waits meanwhile.

use std::io;

use scp_host::supervisor::Supervised;
use scp_model::ResourceId;

use super::Volumes;
use crate::{head::orders, paths::volumes_in};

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
}
