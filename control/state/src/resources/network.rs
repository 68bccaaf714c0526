//! Networks and routers.

use std::collections::BTreeSet;

use scp_model::{
    Kind, Rejection, ResourceId, ResourceKey,
    network::{
        IpRange,
        node::NetNumber,
        spec::{Network, Port, Router, Subnet},
    },
    resource::{Of, Resource},
    texts,
};

use super::{Draft, bridged, forward, inside, invalid};
use crate::State;

/// Maximum number of networks that one router joins.
const NETWORKS_MAX: usize = 32;

/// Chooses the number of a new network or router: one above the highest in use or, once the maximum is
/// reached, the lowest unused number.
fn next_number(state: &State) -> Result<NetNumber, Rejection> {
    let given = &state.derived.resources.numbers;
    let last = given.get_max().map_or(0, |(number, _)| number.0);
    if last < NetNumber::MAX.0 {
        return Ok(NetNumber(last + 1));
    }

    let mut gaps = (1..).zip(given.keys()).filter(|(expected, given)| given.0 != *expected);
    let gap = gaps.next().map(|(expected, _)| NetNumber(expected));
    gap.ok_or(Rejection::LimitReached { what: "networks and routers".into(), limit: NetNumber::MAX.0.into() })
}

pub(super) fn network(state: &State, draft: &Draft<'_>, asked: Network) -> Result<Network, Rejection> {
    bridged::check_network(draft, &asked)?;
    let number = match draft.own::<Network>().and_then(|network| network.number) {
        Some(number) => number,
        None => next_number(state)?,
    };
    Ok(Network { number: Some(number), ..asked })
}

/// Checks that a range does not overlap another network behind the same router.
pub(super) fn no_overlap(
    state: &State,
    others: impl Iterator<Item = ResourceId>,
    range: IpRange,
) -> Result<(), Rejection> {
    let mut ranges = others.flat_map(|network| subnets(state, network));
    match ranges.find(|other| other.range.overlaps(range)) {
        None => Ok(()),
        Some(other) => Err(invalid("range", texts::overlaps_behind_same_router(&range, &other.range))),
    }
}

pub(crate) fn subnets(state: &State, network: ResourceId) -> impl Iterator<Item = &Subnet> {
    state.users_of(ResourceKey { kind: Kind::Network, id: network }).filter_map(|user| Subnet::of(&user.spec))
}

pub(super) fn validate_router(state: &State, draft: &Draft<'_>, asked: Router) -> Result<Router, Rejection> {
    if asked.networks.len() > NETWORKS_MAX {
        return Err(Rejection::LimitReached {
            what: "networks of one router".into(),
            limit: NETWORKS_MAX as u64,
        });
    }

    for (at, network) in asked.networks.iter().enumerate() {
        if let Some((other, _)) = state.router_of(*network).filter(|(other, _)| other.id != draft.id) {
            return Err(invalid("networks", format!("router {} has network {network} already", other.name)));
        }
        for subnet in subnets(state, *network) {
            let earlier_networks = asked.networks.iter().take(at).copied();
            no_overlap(state, earlier_networks, subnet.range)?;
        }
    }

    let before = draft.own::<Router>();
    let parted = before.and_then(|before| forward::parted(state, &before.networks, &asked.networks));
    if let Some(floating) = parted {
        let why = "forwards ports to several networks behind it; end that first: scpctl floating-ip detach";
        return Err(invalid("networks", format!("floating address {0} {why} {0}", floating.name)));
    }

    check_interfaces(state, &asked)?;
    inside::check_routes(state, draft, &asked)?;

    let number = match before.and_then(|router| router.number) {
        Some(number) => number,
        None => next_number(state)?,
    };
    Ok(Router { number: Some(number), ..asked })
}

fn check_interfaces(state: &State, router: &Router) -> Result<(), Rejection> {
    for (id, port) in &router.options.interfaces {
        let subnet = state.spec_of::<Subnet>(*id).filter(|subnet| router.networks.contains(&subnet.network));
        let subnet =
            subnet.ok_or_else(|| invalid("subnets", format!("{id} is in no network of the router")))?;

        match port {
            None if subnet.options.has_no_gateway => {
                return Err(invalid("subnets", format!("{} has no gateway", subnet.range)));
            }
            Some(port) if !can_be_interface(state, *port, subnet) => {
                return Err(invalid("subnets", format!("port {port} is in use, or not in {}", subnet.range)));
            }
            Some(_) | None => {}
        }
    }
    Ok(())
}

/// Whether a port is unused, and has an address in the subnet.
fn can_be_interface(state: &State, id: ResourceId, subnet: &Subnet) -> bool {
    let Some(port) = state.spec_of::<Port>(id) else { return false };
    let Some(resource) = state.resources.get(&ResourceKey { kind: Kind::Port, id }) else { return false };

    // A port that was created for a VM cannot be a router interface, because it is deleted with that VM even
    // if it is detached.
    let is_unused = port.vm.is_none()
        && resource.made_for.is_none()
        && !state.is_vip_port(id)
        && !state.derived.instance_ports.contains_key(&id);
    is_unused && port.network == subnet.network && port.addresses.iter().any(|at| subnet.range.contains(*at))
}

impl State {
    /// Returns this network and all other networks that are attached to its router.
    pub fn joined_networks(&self, network: ResourceId) -> BTreeSet<ResourceId> {
        match self.router_of(network) {
            Some((_, router)) => router.networks.clone(),
            None => BTreeSet::from([network]),
        }
    }

    /// The subnets of a network, with their ids.
    pub fn subnets_by_id(&self, network: ResourceId) -> impl Iterator<Item = (ResourceId, &Subnet)> {
        let users = self.users_of(ResourceKey { kind: Kind::Network, id: network });
        users.filter_map(|user| Some((user.id, Subnet::of(&user.spec)?)))
    }

    /// The subnets in which a router has an interface.
    pub fn connected_subnets(&self, router: &Router) -> Vec<(ResourceId, &Subnet)> {
        let is_listed = |id: ResourceId| router.options.interfaces.contains_key(&id);
        let of_network = |network: &ResourceId| {
            let lists_none = !self.subnets_by_id(*network).any(|(id, _)| is_listed(id));
            let subnets = self.subnets_by_id(*network);
            subnets
                .filter(move |(id, subnet)| is_listed(*id) || (lists_none && !subnet.options.has_no_gateway))
        };
        router.networks.iter().flat_map(of_network).collect()
    }

    /// Whether packets are routed from and to a subnet. Without a router, only floating IPs lead there.
    pub fn is_routed(&self, subnet: &Subnet) -> bool {
        let Some((_, router)) = self.router_of(subnet.network) else { return !subnet.options.has_no_gateway };
        !router.options.is_disabled
            && self.connected_subnets(router).iter().any(|(_, other)| *other == subnet)
    }

    /// The router that has this port as an interface.
    pub fn router_at(&self, port: ResourceId) -> Option<&Resource> {
        self.users_of(ResourceKey { kind: Kind::Port, id: port })
            .find(|user| user.spec.kind() == Kind::Router)
    }

    /// Returns the router with an added interface in the subnet, at a port's address or at the gateway's.
    pub fn with_interface(&self, router: &Router, subnet: ResourceId, port: Option<ResourceId>) -> Router {
        let mut router = self.with_listed_interfaces(router, subnet);
        router.networks.extend(self.spec_of::<Subnet>(subnet).map(|subnet| subnet.network));
        router.options.interfaces.insert(subnet, port);
        router
    }

    /// Returns the router without its interface in the subnet. If that was its last interface in the subnet's
    /// network, the network is detached too.
    pub fn without_interface(&self, router: &Router, subnet: ResourceId) -> Router {
        let mut router = self.with_listed_interfaces(router, subnet);
        router.options.interfaces.remove(&subnet);

        if let Some(Subnet { network, .. }) = self.spec_of::<Subnet>(subnet)
            && !self.subnets_by_id(*network).any(|(id, _)| router.options.interfaces.contains_key(&id))
        {
            router.networks.remove(network);
        }
        router
    }

    /// Returns the router with an explicit interface entry for each connected subnet in the same network as `subnet`.
    fn with_listed_interfaces(&self, router: &Router, subnet: ResourceId) -> Router {
        let network = self.spec_of::<Subnet>(subnet).map(|subnet| subnet.network);
        let mut listed = router.clone();
        for (id, connected) in self.connected_subnets(router) {
            if Some(connected.network) == network {
                listed.options.interfaces.entry(id).or_default();
            }
        }

        listed
    }

    /// The router that a network is joined to.
    pub fn router_of(&self, network: ResourceId) -> Option<(&Resource, &Router)> {
        let mut users = self.users_of(ResourceKey { kind: Kind::Network, id: network });
        users.find_map(|user| Some((user, Router::of(&user.spec)?)))
    }

    pub fn subnets_of(&self, network: ResourceId) -> impl Iterator<Item = &Subnet> {
        subnets(self, network)
    }
}
