//! Networks that are bridged to an external network.
//!
//! The pools of such a network's subnets are the addresses that an administrator granted to its project. Ports and address
//! pairs lie in them, and no other pool, floating IP, server or gateway does. The LAN's own router forwards, so nothing but
//! subnets and ports may use the network.

use std::net::IpAddr;

use scp_model::{
    Epoch, Kind, Rejection, ResourceId, ResourceKey, VmId,
    network::{
        egress::TUNNEL_PORT,
        lan::Lan,
        node::Mac,
        options::{AddressPair, AddressPool},
        spec::{ExternalNetwork, Network, Port, Subnet},
    },
    resource::{Of, Resource, Spec},
};

use super::{Draft, invalid};
use crate::State;

impl State {
    /// The external network that a network is bridged to.
    pub fn bridged_to(&self, network: ResourceId) -> Option<ResourceId> {
        self.spec_of::<Network>(network)?.external
    }

    /// The port that a VM's floating IP leads to unless a request names a port. Bridged ports cannot have a
    /// floating IP, so they come last.
    pub fn port_for_floating_ip(&self, vm: VmId) -> Option<ResourceId> {
        let first = self.ports_of(vm).min_by_key(|(_, port)| self.bridged_to(port.network).is_some());
        first.map(|(port, _)| port.id)
    }

    /// The rules that servers enforce for a bridged network.
    pub fn lan_of(&self, network: ResourceId) -> Option<Lan> {
        let external = self.bridged_to(network)?;
        let key = ResourceKey { kind: Kind::Network, id: network };
        let project = self.resources.get(&key)?.project?;
        let vms =
            self.users_of(key).filter_map(|user| self.compute.vms.get(&self.spec_of::<Port>(user.id)?.vm?));
        let listeners =
            self.nodes.values().flat_map(|node| [node.profile.mesh_address, node.profile.api_address]);

        // A rehearsal's VMs have their originals' ids and later epochs. The lowest epoch makes the copies yield the LAN.
        // It also ends the fencing within the city, so any other rebuilt city keeps its epochs.
        let claimed = |epoch: Epoch| if self.backups.lineage.is_rehearsal { Epoch(0) } else { epoch };
        Some(Lan {
            uplink: self.each::<ExternalNetwork>().position(|(resource, _)| resource.id == external)?,
            servers: server_addresses(self).filter(IpAddr::is_ipv4).collect(),
            platform_ports: listeners.map(|address| address.port()).chain([TUNNEL_PORT]).collect(),
            reaches_servers: self.each::<ExternalNetwork>().any(|(_, network)| network.reaches_servers),
            allowed: self.tenancy.projects.get(&project)?.egress.clone(),
            epochs: vms.filter_map(|vm| Some((vm.id, claimed(vm.placement?.epoch)))).collect(),
        })
    }
}

fn server_addresses(state: &State) -> impl Iterator<Item = IpAddr> {
    state.nodes.values().flat_map(|node| {
        let listeners = [node.profile.mesh_address.ip(), node.profile.api_address.ip()];
        listeners.into_iter().chain(node.interfaces.iter().map(|interface| interface.address))
    })
}

/// The bridged networks of all projects. Two external networks may be one LAN, so they are checked together.
fn networks(state: &State) -> impl Iterator<Item = &Resource> {
    let users = state.resources_of(Kind::ExternalNetwork).flat_map(|resource| state.users_of(resource.key()));
    users.filter(|user| user.spec.kind() == Kind::Network)
}

/// The address pools that administrators have granted to bridged networks, each with its subnet.
pub(super) fn pools(state: &State) -> Vec<(ResourceId, AddressPool)> {
    let subnets = networks(state).flat_map(|network| state.subnets_by_id(network.id));
    subnets.flat_map(|(id, subnet)| subnet.options.pools.iter().map(move |pool| (id, *pool))).collect()
}

/// Whether a port of another bridged network has this hardware address.
pub(super) fn has_mac(state: &State, network: ResourceId, mac: Mac) -> bool {
    state.bridged_to(network).is_some()
        && networks(state).any(|other| state.derived.resources.macs.contains_key(&(other.id, mac)))
}

pub(super) fn check_user(state: &State, spec: &Spec) -> Result<(), Rejection> {
    if matches!(spec, Spec::Subnet(_) | Spec::Port(_)) {
        return Ok(());
    }

    let is_bridged = |key: &ResourceKey| key.kind == Kind::Network && state.bridged_to(key.id).is_some();
    match spec.uses().into_iter().find(is_bridged).and_then(|key| state.resources.get(&key)) {
        None => Ok(()),
        Some(network) => Err(invalid(
            "network",
            format!("{} is bridged to an external network, and holds only ports of VMs", network.name),
        )),
    }
}

pub(super) fn check_network(draft: &Draft<'_>, asked: &Network) -> Result<(), Rejection> {
    if draft.own::<Network>().is_some_and(|before| before.external != asked.external) {
        return Err(invalid("external_network", "cannot change: create another network"));
    }
    if asked.external.is_some() && asked.has_no_port_security {
        return Err(invalid("port_security", ALWAYS_SECURED));
    }
    Ok(())
}

const ALWAYS_SECURED: &str = "cannot be switched off on a network that is bridged to an external network";

/// The gateway of the external network, if it is in the subnet.
pub(super) fn gateway(state: &State, subnet: &Subnet) -> Option<IpAddr> {
    let gateway = state.spec_of::<ExternalNetwork>(state.bridged_to(subnet.network)?)?.gateway?;
    let gateway = IpAddr::V4(gateway);
    subnet.range.contains(gateway).then_some(gateway)
}

pub(super) fn check_subnet(state: &State, draft: &Draft<'_>, subnet: &Subnet) -> Result<(), Rejection> {
    let external = state.bridged_to(subnet.network).and_then(|id| state.spec_of::<ExternalNetwork>(id));
    let Some(external) = external else { return Ok(()) };
    if !subnet.range.overlaps(external.range) {
        let why = format!("{} does not overlap the external network, {}", subnet.range, external.range);
        return Err(invalid("range", why));
    }

    let own = &subnet.options.pools;
    if own.is_empty() {
        let why = "a bridged network needs pools: the addresses of the LAN that the project may use";
        return Err(invalid("pools", why));
    }

    let gateways = state.each::<ExternalNetwork>().filter_map(|(_, network)| network.gateway);
    let gateways = gateways.map(|at| (IpAddr::V4(at), "a gateway"));
    let floating = state.derived.resources.floating.keys().map(|(_, at)| (IpAddr::V4(*at), "a floating IP"));
    let servers = server_addresses(state).map(|at| (at, "a server's address"));
    let mut taken = servers.chain(gateways).chain(floating);
    if let Some((at, what)) = taken.find(|(at, _)| is_in(own, *at)) {
        return Err(invalid("pools", format!("{at} is {what}; leave it out")));
    }

    let overlaps =
        |other: &AddressPool| own.iter().any(|pool| pool.first <= other.last && other.first <= pool.last);
    if let Some((_, other)) = pools(state).iter().find(|(id, other)| *id != draft.id && overlaps(other)) {
        return Err(invalid("pools", format!("{other} is granted to another bridged network")));
    }

    let users = state.users_of(ResourceKey { kind: Kind::Network, id: subnet.network });
    for (resource, port) in users.filter_map(|user| Some((user, Port::of(&user.spec)?))) {
        if let Some(at) = addresses(port).find(|at| subnet.range.contains(*at) && !is_in(own, *at)) {
            return Err(invalid(
                "pools",
                format!("port {} has {at}, which would be in no pool", resource.name),
            ));
        }
    }

    Ok(())
}

fn is_in(pools: &[AddressPool], address: IpAddr) -> bool {
    pools.iter().any(|pool| pool.contains(address))
}

fn addresses(port: &Port) -> impl Iterator<Item = IpAddr> {
    let pairs = port.options.address_pairs.iter().map(|pair| pair.range.first());
    port.addresses.iter().copied().chain(pairs)
}

pub(super) fn check_port(state: &State, port: &Port) -> Result<(), Rejection> {
    if state.bridged_to(port.network).is_none() {
        return Ok(());
    }
    if port.options.has_no_port_security {
        return Err(invalid("port_security", ALWAYS_SECURED));
    }

    let is_plain = |pair: &AddressPair| pair.range.single().is_some() && pair.mac.is_none();
    if !port.options.address_pairs.iter().all(is_plain) {
        return Err(invalid("address_pairs", "on a bridged network, a pair is one address without a MAC"));
    }

    match addresses(port).find_map(|at| refusal(state, port.network, at)) {
        None => Ok(()),
        Some(why) => Err(invalid("addresses", why)),
    }
}

/// Why a port of the network may not use the address.
pub(super) fn refusal(state: &State, network: ResourceId, address: IpAddr) -> Option<String> {
    state.bridged_to(network)?;
    let granted: Vec<_> =
        state.subnets_of(network).flat_map(|subnet| subnet.options.pools.iter().copied()).collect();
    if is_in(&granted, address) {
        return None;
    }

    let granted: Vec<_> = granted.iter().map(ToString::to_string).collect();
    Some(format!(
        "{address} is not granted to this network, which has {}; an administrator changes the pools of its subnet",
        if granted.is_empty() { "no pool".into() } else { granted.join(", ") }
    ))
}
