//! Networks, subnets and routers.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use scp_model::{
    Kind, Level, Rejection, ResourceId, ResourceKey,
    network::{
        IpRange,
        node::NetNumber,
        spec::{Network, Router, Subnet},
    },
    resource::Of,
};

use super::{Draft, forward, invalid};
use crate::State;

/// Networks that one router joins.
const NETWORKS_MAX: usize = 32;

/// Ranges that no tenant's network can have: the platform uses them, or every system takes them for something else.
fn taken() -> [(IpRange, &'static str); 7] {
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

/// The next free number: beyond the last, and when there is none the first gap.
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

pub(super) fn network(state: &State, draft: &Draft<'_>) -> Result<Network, Rejection> {
    let number = draft.own::<Network>().and_then(|network| network.number);
    Ok(Network { number: Some(number.map_or_else(|| next_number(state), Ok)?) })
}

pub(super) fn subnet(state: &State, draft: &Draft<'_>, asked: Subnet) -> Result<Subnet, Rejection> {
    if let Some(before) = draft.own::<Subnet>() {
        let same = (before.network, before.range) == (asked.network, asked.range)
            && asked.gateway.is_none_or(|gateway| Some(gateway) == before.gateway);
        return if same {
            Ok(*before)
        } else {
            Err(invalid("range", "stays: delete the subnet and make another"))
        };
    }
    let range = asked.range;
    let sizes = if range.is_ipv4() { 8..=29 } else { 64..=64 };
    if !sizes.contains(&range.prefix()) {
        let fit =
            if range.is_ipv4() { "from /8 to /29" } else { "a /64, so that guests find their addresses" };
        return Err(invalid("range", format!("{range} does not fit: {fit}")));
    }
    if let Some((_, why)) = taken().into_iter().find(|(taken, _)| taken.overlaps(range)) {
        return Err(invalid("range", format!("{range} {why}")));
    }
    if let Some(conflict) = state.range_conflict(range).filter(|_| state.level >= Level::THIRD) {
        let why = "floating IPs would not answer clients from there; choose another range";
        return Err(invalid("range", format!("{range} overlaps {conflict}: {why}")));
    }
    let same_family = |subnet: &&Subnet| subnet.range.is_ipv4() == range.is_ipv4();
    if let Some(other) = subnets(state, asked.network).find(same_family) {
        let family = if range.is_ipv4() { "IPv4" } else { "IPv6" };
        return Err(invalid("range", format!("the network has {} of {family} already", other.range)));
    }
    let router = state.router_of(asked.network);
    let neighbours = router.into_iter().flat_map(|(_, router)| &router.networks);
    no_overlap(state, neighbours.copied().filter(|id| *id != asked.network), range)?;
    let gateway = asked.gateway.or_else(|| range.nth(1)).expect("a range has a second address");
    // The first and the last of IPv4 mean the whole range.
    let is_edge = range.is_ipv4() && (gateway == range.first() || gateway == range.last());
    if !range.contains(gateway) || is_edge {
        return Err(invalid("gateway", format!("{gateway} is not an address of a host in {range}")));
    }
    Ok(Subnet { gateway: Some(gateway), ..asked })
}

/// That a range has no address of another network behind the same router.
fn no_overlap(
    state: &State,
    others: impl Iterator<Item = ResourceId>,
    range: IpRange,
) -> Result<(), Rejection> {
    let mut ranges = others.flat_map(|network| subnets(state, network));
    match ranges.find(|other| other.range.overlaps(range)) {
        None => Ok(()),
        Some(other) => {
            Err(invalid("range", format!("{range} overlaps {}, behind the same router", other.range)))
        }
    }
}

/// Subnets of a network.
pub(crate) fn subnets(state: &State, network: ResourceId) -> impl Iterator<Item = &Subnet> {
    state.users_of(ResourceKey { kind: Kind::Network, id: network }).filter_map(|user| Subnet::of(&user.spec))
}

pub(super) fn router(state: &State, draft: &Draft<'_>, asked: Router) -> Result<Router, Rejection> {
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
        let before = || asked.networks.iter().take(at).copied();
        subnets(state, *network).try_for_each(|subnet| no_overlap(state, before(), subnet.range))?;
    }
    let before = draft.own::<Router>();
    let parted = before.and_then(|before| forward::parted(state, &before.networks, &asked.networks));
    if let Some(floating) = parted {
        let why = "forwards ports to several networks behind it; end that first: scpctl floating-ip detach";
        return Err(invalid("networks", format!("floating address {0} {why} {0}", floating.name)));
    }
    let number = before.and_then(|router| router.number);
    Ok(Router { number: Some(number.map_or_else(|| next_number(state), Ok)?), ..asked })
}

impl State {
    /// The router that a network is joined to.
    pub fn router_of(&self, network: ResourceId) -> Option<(&scp_model::resource::Resource, &Router)> {
        let mut users = self.users_of(ResourceKey { kind: Kind::Network, id: network });
        users.find_map(|user| Some((user, Router::of(&user.spec)?)))
    }

    /// Subnets of a network.
    pub fn subnets_of(&self, network: ResourceId) -> impl Iterator<Item = &Subnet> {
        subnets(self, network)
    }
}
