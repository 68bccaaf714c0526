//! Rediscovers members whose address changed (a new switch, DHCP, another network), even if all changed together.
//!
//! ```text
//!   no connection to a member? try these addresses in turn:
//!     from the state ─▶ given by hand ─▶ from other members' connections ─▶ from resolving its name
//! ```
//! A peer must prove its key, so a wrong guess is harmless. Once a majority is connected, each member reports
//! its new address (see [`crate::peers::profile`]).
//!
//! If the server loses its own address, `scpd` exits, and the service manager restarts it with the new address.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::ErrorKind,
    net::{IpAddr, SocketAddr, ToSocketAddrs, UdpSocket},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use futures::future::join_all;
use scp_mesh::Mesh;
use scp_model::{NodeId, node::Node};
use tokio::time::{Instant, timeout};

use crate::{
    consensus::proposer::Proposer,
    peers::wire::{self, GetWhereabouts},
    startup::services::Service,
};

/// Interval between attempts, which leaves time to dial the previous address.
const INTERVAL: Duration = Duration::from_secs(3);
const ASK_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of missing members searched for at a time. Their names are resolved concurrently, and each
/// lookup may wait for a server that is also down.
const MISSING_MAX: usize = 8;
/// How long this server may lack its own address before `scpd` restarts. Renewing a DHCP lease can remove the
/// address briefly.
const WITHOUT_ADDRESS_MAX: Duration = Duration::from_secs(30);

/// Returns the members' addresses, taken from their open connections.
pub type Whereabouts = Arc<dyn Fn() -> Vec<(NodeId, SocketAddr)> + Send + Sync>;

/// Searches for members that this node cannot reach.
pub struct Finder {
    pub mesh: Mesh,
    pub proposer: Proposer,
    /// Addresses that were entered manually.
    manual: Mutex<BTreeMap<NodeId, SocketAddr>>,
}

/// The service that runs a [`Finder`].
pub struct PeerAddresses {
    finder: Arc<Finder>,
    own: IpAddr,
    /// When this server last had its own address.
    had_address_at: Instant,
    /// How many addresses were tried for each missing member.
    turns: BTreeMap<NodeId, usize>,
}

impl Service for PeerAddresses {
    const NAME: &str = "peer-addresses";

    async fn wait_until_ready(&mut self) {
        self.wait().await;
    }

    async fn reconcile(&mut self) -> anyhow::Result<()> {
        if is_here(self.own) {
            self.had_address_at = Instant::now();
        } else if self.had_address_at.elapsed() >= WITHOUT_ADDRESS_MAX {
            // End the process. The next start uses the server's new address.
            panic!("this server has no longer the address {}", self.own);
        }

        self.finder.find_missing(&mut self.turns).await;
        Ok(())
    }

    async fn wait(&mut self) {
        tokio::time::sleep(INTERVAL).await;
    }
}

impl Finder {
    pub fn new(mesh: Mesh, proposer: Proposer) -> Self {
        Self { mesh, proposer, manual: Mutex::default() }
    }

    /// Sets a member's address, as given by an administrator.
    pub fn set_address(&self, node: NodeId, address: SocketAddr) {
        self.manual.lock().unwrap_or_else(PoisonError::into_inner).insert(node, address);
        self.mesh.set_address(node, Some(address));
    }

    /// Creates the service. `own` is the address at which this server listens.
    pub fn service(self: Arc<Self>, own: IpAddr) -> PeerAddresses {
        PeerAddresses { finder: self, own, had_address_at: Instant::now(), turns: BTreeMap::new() }
    }

    async fn find_missing(&self, turns: &mut BTreeMap<NodeId, usize>) {
        let state = self.proposer.published.state();
        let me = self.proposer.me();
        let connected: BTreeSet<NodeId> = self.mesh.connected().into_iter().collect();
        let is_missing = |node: &&Node| node.id != me && !connected.contains(&node.id);
        let missing: Vec<&Node> = state.nodes.values().filter(is_missing).take(MISSING_MAX).collect();
        turns.retain(|node, _| !connected.contains(node));

        if missing.is_empty() {
            return;
        }

        let heard = self.query_addresses(&connected).await;
        let lookups = missing.into_iter().map(|node| self.find_candidates(node, &heard));
        for (node, candidates) in join_all(lookups).await {
            // Each round tries the next candidate.
            let turn = turns.entry(node).or_default();
            self.mesh.set_address(node, Some(candidates[*turn % candidates.len()]));
            *turn += 1;
        }
    }

    /// Asks the reachable nodes at which addresses they are connected to the others.
    async fn query_addresses(&self, connected: &BTreeSet<NodeId>) -> Vec<(NodeId, SocketAddr)> {
        let answers = join_all(connected.iter().take(MISSING_MAX).map(async |node| {
            wire::call(&*self.proposer.transport, *node, GetWhereabouts {}, ASK_TIMEOUT).await.ok()
        }));
        answers.await.into_iter().flatten().flatten().collect()
    }

    /// Returns the candidate addresses of a node, most likely first. The list is never empty.
    async fn find_candidates(
        &self,
        node: &Node,
        heard: &[(NodeId, SocketAddr)],
    ) -> (NodeId, Vec<SocketAddr>) {
        let known = node.profile.mesh_address;
        let manual = self.manual.lock().unwrap_or_else(PoisonError::into_inner).get(&node.id).copied();
        let heard = heard.iter().filter(|(id, _)| *id == node.id).map(|(_, address)| *address);
        let mut candidates = vec![known];
        if let Some(address) = manual {
            candidates.push(address);
        }
        candidates.extend(heard);

        let name = node.profile.name.to_string();
        let port = known.port();
        let looked_up = tokio::task::spawn_blocking(move || (name.as_str(), port).to_socket_addrs());
        if let Ok(Ok(Ok(resolved))) = timeout(ASK_TIMEOUT, looked_up).await {
            candidates.extend(resolved.filter(|address| !address.ip().is_loopback()));
        }

        let mut seen = BTreeSet::new();
        candidates.retain(|address| seen.insert(*address));
        (node.id, candidates)
    }
}

/// Whether an interface has the address.
fn is_here(address: IpAddr) -> bool {
    match UdpSocket::bind((address, 0)) {
        Err(error) => error.kind() != ErrorKind::AddrNotAvailable,
        Ok(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_no_interface_has_is_noticed() {
        assert!(is_here([127, 0, 0, 1].into()));
        assert!(!is_here([192, 0, 2, 1].into()), "TEST-NET-1 is nobody's");
    }
}
