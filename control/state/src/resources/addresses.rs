//! Allocates the addresses of subnets to ports, databases and shares.

use std::{collections::BTreeSet, net::IpAddr};

use scp_model::{
    Kind, Rejection, ResourceId, ResourceKey,
    network::{
        options::AddressPool,
        spec::{Port, Subnet},
    },
    resource::Of,
    texts,
};

use super::{bridged, invalid, network::subnets};
use crate::State;

/// Maximum number of addresses of one port.
const ADDRESSES_MAX: usize = 32;

/// The subnets of a network, grouped by address family. Within a family the oldest is first.
pub(super) fn families(state: &State, network: ResourceId) -> Vec<Vec<&Subnet>> {
    let users = state.users_of(ResourceKey { kind: Kind::Network, id: network });
    let mut families: Vec<Vec<(_, &Subnet)>> = Vec::new();
    for (created_at, subnet) in users.filter_map(|user| Some((user.created_at, Subnet::of(&user.spec)?))) {
        let is_same_family = |(_, other): &(_, &Subnet)| other.range.is_ipv4() == subnet.range.is_ipv4();
        match families.iter_mut().find(|family| is_same_family(&family[0])) {
            Some(family) => family.push((created_at, subnet)),
            None => families.push(vec![(created_at, subnet)]),
        }
    }

    families.iter_mut().for_each(|family| family.sort_by_key(|(created_at, _)| *created_at));
    families.into_iter().map(|family| family.into_iter().map(|(_, subnet)| subnet).collect()).collect()
}

fn subnet_with<'a>(subnets: &[&'a Subnet], address: IpAddr) -> Option<&'a Subnet> {
    subnets.iter().copied().find(|subnet| subnet.range.contains(address))
}

/// One of the `former` addresses if it is free; otherwise the first free address of the first subnet that has one.
pub(super) fn address_in(
    state: &State,
    family: &[&Subnet],
    former: &BTreeSet<IpAddr>,
) -> Result<IpAddr, Rejection> {
    let is_usable =
        |at: &IpAddr| subnet_with(family, *at).is_some_and(|subnet| is_available(state, subnet, *at));
    if let Some(kept) = former.iter().copied().find(is_usable) {
        return Ok(kept);
    }

    let none = BTreeSet::new();
    let mut attempts = family.iter().map(|subnet| next_address(state, subnet, &none));
    let first = attempts.next().expect("a family has a subnet");
    if first.is_ok() {
        return first;
    }

    // If all subnets are full, report the first one.
    attempts.find(Result::is_ok).unwrap_or(first)
}

/// One address of each family that the network has.
pub(super) fn one_of_each_family(
    state: &State,
    network: ResourceId,
    former: &BTreeSet<IpAddr>,
) -> Result<BTreeSet<IpAddr>, Rejection> {
    families(state, network).iter().map(|family| address_in(state, family, former)).collect()
}

/// The addresses of a new or changed port. `own` are those that it has now.
pub(super) fn of_port(
    state: &State,
    asked: &Port,
    own: &BTreeSet<IpAddr>,
) -> Result<BTreeSet<IpAddr>, Rejection> {
    let network_subnets: Vec<&Subnet> = subnets(state, asked.network).collect();
    if let Some(stray) = asked.addresses.iter().find(|at| subnet_with(&network_subnets, **at).is_none()) {
        return Err(invalid("addresses", texts::in_no_subnet_network(&stray)));
    }
    if asked.options.has_exact_addresses {
        return exact_addresses(state, asked, own, &network_subnets);
    }

    families(state, asked.network).iter().map(|family| port_address_in(state, family, asked, own)).collect()
}

/// A port's one address of a family: the requested one, or else its current one, or else a free one.
fn port_address_in(
    state: &State,
    family: &[&Subnet],
    asked: &Port,
    own: &BTreeSet<IpAddr>,
) -> Result<IpAddr, Rejection> {
    let with_subnet = |at: &IpAddr| Some((*at, subnet_with(family, *at)?));
    let mut requested = asked.addresses.iter().filter_map(with_subnet);
    let Some((wanted, subnet)) = requested.next() else {
        return match own.iter().find_map(with_subnet) {
            Some((current, _)) => Ok(current),
            None => address_in(state, family, &BTreeSet::new()),
        };
    };

    if let Some((second, subnet)) = requested.next() {
        return Err(invalid("addresses", format!("{second} is the second one of {}", subnet.range)));
    }
    if !own.contains(&wanted) {
        is_free(state, subnet, wanted)?;
    }
    Ok(wanted)
}

/// The addresses of a port with `has_exact_addresses`: those in its spec, plus one from each subnet in
/// `allocate_from`. An address that the port already has in that subnet is preferred to a free one.
fn exact_addresses(
    state: &State,
    asked: &Port,
    own: &BTreeSet<IpAddr>,
    network_subnets: &[&Subnet],
) -> Result<BTreeSet<IpAddr>, Rejection> {
    if asked.addresses.len() + asked.options.allocate_from.len() > ADDRESSES_MAX {
        let what = "addresses of one port".into();
        return Err(Rejection::LimitReached { what, limit: ADDRESSES_MAX as u64 });
    }

    for new in asked.addresses.difference(own) {
        if let Some(subnet) = subnet_with(network_subnets, *new) {
            is_free(state, subnet, *new)?;
        }
    }

    let mut addresses = asked.addresses.clone();
    for id in &asked.options.allocate_from {
        let subnet = state.spec_of::<Subnet>(*id).filter(|subnet| subnet.network == asked.network);
        let subnet =
            subnet.ok_or_else(|| invalid("addresses", format!("{id} is no subnet of the network")))?;
        let kept = own.difference(&addresses).copied().find(|at| subnet.range.contains(*at));
        let address = match kept {
            Some(address) => address,
            None => next_address(state, subnet, &addresses)?,
        };
        addresses.insert(address);
    }
    Ok(addresses)
}

/// Whether a former address is still free in the subnet, so that it can be assigned again.
pub(super) fn is_available(state: &State, subnet: &Subnet, address: IpAddr) -> bool {
    is_free(state, subnet, address).is_ok() && bridged::refusal(state, subnet.network, address).is_none()
}

pub(super) fn is_free(state: &State, subnet: &Subnet, wanted: IpAddr) -> Result<(), Rejection> {
    let is_edge = subnet.range.is_ipv4() && (wanted == subnet.range.first() || wanted == subnet.range.last());
    if is_edge {
        return Err(invalid("addresses", format!("{wanted} means all of {}", subnet.range)));
    }

    let Some(key) = state.derived.resources.addresses.get(&(subnet.network, wanted)) else { return Ok(()) };
    let holder = match state.resources.get(key) {
        Some(resource) => resource.name.to_string(),
        None => key.to_string(),
    };
    Err(invalid("addresses", texts::given_wanted_by(&wanted, &holder)))
}

/// The first address of the subnet's pools that is neither allocated nor in `taken`.
fn next_address(state: &State, subnet: &Subnet, taken: &BTreeSet<IpAddr>) -> Result<IpAddr, Rejection> {
    let range = subnet.range;
    let network = subnet.network;
    let whole = if subnet.options.pools.is_empty() { AddressPool::hosts_of(range) } else { None };
    let pools = whole.iter().chain(&subnet.options.pools);
    let places = pools.filter_map(|pool| Some(range.place_of(pool.first)?..=range.place_of(pool.last)?));

    let given = &state.derived.resources.addresses;
    let mut addresses = places.clone().flatten().filter_map(|place| range.nth(place));
    addresses.find(|at| !given.contains_key(&(network, *at)) && !taken.contains(at)).ok_or_else(|| {
        let size: u128 = places.map(|places| places.end() - places.start() + 1).sum();
        // For a subnet without pools, the reported limit is one too high. Released versions compute it that
        // way, and the audit chain hashes the rejection, so it must not change.
        let limit = u64::try_from(size + u128::from(whole.is_some())).unwrap_or(u64::MAX);
        Rejection::LimitReached { what: format!("addresses of {range}"), limit }
    })
}
