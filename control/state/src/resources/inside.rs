//! Address pairs and static routes: the addresses that a project may use besides those of its ports.
//!
//! Such addresses are in a subnet behind the same router, or are private and overlap neither the servers' network nor an
//! external network. The router then drops packets from outside with such a source, so an address is never both inside and
//! outside. The driver excepts the addresses of gateways, databases and shares from every range.

use std::collections::BTreeSet;

use scp_model::{
    Kind, Rejection, ResourceId, ResourceKey,
    network::{
        IpRange,
        node::GATEWAY_MAC,
        options::{AddressPair, StaticRoute},
        spec::{Port, Router},
    },
    resource::Of,
    texts,
};

use super::{Draft, bridged, invalid};
use crate::State;

/// The private address ranges (RFC 1918 and RFC 4193).
const PRIVATE: [&str; 4] = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7"];
/// Maximum address pairs of one port, as in Neutron.
const PAIRS_MAX: usize = 10;
/// Maximum routes of one router, as in Neutron.
const ROUTES_MAX: usize = 30;

impl State {
    /// Why guests in these networks may not use a range; `None` if they may.
    pub fn outside_reason(&self, networks: &BTreeSet<ResourceId>, range: IpRange) -> Option<String> {
        if networks.iter().flat_map(|id| self.subnets_of(*id)).any(|subnet| subnet.range.covers(range)) {
            return None;
        }

        let mut private = PRIVATE.iter().filter_map(|text| text.parse::<IpRange>().ok());
        if !private.any(|private| private.covers(range)) {
            let private = PRIVATE.join(", ");
            return Some(format!(
                "{range} has addresses of the outside; use part of a subnet or of {private}"
            ));
        }

        self.range_conflict(range).map(|conflict| texts::overlaps(&range, &conflict).into())
    }
}

pub(super) fn check_pairs(state: &State, draft: &Draft<'_>, port: &Port) -> Result<(), Rejection> {
    let pairs = &port.options.address_pairs;
    if pairs.len() > PAIRS_MAX {
        let what = "address pairs of one port".into();
        return Err(Rejection::LimitReached { what, limit: PAIRS_MAX as u64 });
    }

    let before = draft.own::<Port>().map(|before| &before.options.address_pairs);
    for pair in pairs {
        let is_new = !before.is_some_and(|before| before.contains(pair));
        if is_new && let Some(why) = pair_refusal(state, Some(draft.id), port.network, *pair) {
            return Err(invalid("address_pairs", why));
        }
    }
    Ok(())
}

/// Why a port in `network` cannot have this allowed address pair; `None` if it can. The port need not exist yet.
pub(super) fn pair_refusal(
    state: &State,
    port: Option<ResourceId>,
    network: ResourceId,
    pair: AddressPair,
) -> Option<String> {
    let joined = state.joined_networks(network);
    if pair.mac.is_some_and(|mac| mac == GATEWAY_MAC || mac[0] & 1 == 1 || mac == [0; 6]) {
        return Some("the hardware address is the router's, or not that of one card".into());
    }

    let address = pair.range.single();
    let owner = address.and_then(|at| {
        joined.iter().find_map(|network| state.derived.resources.addresses.get(&(*network, at)))
    });

    let is_platform = |key: &&ResourceKey| {
        key.kind != Kind::Port || state.router_at(key.id).is_some() || state.is_vip_port(key.id)
    };
    if let Some(owner) = owner.filter(is_platform).and_then(|key| state.resources.get(key)) {
        let kind = owner.spec.kind().word();
        return Some(format!("the platform has {} for {kind} {}", pair.range.first(), owner.name));
    }

    // Traffic for a MAC or IPv6 address is delivered by a static table, so only one port may have such an
    // address. An IPv4 address may be shared, because ARP finds its current holder.
    let is_local = address
        .is_some_and(|at| at.is_ipv6() && state.subnets_of(network).any(|subnet| subnet.range.contains(at)));
    let collides = |other: &AddressPair| {
        (is_local && other.range == pair.range) || (pair.mac.is_some() && other.mac == pair.mac)
    };

    let mut others =
        state.users_of(ResourceKey { kind: Kind::Network, id: network }).filter(|user| Some(user.id) != port);
    let holder = others.find(|user| {
        Port::of(&user.spec).is_some_and(|other| {
            other.options.address_pairs.iter().any(collides) || (other.vm.is_some() && other.mac == pair.mac)
        })
    });

    if let Some(holder) = holder {
        return Some(format!(
            "port {} has this address already, and two ports cannot share it; remove it there first",
            holder.name
        ));
    }

    bridged::refusal(state, network, pair.range.first()).or_else(|| state.outside_reason(&joined, pair.range))
}

pub(super) fn check_routes(state: &State, draft: &Draft<'_>, router: &Router) -> Result<(), Rejection> {
    let routes = &router.options.routes;
    if routes.len() > ROUTES_MAX {
        return Err(Rejection::LimitReached {
            what: "routes of one router".into(),
            limit: ROUTES_MAX as u64,
        });
    }

    let connected = state.connected_subnets(router);
    let before = draft.own::<Router>().map_or(&[][..], |before| &before.options.routes);
    let refusal = |route: &StaticRoute| {
        let StaticRoute { to, via } = *route;
        let is_hop = |range: IpRange| range.contains(via) && via != range.first() && via != range.last();
        if !connected.iter().any(|(_, subnet)| is_hop(subnet.range) && subnet.gateway != Some(via)) {
            return Some(format!("the next hop of {to}, {via}, is no host in a subnet of the router"));
        }
        if to.is_ipv4() != via.is_ipv4() {
            return Some(format!("{to} and {via} are of different address families"));
        }
        if routes.iter().filter(|other| other.to == to).count() > 1 {
            return Some(format!("{to} has more than one route"));
        }

        if before.contains(route) { None } else { state.outside_reason(&router.networks, to) }
    };

    match routes.iter().find_map(refusal) {
        Some(why) => Err(invalid("routes", why)),
        None => Ok(()),
    }
}
