//! Validates subnets and their options.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use scp_model::{
    Kind, Level, Rejection, ResourceKey,
    network::{IpRange, options::AddressPool, spec::Subnet},
    resource::{Resource, Spec},
    texts,
};

use super::{
    Draft,
    addresses::is_free,
    bridged, invalid,
    network::{no_overlap, subnets},
};
use crate::State;

/// Maximum DNS servers of one subnet, as in Neutron.
const DNS_SERVERS_MAX: usize = 5;
/// Maximum host routes of one subnet, as in Neutron. They fit one DHCP option.
const ROUTES_MAX: usize = 20;
/// Maximum allocation pools of one subnet.
const POOLS_MAX: usize = 32;

/// Ranges that no tenant's network may have: the platform uses them, or every system gives them a special
/// meaning.
fn reserved_ranges() -> [(IpRange, &'static str); 7] {
    let range =
        |first: IpAddr, prefix| IpRange::new(first, prefix).expect("it has no bits behind its prefix");
    let v4 = |a, b, c, d, prefix| range(Ipv4Addr::new(a, b, c, d).into(), prefix);
    let v6 = |first: u16, prefix| range(Ipv6Addr::new(first, 0, 0, 0, 0, 0, 0, 0).into(), prefix);
    [
        (v4(0, 0, 0, 0, 8), "is no range of addresses that hosts have"),
        (v4(100, 64, 0, 0, 10), "leads from routers to their servers"),
        (v4(127, 0, 0, 0, 8), "is loopback"),
        (v4(169, 254, 0, 0, 16), "is link-local: metadata is there"),
        (v4(224, 0, 0, 0, 3), "is multicast, or reserved"),
        (v6(0xfe80, 10), "is link-local"),
        (v6(0xff00, 8), "is multicast"),
    ]
}

pub(super) fn subnet(state: &State, draft: &Draft<'_>, asked: Subnet) -> Result<Subnet, Rejection> {
    let gateway = match draft.own::<Subnet>() {
        Some(before) => changed_gateway(state, before, &asked)?,
        None => {
            check_range(state, &asked)?;
            let hosts = AddressPool::hosts_of(asked.range).expect("a subnet has addresses for hosts");
            // The platform needs an address even in a subnet without a gateway. There it takes the last one,
            // because users of such subnets often give the first one to a VM.
            let usual = if asked.options.has_no_gateway { hosts.last } else { hosts.first };
            let gateway = asked.gateway.or(bridged::gateway(state, &asked)).unwrap_or(usual);
            Some(host_in(asked.range, gateway)?)
        }
    };

    let subnet = Subnet { gateway, ..asked };
    check_options(&subnet)?;
    bridged::check_subnet(state, draft, &subnet)?;
    Ok(subnet)
}

fn changed_gateway(state: &State, before: &Subnet, asked: &Subnet) -> Result<Option<IpAddr>, Rejection> {
    let moved = asked.gateway.filter(|gateway| Some(*gateway) != before.gateway);
    let is_same = (before.network, before.range) == (asked.network, asked.range);
    if !is_same || (moved.is_some() && state.level < Level::THIRD) {
        return Err(invalid("range", "stays: delete the subnet and make another"));
    }
    let Some(gateway) = moved else { return Ok(before.gateway) };
    if let Some(user) = user_of(state, before) {
        return Err(invalid("gateway", format!("cannot change while {user} has an address in the subnet")));
    }

    let gateway = host_in(before.range, gateway)?;
    is_free(state, before, gateway)?;
    Ok(Some(gateway))
}

fn host_in(range: IpRange, gateway: IpAddr) -> Result<IpAddr, Rejection> {
    // In IPv4, the first and the last address are the network and broadcast addresses.
    let is_edge = range.is_ipv4() && (gateway == range.first() || gateway == range.last());
    if !range.contains(gateway) || is_edge {
        return Err(invalid("gateway", texts::not_address_host_in(&gateway, &range)));
    }
    Ok(gateway)
}

fn check_range(state: &State, asked: &Subnet) -> Result<(), Rejection> {
    let range = asked.range;
    let sizes = if range.is_ipv4() { 8..=29 } else { 64..=64 };
    if !sizes.contains(&range.prefix()) {
        let fit = if range.is_ipv4() {
            texts::from_term()
        } else {
            "a /64, so that guests find their addresses".into()
        };
        return Err(invalid("range", texts::does_not_fit(&range, &fit)));
    }

    if let Some((_, why)) = reserved_ranges().into_iter().find(|(reserved, _)| reserved.overlaps(range)) {
        return Err(invalid("range", format!("{range} {why}")));
    }

    if state.level >= Level::THIRD
        && let Some(conflict) = state.subnet_conflict(asked)
    {
        let why = texts::floating_ips_would_not_answer();
        return Err(invalid("range", texts::overlaps(&range, &conflict).colon(&why)));
    }

    let same_family = |subnet: &&Subnet| subnet.range.is_ipv4() == range.is_ipv4();
    if state.level < Level::THIRD
        && let Some(other) = subnets(state, asked.network).find(same_family)
    {
        let family = if range.is_ipv4() { "IPv4" } else { "IPv6" };
        return Err(invalid("range", format!("the network has {} of {family} already", other.range)));
    }

    if let Some(other) = subnets(state, asked.network).find(|other| other.range.overlaps(range)) {
        let why = texts::overlaps_with_another_subnet_network(&range, &other.range);
        return Err(invalid("range", why));
    }

    let router = state.router_of(asked.network);
    let neighbours = router.into_iter().flat_map(|(_, router)| &router.networks);
    no_overlap(state, neighbours.copied().filter(|id| *id != asked.network), range)
}

fn check_options(subnet: &Subnet) -> Result<(), Rejection> {
    let Subnet { range, options, .. } = subnet;
    for (what, count, limit) in [
        ("DNS servers", options.dns_servers.len(), DNS_SERVERS_MAX),
        ("host routes", options.routes.len(), ROUTES_MAX),
        ("allocation pools", options.pools.len(), POOLS_MAX),
    ] {
        if count > limit {
            return Err(Rejection::LimitReached {
                what: format!("{what} of one subnet"),
                limit: limit as u64,
            });
        }
    }

    if let Some(server) = options.dns_servers.iter().find(|server| server.is_ipv4() != range.is_ipv4()) {
        return Err(invalid("dns_servers", format!("{server} is of another address family than {range}")));
    }
    if options.routes.iter().any(|route| !(range.is_ipv4() && route.to.is_ipv4() && route.via.is_ipv4())) {
        return Err(invalid("routes", "DHCP delivers host routes for IPv4 only"));
    }

    let hosts = AddressPool::hosts_of(*range).expect("a subnet has addresses for hosts");
    let gateway = if options.has_no_gateway { None } else { subnet.gateway };
    for (at, pool) in options.pools.iter().enumerate() {
        let overlaps = |other: &AddressPool| other.first <= pool.last && pool.first <= other.last;
        let why = if pool.first > pool.last {
            "ends before it begins".to_owned()
        } else if !hosts.contains(pool.first) || !hosts.contains(pool.last) {
            format!("is not within {hosts}")
        } else if gateway.is_some_and(|gateway| pool.contains(gateway)) {
            "contains the gateway".into()
        } else if options.pools[..at].iter().any(overlaps) {
            "overlaps another pool".into()
        } else {
            continue;
        };
        return Err(invalid("pools", format!("{pool} {why}")));
    }

    Ok(())
}

/// A port, database or share that has an address in the subnet.
pub(super) fn user_of(state: &State, subnet: &Subnet) -> Option<String> {
    let mut users = state.users_of(ResourceKey { kind: Kind::Network, id: subnet.network });
    let user = users.find(|user| has_address_in(user, subnet.range))?;
    Some(format!("{} {}", user.spec.kind().word(), user.name))
}

fn has_address_in(resource: &Resource, range: IpRange) -> bool {
    match &resource.spec {
        Spec::Port(port) => port.addresses.iter().any(|address| range.contains(*address)),
        Spec::Database(database) => database.addresses.iter().any(|address| range.contains(*address)),
        Spec::Volume(volume) => {
            let address = volume.share.and_then(|share| share.address);
            address.is_some_and(|address| range.contains(address.into()))
        }
        Spec::LoadBalancer(balancer) => {
            balancer.private_address().is_some_and(|(_, address)| range.contains(address.into()))
        }
        Spec::IscsiExport(export) => export.inner().is_some_and(|(_, address)| range.contains(address)),
        _ => false,
    }
}
