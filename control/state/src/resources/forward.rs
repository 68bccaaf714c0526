//! Port forwarding from floating IPs to ports of VMs.
//!
//! ```text
//! client ─▶ entrance: answers for the address ── the project's own network ─▶ VM, wherever it runs
//! ```
//! One node forwards for all networks of a router, so that the VMs' replies return through the router alone. That node is
//! derived from the nodes that are up: it needs no election, and exists as long as one server remains.

use std::collections::BTreeSet;

use scp_model::{
    Kind, NodeId, Rejection, ResourceId, ResourceKey,
    network::{
        node::Duty,
        spec::{FloatingIp, Port, PortForward},
    },
    node::Node,
    resource::{Of, Resource},
    texts,
};

use super::{Draft, external::can_be_reached, invalid};
use crate::State;

/// Maximum forwards per address: far more than a host has services, yet few enough to read.
const FORWARDS_MAX: usize = 200;

/// Checks that a floating IP leads entirely to one VM, or forwards ports to VMs that one router reaches.
pub(super) fn check(state: &State, draft: &Draft<'_>, asked: &FloatingIp) -> Result<(), Rejection> {
    if asked.forwards.is_empty() {
        return Ok(());
    }

    if asked.port.is_some() {
        let key = ResourceKey { kind: Kind::FloatingIp, id: draft.id };
        let name = match state.resources.get(&key) {
            Some(resource) => resource.name.to_string(),
            None => draft.id.to_string(),
        };

        let is_whole = draft.own::<FloatingIp>().is_some_and(|before| before.port.is_some());
        let why = if is_whole {
            "leads to one VM with all its ports; to forward single ones, take it from that VM first"
        } else {
            "forwards ports to VMs; to give it to one VM with all its ports, end that first"
        };
        return Err(invalid("vm", format!("{name} {why}: scpctl floating-ip detach {name}")));
    }

    if asked.forwards.len() > FORWARDS_MAX {
        let what = "forwarded ports of one floating address".into();
        return Err(Rejection::LimitReached { what, limit: FORWARDS_MAX as u64 });
    }
    if asked.forwards.iter().any(|forward| forward.number == 0 || forward.to_number == 0) {
        return Err(invalid("forward", texts::ports_numbers_from_1_to()));
    }

    let own: BTreeSet<_> = asked.forwards.iter().map(|forward| (forward.protocol, forward.number)).collect();
    if own.len() < asked.forwards.len() {
        return Err(invalid("forward", texts::port_leads_one_vm_only()));
    }

    asked.forwards.iter().try_for_each(|forward| can_be_reached(state, draft, forward.port))?;
    let joined: BTreeSet<_> =
        networks(state, asked).into_iter().map(|network| state.joined_by(network)).collect();
    match joined.len() {
        0 | 1 => Ok(()),
        _ => Err(invalid(
            "forward",
            "one address leads to VMs whose networks are joined; join them: scpctl router connect default NETWORK",
        )),
    }
}

/// The networks into which a floating IP forwards.
fn networks(state: &State, floating: &FloatingIp) -> BTreeSet<ResourceId> {
    let ports = floating.forwards.iter().filter_map(|forward| state.spec_of::<Port>(forward.port));
    ports.map(|port| port.network).collect()
}

/// Finds a floating IP that forwards to several of a router's networks, and would break if only the networks
/// in `left` stayed connected to the router.
pub(super) fn parted<'a>(
    state: &'a State,
    before: &BTreeSet<ResourceId>,
    left: &BTreeSet<ResourceId>,
) -> Option<&'a Resource> {
    let mut all = state.each::<FloatingIp>();
    let found = all.find(|(_, floating)| {
        let networks = networks(state, floating);
        networks.len() > 1 && networks.is_subset(before) && !networks.is_subset(left)
    });
    found.map(|(resource, _)| resource)
}

impl State {
    /// The network's router, or the network itself if it has none.
    pub fn joined_by(&self, network: ResourceId) -> ResourceKey {
        let alone = ResourceKey { kind: Kind::Network, id: network };
        self.router_of(network).map_or(alone, |(router, _)| router.key())
    }

    /// The floating IPs that forward to a port of a VM, each with its forward.
    pub fn forwarded_by(&self, port: ResourceId) -> impl Iterator<Item = (&Resource, &PortForward)> {
        let id = ResourceId::from_u128;
        let by = self.derived.resources.forwarded_by.range((port, id(0))..=(port, id(u128::MAX)));
        let by = by.filter_map(|(_, id)| {
            let floating = self.resources.get(&ResourceKey { kind: Kind::FloatingIp, id: *id })?;
            Some((&**floating, FloatingIp::of(&floating.spec)?))
        });

        by.flat_map(move |(resource, floating)| {
            let there = floating.forwards.iter().filter(move |forward| forward.port == port);
            there.map(move |forward| (resource, forward))
        })
    }

    /// The floating IPs that forward ports, each with the router or network that joins their VMs.
    pub fn forwarding(&self) -> impl Iterator<Item = (ResourceKey, &Resource, &FloatingIp)> {
        self.each::<FloatingIp>().filter_map(|(resource, floating)| {
            let network = self.spec_of::<Port>(floating.forwards.first()?.port)?.network;
            Some((self.joined_by(network), resource, floating))
        })
    }

    /// The node through which external clients reach `to`: a database, a load balancer's VIP port, or
    /// networks with port forwards. Any node that can run VMs could take this role.
    pub fn entrance(&self, to: ResourceId) -> Option<NodeId> {
        let first = self.nodes_up().min_by_key(|node| {
            let is_banned = self.is_vip_banned(to, node);
            let is_unfit = !node.profile.compute.runs_vms();
            (is_banned, self.dead_uplinks(to, node), node.draining, is_unfit, draw(to, node))
        });
        first.map(|node| node.id)
    }

    /// What a node does for the external address of a database or a VIP port. A node stands by if one drain, or the end of
    /// one, can move the address to it or has moved the address away from it.
    pub fn duty(&self, to: ResourceId, me: NodeId) -> Option<Duty> {
        if self.entrance(to) == Some(me) {
            return Some(Duty::Active);
        }

        let is_fit = |node: &&Node| node.profile.compute.runs_vms() && !self.is_vip_banned(to, node);
        let rank = |node: &Node| (self.dead_uplinks(to, node), draw(to, node));
        let own = self.nodes_up().filter(is_fit).find(|node| node.id == me)?;
        let ahead = self.nodes_up().filter(is_fit).filter(|node| !node.draining && rank(node) < rank(own));
        (ahead.count() < 2).then_some(Duty::Standby)
    }

    /// The number of external networks that lead to `to`, and that the node is cut off from.
    fn dead_uplinks(&self, to: ResourceId, node: &Node) -> usize {
        let dead = node.uplinks.keys().filter(|external| self.must_avoid_uplink(node.id, **external));
        dead.filter(|external| self.is_entered_from(to, **external)).count()
    }
}

/// Spreads the entrances over the nodes.
fn draw(to: ResourceId, node: &Node) -> u64 {
    node.id.0 ^ (to.0.as_u128() as u64)
}
