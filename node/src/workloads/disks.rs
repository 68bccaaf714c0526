//! Disks of servers for volumes, as an administrator asks for them from any node.

use std::{sync::Arc, time::Duration};

use scp_api::cluster::{AddedDisk, ClusterError};
use scp_mesh::Lane;
use scp_model::{
    Command, DiskId, NodeId,
    command::RemoveDisk,
    disk::{Device, DiskSeen},
};
use scp_volume::Volumes;

use crate::{
    cluster_access::ClusterAccess,
    cluster_errors::{internal, unreachable},
    proposer::Proposer,
    wire::{self, Ask},
};

const NO_VOLUMES: &str = "this server runs no VMs, and keeps no volumes";
/// To format the largest disk takes some seconds, and an answer to the user is still possible.
const FORMAT_TIMEOUT: Duration = Duration::from_secs(25);

/// The disks that a node has.
pub async fn of_node(access: &ClusterAccess, node: NodeId) -> Result<Vec<Device>, ClusterError> {
    let told: Result<Vec<Device>, String> = if node == access.proposer.me() {
        devices(access.engines.volumes.as_ref()).await
    } else {
        wire::unpack(Lane::Forward, &access.ask(node, &Ask::Devices).await?).map_err(internal)?
    };
    told.map_err(|why| ClusterError::Refused { why })
}

/// Has a node format an unused disk of its own.
pub async fn add_to(
    access: &ClusterAccess,
    node: NodeId,
    (device, disk): (&str, DiskId),
) -> Result<AddedDisk, ClusterError> {
    let (proposer, device) = (&access.proposer, device.to_owned());
    // Before anything is formatted: can the city take note of it?
    let note = Command::RemoveDisk(RemoveDisk { node, disk });
    proposer.release.admits(&note, &proposer.published.state(), proposer.clock.now())?;
    let added = if node == proposer.me() {
        add(access.engines.volumes.clone(), proposer, (device, disk)).await
    } else {
        let ask = wire::pack(&Ask::AddDisk { device, disk }).map_err(internal)?;
        let answer = proposer.transport.request(node, Lane::Forward, ask, FORMAT_TIMEOUT).await;
        let answer = answer.map_err(|error| unreachable(node, error))?;
        wire::unpack(Lane::Forward, &answer).map_err(internal)?
    };
    added.map_err(|why| ClusterError::Refused { why })
}

/// The disks of this server.
pub async fn devices(volumes: Option<&Arc<Volumes>>) -> Result<Vec<Device>, String> {
    volumes.ok_or(NO_VOLUMES)?.devices().await
}

/// Formats an unused disk of this server. It is finished also when nobody waits for it any more.
pub async fn add(
    volumes: Option<Arc<Volumes>>,
    proposer: &Proposer,
    (device, disk): (String, DiskId),
) -> Result<(DiskId, DiskSeen), String> {
    let volumes = volumes.ok_or(NO_VOLUMES)?;
    let known = proposer.published.state().disks_on(proposer.me()).map(|(disk, _)| disk).collect();
    let adding = tokio::spawn(async move { volumes.add_disk(&device, (disk, &known)).await });
    adding.await.map_err(|error| error.to_string())?
}
