//! Lists the guests on this node that have a share mounted.
//!
//! The node's router accepts their connections in the namespace of the share's network. An NFS 4.1 client keeps its connection
//! for as long as the share is mounted, because it has to renew its lease.

use std::net::{IpAddr, SocketAddr};

use anyhow::Result;
use scp_agent::network::networks_here;
use scp_model::{
    ResourceId,
    volume::{NFS_PORT, Volume},
};
use tokio::process::Command;

use crate::consensus::proposer::Proposer;

pub(super) async fn list(proposer: &Proposer, id: ResourceId) -> Result<Vec<IpAddr>> {
    let state = proposer.published.state();
    let share = state.spec_of::<Volume>(id).and_then(|volume| volume.share).unwrap_or_default();
    let router =
        networks_here(&state, proposer.me()).into_iter().find(|(network, _)| Some(*network) == share.network);
    let Some((_, router)) = router else { return Ok(Vec::new()) };
    let Some(address) = share.address else { return Ok(Vec::new()) };

    let mut ss = Command::new("ss");
    ss.args(["--net", &router.namespace(), "--no-header", "--tcp", "--numeric"]);
    ss.args(["state", "established", "src", &format!("{address}:{NFS_PORT}")]);
    let listing = scp_host::program::run(&mut ss).await?;

    let peers = listing.lines().filter_map(|line| line.split_whitespace().last()?.parse::<SocketAddr>().ok());
    Ok(peers.map(|peer| peer.ip().to_canonical()).collect())
}
