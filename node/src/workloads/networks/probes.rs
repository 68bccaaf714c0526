//! Runs the network driver's probes. Verdicts about uplinks go into the state, because they decide where
//! addresses are placed; blocked paths are gossiped.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
    sync::{Arc, PoisonError},
};

use scp_backend::server_health::ServerProblem;
use scp_model::{
    NodeId, Report, ResourceId, Text,
    network::{
        node::Uplink,
        spec::ExternalNetwork,
        tunnel::{TunnelBackEnd, TunnelEncryption},
        uplink::UplinkState,
    },
    node::Node,
};
use scp_network::{Blocked, PROBE_INTERVAL, ProbeRound};
use scp_state::State;
use tokio::{sync::watch, time::Instant};

use super::{TenantNetworks, report};
use crate::{
    consensus::{freshness, proposer::Proposer},
    startup::services::Service,
    texts,
};

pub struct NetworkProbes {
    pub networks: Arc<TenantNetworks>,
    pub proposer: Proposer,
    pub fresh: watch::Receiver<Option<Instant>>,
}

impl Service for NetworkProbes {
    const NAME: &str = "network-probes";

    async fn reconcile(&mut self) -> anyhow::Result<()> {
        let Some(order) = self.networks.applied.borrow().clone() else { return Ok(()) };
        let peers = tunnel_peers(&self.proposer.published.state(), self.proposer.me());
        let uplinks = order.uplinks.clone();
        let is_current = freshness::is_caught_up(&self.fresh);
        let probed = self.networks.driver.probe(ProbeRound { order, is_current, peers }).await?;
        self.networks.blocked.send_replace(probed.blocked);

        if is_current {
            self.report_uplinks(&uplinks, &probed.uplinks);
        }

        Ok(())
    }

    async fn wait(&mut self) {
        tokio::time::sleep(PROBE_INTERVAL).await;
    }
}

impl NetworkProbes {
    fn report_uplinks(&self, uplinks: &[Uplink], verdicts: &[Option<UplinkState>]) {
        let state = self.proposer.published.state();
        let Some(node) = state.nodes.get(&self.proposer.me()) else { return };

        let mut current = BTreeMap::new();
        for (resource, external) in state.each::<ExternalNetwork>() {
            let position = uplinks.iter().position(|uplink| uplink.range == external.range);
            let probed = position.and_then(|position| verdicts[position]);
            let reported = node.uplinks.get(&resource.id).copied();
            if let Some(verdict) = probed.or(reported) {
                current.insert(resource.id, verdict);
            }
        }

        if current != node.uplinks {
            report(&self.proposer, Report::Uplinks(current));
        }
    }
}

/// Returns the peers whose tunnels are probed. Nodes of release 0.3 are excluded, because they send no
/// probes. So are nodes with Open vSwitch's userspace datapath, which bypasses the rule that receives probes.
/// Nodes that lack WireGuard while encryption is on get a separate warning instead.
fn tunnel_peers(state: &State, me: NodeId) -> BTreeSet<IpAddr> {
    let takes_part = |node: &&Node| {
        node.tunnels.as_ref().is_some_and(|tunnels| tunnels.back_end != TunnelBackEnd::OvsUserspace)
            && (node.wireguard_key().is_some() || state.tunnel_encryption() != TunnelEncryption::On)
    };
    if state.nodes.get(&me).filter(takes_part).is_none() {
        return BTreeSet::new();
    }

    state.nodes_up().filter(takes_part).map(|node| node.profile.mesh_address.ip()).collect()
}

impl TenantNetworks {
    /// Why the last desired state could not be applied in full.
    pub fn trouble(&self) -> Option<String> {
        self.in_force.borrow().trouble.clone()
    }

    /// Fails unless this node serves a floating IP of an external network. If `external` is `None`, the
    /// address is that of the applications' router.
    pub fn check_address(&self, external: Option<ResourceId>, address: Ipv4Addr) -> Result<(), Text> {
        let published = self.published.read().unwrap_or_else(PoisonError::into_inner).clone();
        let fault = published.and_then(|published| {
            let state = published.state();
            let me = state.nodes.values().find(|node| node.profile.mesh_address.ip() == self.own_address)?;
            let network = external.or(state.app_settings().address.map(|(network, _)| network))?;
            state.uplink_fault(me.id, network)
        });

        if fault.is_some() {
            return Err(texts::uplink_server_down());
        }
        // A deferred address has its own warning, and must not fail the restore of a trial.
        if !self.driver.holds(address) && !self.driver.deferred().contains(&address) {
            return Err(texts::server_has_not_configured_or());
        }
        Ok(())
    }

    /// The paths that the last probes found blocked, and the addresses that are left to another machine.
    pub fn problems(&self) -> Vec<ServerProblem> {
        let problem = |blocked| match blocked {
            Blocked::Forwarding { chain } => ServerProblem::ForwardingBlocked { chain },
            Blocked::Resolver { chain } => ServerProblem::ResolverBlocked { chain },
            Blocked::Tunnel { from, is_size_limited: true, .. } => ServerProblem::TunnelMtu { from },
            Blocked::Tunnel { from, chain, .. } => ServerProblem::TunnelBlocked { from, chain },
        };

        let addresses = self.driver.deferred();
        let count = addresses.len();
        let deferred = addresses.first().map(|&first| ServerProblem::AddressesDeferred { first, count });
        self.blocked.borrow().iter().cloned().map(problem).chain(deferred).collect()
    }
}
