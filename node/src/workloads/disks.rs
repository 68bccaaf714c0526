//! Lists and adds a server's disks for volumes, on an administrator's request from any node.

use std::sync::Arc;

use anyhow::{Context, Result};
use scp_model::{
    DiskId,
    node::disk::{Device, DiskSeen, DiskSource},
};
use scp_volume::Volumes;

use crate::consensus::proposer::Proposer;

const NO_VOLUMES: &str = "this server runs no VMs, and keeps no volumes";

/// The disks of this server.
pub async fn devices(volumes: Option<&Arc<Volumes>>) -> Result<Vec<Device>> {
    Ok(volumes.context(NO_VOLUMES)?.devices().await?)
}

/// Formats an unused disk of this server. The work finishes even if the caller stops waiting.
pub async fn add(
    volumes: Option<Arc<Volumes>>,
    proposer: &Proposer,
    device: String,
    disk: DiskId,
) -> Result<(DiskId, DiskSeen)> {
    let volumes = volumes.context(NO_VOLUMES)?;
    let known = proposer.published.state().disks_on(proposer.me()).map(|(disk, _)| disk).collect();
    let adding = tokio::spawn(async move { volumes.add_disk(&device, disk, &known).await });
    Ok(adding.await??)
}

/// Attaches a LUN or a logical volume as a disk of this server.
pub async fn attach(
    volumes: Option<Arc<Volumes>>,
    proposer: &Proposer,
    source: DiskSource,
    disk: DiskId,
) -> Result<(DiskId, DiskSeen)> {
    let volumes = volumes.context(NO_VOLUMES)?;
    let known = proposer.published.state().disks_on(proposer.me()).map(|(disk, _)| disk).collect();
    let adding = tokio::spawn(async move { volumes.attach_disk(&source, disk, &known).await });
    Ok(adding.await??)
}
