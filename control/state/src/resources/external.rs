//! External networks and floating IPs.

use std::net::{IpAddr, Ipv4Addr};

use scp_model::{
    Kind, Rejection, ResourceId, ResourceKey, Subject,
    network::spec::{ExternalNetwork, FloatingIp, Port},
    resource::Of,
    texts,
};

use super::{Draft, bridged, forward, invalid};
use crate::State;

/// Linux's limit on the length of an interface name.
const INTERFACE_BYTES_MAX: usize = 15;
/// Maximum number of excluded ranges in one external network.
const EXCLUDED_MAX: usize = 1_000;

pub(super) fn network(
    state: &State,
    draft: &Draft<'_>,
    asked: ExternalNetwork,
) -> Result<ExternalNetwork, Rejection> {
    if let Some(before) = draft.own::<ExternalNetwork>().filter(|before| before.range != asked.range) {
        return Err(invalid("range", format!("stays {}: delete it and make another", before.range)));
    }
    if !asked.range.is_ipv4() || asked.range.prefix() < 8 {
        return Err(invalid("range", texts::not_one_ipv4_from(&asked.range)));
    }

    if asked.excluded.len() > EXCLUDED_MAX {
        return Err(Rejection::LimitReached { what: "excluded ranges".into(), limit: EXCLUDED_MAX as u64 });
    }
    if let Some(stray) = asked.excluded.iter().find(|range| !asked.range.overlaps(**range)) {
        return Err(invalid("excluded", format!("{stray} is not in {}", asked.range)));
    }

    let is_name = |name: &str| {
        let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        (1..=INTERFACE_BYTES_MAX).contains(&name.len())
            && name.chars().all(plain)
            && !name.starts_with(['-', '.'])
    };

    if let Some(name) = asked.interface.as_ref().filter(|name| !is_name(name)) {
        return Err(invalid("interface", texts::not_name_interface_as_eth0(&format!("{name:?}"))));
    }
    if asked.vlan.is_some_and(|vlan| !(1..=4094).contains(&vlan)) {
        return Err(invalid("vlan", texts::number_from()));
    }

    let mut others = state.each::<ExternalNetwork>().filter(|(other, _)| other.id != draft.id);
    if let Some((other, _)) = others.find(|(_, other)| other.range.overlaps(asked.range)) {
        return Err(invalid("range", texts::overlaps_value_other(&asked.range, &other.name)));
    }

    Ok(asked)
}

pub(super) fn floating_ip(
    state: &State,
    draft: &Draft<'_>,
    asked: FloatingIp,
) -> Result<FloatingIp, Rejection> {
    let before = draft.own::<FloatingIp>();
    if before.is_some_and(|before| before.external != asked.external) {
        return Err(invalid("external_network", "stays: delete the floating address and make another"));
    }

    forward::check(state, draft, &asked)?;
    if let Some(port) = asked.port {
        can_be_reached(state, draft, port)?;
        if state.derived.resources.floating_of.get(&port).is_some_and(|other| *other != draft.id) {
            return Err(invalid("port", texts::has_floating_address_already()));
        }
    }

    let address = match (before.and_then(|before| before.address), asked.address) {
        (Some(own), None) => own,
        (Some(own), Some(asked)) if own == asked => own,
        (Some(own), Some(_)) => return Err(invalid("address", format!("stays {own}"))),
        (None, wanted) => free_address(state, asked.external, wanted)?,
    };

    let port = asked.port.and_then(|port| state.spec_of::<Port>(port));
    let fixed_address =
        asked.fixed_address.filter(|at| port.is_some_and(|port| asked.target(port) == Some(*at)));
    Ok(FloatingIp { address: Some(address), fixed_address, ..asked })
}

/// Checks that a floating IP can lead to the port.
pub(super) fn can_be_reached(state: &State, draft: &Draft<'_>, port: ResourceId) -> Result<(), Rejection> {
    let key = ResourceKey { kind: Kind::Port, id: port };
    let known = state.resources.get(&key).filter(|port| port.project == draft.project);
    let known = known.ok_or(Rejection::NotFound { subject: Subject::Resource(key) })?;

    if state.derived.instance_ports.contains_key(&port) {
        return Err(invalid("port", "belongs to an instance of an application, which the router serves"));
    }
    if let Some(router) = state.router_at(port) {
        return Err(invalid("port", format!("is an interface of router {}", router.name)));
    }
    if Port::of(&known.spec).is_some_and(|port| state.bridged_to(port.network).is_some()) {
        return Err(invalid("port", "is on a bridged network, and is reached at its own address"));
    }

    if Port::of(&known.spec).is_some_and(|port| port.addresses.iter().any(IpAddr::is_ipv4)) {
        Ok(())
    } else {
        Err(invalid("port", "has no IPv4 address to lead to"))
    }
}

/// An external network that has a free address, the oldest first.
pub(crate) fn external_with_room(state: &State) -> Result<ResourceId, Rejection> {
    let mut known: Vec<_> = state.each::<ExternalNetwork>().collect();
    known.sort_by_key(|(network, _)| (network.created_at, network.id));
    let with_room = known.iter().find(|(network, _)| free_address(state, network.id, None).is_ok());
    let command = "scpctl external-network create outside --range 203.0.113.0/24";
    let why = || texts::no_external_network_has_free().colon(&command);
    with_room.map(|(network, _)| network.id).ok_or_else(|| invalid("public", why()))
}

pub(super) fn free_address(
    state: &State,
    external: ResourceId,
    wanted: Option<Ipv4Addr>,
) -> Result<Ipv4Addr, Rejection> {
    let network = state.spec_of::<ExternalNetwork>(external).expect("what it uses was found");
    let range = network.range;

    // The network and broadcast addresses are unusable, except in a /31 or /32, where every address is a host address.
    let is_edge = |at: IpAddr| range.prefix() < 31 && (at == range.first() || at == range.last());
    let of_server = |at: IpAddr| {
        state
            .nodes
            .values()
            .any(|node| node.profile.mesh_address.ip() == at || node.profile.api_address.ip() == at)
    };

    let granted = bridged::pools(state);
    let why_not = |at: Ipv4Addr| {
        let any = IpAddr::V4(at);
        if !range.contains(any) || is_edge(any) {
            Some("is not an address of a host there")
        } else if network.gateway == Some(at) {
            Some("is the gateway")
        } else if network.excluded.iter().any(|range| range.contains(any)) {
            Some("is excluded")
        } else if state.derived.resources.floating.contains_key(&(external, at)) {
            Some("is given already")
        } else if of_server(any) {
            Some("is a server's own")
        } else if granted.iter().any(|(_, pool)| pool.contains(any)) {
            Some("is granted to a bridged network")
        } else {
            None
        }
    };

    if let Some(wanted) = wanted {
        return match why_not(wanted) {
            None => Ok(wanted),
            Some(why) => Err(invalid("address", format!("{wanted} {why}"))),
        };
    }

    let all = (0..range.size()).filter_map(|place| match range.nth(place) {
        Some(IpAddr::V4(at)) => Some(at),
        Some(IpAddr::V6(_)) | None => None,
    });

    let free = all.into_iter().find(|at| why_not(*at).is_none());
    let given = state.derived.resources.floating.keys().filter(|(of, _)| *of == external);
    free.ok_or_else(|| Rejection::LimitReached {
        what: format!("floating addresses of {range}"),
        limit: given.count() as u64,
    })
}
