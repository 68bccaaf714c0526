//! Plans the probes that go a visitor's way: from another server to the published addresses, and on to the directories.
//!
//! A visit ends after the TLS handshake, and the request itself starts at the router's own socket. No probe therefore appears in
//! the access log or among the visitors' requests, and none needs a way past a site's access rule.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use scp_backend::probe::{Reach, Target};
use scp_model::{
    Level, Name, NodeId,
    database::Database,
    node::Node,
    site::{Site, staff::LOGIN_LABEL},
};
use scp_state::State;

use super::Probe;

/// Maximum number of servers and of routes that are tried for one service, which bounds the cost in a large city.
const ROUTERS_MAX: usize = 3;
pub(super) const ROUTES_MAX: usize = 8;

/// A router, and the address at which visitors reach it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Entrance {
    pub router: NodeId,
    pub address: IpAddr,
}

/// The nodes that are up and will stay, starting after `first`.
fn others(state: &State, first: NodeId) -> impl Iterator<Item = &Node> {
    let later = state.nodes_up().filter(move |node| node.id > first);
    let earlier = state.nodes_up().filter(move |node| node.id < first);
    later.chain(earlier).filter(|node| !node.draining)
}

/// The entrances of a service that runs on `home`. `may_serve` says whether a node's router has the service.
pub(super) fn entrances(state: &State, home: NodeId, may_serve: impl Fn(&Node) -> bool) -> Vec<Entrance> {
    let holder =
        state.apps.router_node.and_then(|node| state.nodes.get(&node)).filter(|node| may_serve(node));
    if let Some(holder) = holder
        && let Some((_, floating)) = state.app_settings().address
    {
        return vec![Entrance { router: holder.id, address: floating.into() }];
    }

    let has_router = |node: &&Node| node.app_support.suite.is_some() && may_serve(node);
    let routers = state.nodes.get(&home).into_iter().chain(others(state, home).filter(has_router));
    let entrance = |node: &Node| {
        let public = node.profile.api_address.ip();
        let is_own = node.interfaces.iter().any(|interface| interface.address == public);
        Entrance { router: node.id, address: if is_own { public } else { node.profile.mesh_address.ip() } }
    };
    routers.take(ROUTERS_MAX).map(entrance).collect()
}

fn is_neighbour(node: &Node, address: IpAddr) -> bool {
    node.interfaces.iter().any(|interface| interface.subnet.contains(address))
}

/// Plans a connection to an entrance from another server. The only server of a city connects to itself.
pub(super) fn visit(state: &State, entrance: Entrance, port: u16, host: Option<&str>) -> Probe {
    let Entrance { router, address } = entrance;
    let neighbour = others(state, router).find(|node| is_neighbour(node, address));
    let from = neighbour.or_else(|| others(state, router).next()).map_or(router, |node| node.id);

    let is_near = from == router || neighbour.is_some();
    let is_behind_proxy = !state.app_settings().trusted_proxies.is_empty();
    let reach = if is_near && !is_behind_proxy { Reach::Expected } else { Reach::Possible };
    (from, Target::Visit { address: SocketAddr::new(address, port), host: host.map(str::to_owned), reach })
}

/// Whether a drain may be moving the floating IP, and a visit can show that it is served. Its former server answers until the
/// new one has configured it, so the new one's own account would be a false alarm.
pub(super) fn may_be_handed_over(state: &State, entrance: Entrance) -> bool {
    let is_visited = state.level >= Level::FIFTH
        && others(state, entrance.router).any(|node| is_neighbour(node, entrance.address));
    is_visited && state.nodes_up().any(|node| node.draining)
}

/// The groups of ways to a site: its addresses with their certificates, and what a login needs.
pub(super) fn to_site(state: &State, site: &Site, entrances: &[Entrance]) -> Vec<Vec<Probe>> {
    let settings = state.app_settings();
    let routes = state.routes_of(site);
    let hosts: BTreeSet<&str> = routes.iter().take(ROUTES_MAX).map(|route| route.host.as_str()).collect();
    let Some((first, rest)) = entrances.split_first() else { return Vec::new() };
    if hosts.is_empty() {
        return Vec::new();
    }

    // All routers have the same certificates, so one is asked for them.
    let mut addresses: Vec<Probe> =
        hosts.iter().map(|host| visit(state, *first, settings.https_port, Some(host))).collect();
    let (_, first_visit) = &addresses[0];
    let is_uncertain = matches!(first_visit, Target::Visit { reach: Reach::Possible, .. });
    addresses.extend(rest.iter().map(|entrance| visit(state, *entrance, settings.https_port, None)));
    if site.allows_http || !settings.trusted_proxies.is_empty() {
        addresses.extend(entrances.iter().map(|entrance| visit(state, *entrance, settings.http_port, None)));
    }

    let certificate = |host: &str| {
        let address = (Ipv4Addr::LOCALHOST, settings.https_port).into();
        (first.router, Target::Visit { address, host: Some(host.to_owned()), reach: Reach::Expected })
    };

    let mut groups = vec![addresses];
    if is_uncertain {
        groups.push(hosts.into_iter().map(certificate).collect());
    }
    if !site.access.groups.is_empty() {
        groups.push(vec![certificate(&format!("{LOGIN_LABEL}.{}", settings.domain))]);
        let directory_names = directories(state, site).into_iter();
        groups.push(directory_names.map(|name| (first.router, Target::Directory(name))).collect());
    }
    groups
}

/// The directories whose people may use a site.
fn directories(state: &State, site: &Site) -> BTreeSet<Name> {
    let named = state.rule_in_force(&site.access).directories.into_values().flatten();
    named.filter(|name| state.provider(name).is_some()).collect()
}

pub(super) fn lacks_directory(state: &State, site: &Site) -> bool {
    !site.access.groups.is_empty() && directories(state, site).is_empty()
}

/// Plans a connection to a database's public address, if its rule admits another server.
pub(super) fn to_database(state: &State, database: &Database, entrance: NodeId) -> Option<Probe> {
    let outside = database.outside.as_ref()?;
    let address = IpAddr::V4(outside.address?);
    let is_admitted = |node: &&Node| {
        let mut own = node.interfaces.iter().filter(|interface| interface.subnet.contains(address));
        own.any(|interface| outside.from.iter().any(|range| range.contains(interface.address)))
    };

    let from = others(state, entrance).find(is_admitted)?;
    let address = SocketAddr::new(address, database.engine.port());
    Some((from.id, Target::Visit { address, host: None, reach: Reach::Expected }))
}
