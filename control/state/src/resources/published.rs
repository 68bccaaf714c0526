//! The [published ports](scp_model::site::ports) of applications. A port of the router belongs to one application or load
//! balancer in the city.

use std::collections::BTreeSet;

use scp_model::{
    Level, Rejection, ResourceId, ResourceKey, Subject,
    app::Program,
    message,
    network::{egress::TUNNEL_PORT, node::ForwardProtocol, tunnel::WIREGUARD_PORT},
    node::Node,
    site::{
        Front, LoadBalancer, Site,
        ports::{PORTS_MAX, PublishedPort, ServicePort},
    },
};

use super::site::SOURCES_MAX;
use crate::{State, apps::AppRecord};

const FIELD: &str = "publish";

/// Why a published port or a service's route is not served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortHold {
    /// The live release has no such service.
    NoService,
    /// Release 0.4 has started the instance, whose supervisors do not listen for the router.
    OldInstance,
    Quiet,
    /// Only its administrator sees the live release, whose data may still be taken back.
    Unconfirmed,
    /// The port has a route, and a TCP client would go around the staff rule or the closed paths.
    Guarded,
}

pub(super) fn check(state: &State, key: ResourceKey, site: &Site) -> Result<(), Rejection> {
    if site.ports.iter().map(|port| port.numbers().len()).sum::<usize>() > PORTS_MAX {
        return Err(message::too_many_published_ports(PORTS_MAX).limit_reached());
    }
    if site.service_routes.iter().any(|route| route.target.port == 0) {
        return Err(message::published_port_invalid().invalid("add_service_routes"));
    }

    let mut own = BTreeSet::new();
    for port in &site.ports {
        let is_range = (1..=port.last).contains(&port.first);
        if !is_range || port.target.port == 0 || port.target_numbers().len() != port.numbers().len() {
            return Err(message::published_port_invalid().invalid(FIELD));
        }
        if port.sources.is_empty() {
            return Err(message::sources_needed().invalid(FIELD));
        }
        if port.sources.len() > SOURCES_MAX {
            return Err(message::too_many_sources(SOURCES_MAX).limit_reached());
        }

        if !is_free(state, key, port) || !port.numbers().all(|number| own.insert((port.protocol, number))) {
            return Err(message::published_port_taken(port).invalid(FIELD));
        }
    }
    Ok(())
}

pub(super) fn is_free(state: &State, key: ResourceKey, port: &PublishedPort) -> bool {
    let used = state.ports_of_others(port.protocol, Some(key.id));
    !port.numbers().any(|number| used.contains(&number))
}

impl<'a> AppRecord<'a> {
    /// The program of the live release, or else the requested one.
    pub fn served_program(self) -> &'a Program {
        let live = self.status.live.and_then(|live| self.status.releases.get(&live));
        &live.map_or(&self.spec.template, |release| &release.template).program
    }

    pub fn hold_of_route(self, target: &ServicePort) -> Option<PortHold> {
        let mut instances = self.status.live.into_iter().flat_map(|live| self.status.web_of(live));
        if self.served_program().front_port_of(&target.service).is_none() {
            Some(PortHold::NoService)
        } else if instances.any(|(_, instance)| !instance.is_guarded) {
            Some(PortHold::OldInstance)
        } else {
            None
        }
    }

    fn guards(self, port: &PublishedPort) -> bool {
        let site = &self.spec.site;
        let program = self.served_program();
        let service = &port.target.service;
        let targets = site.service_routes.iter().map(|route| &route.target);
        let further = targets.filter(|target| target.service == *service).map(|target| target.port);
        let mut routed = further.chain(program.http_port_of(service));

        port.protocol == ForwardProtocol::Tcp
            && (!site.access.is_public() || !program.closed_paths.is_empty())
            && routed.any(|number| port.target_numbers().contains(&number))
    }
}

impl State {
    pub fn hold_of_port(&self, app: AppRecord<'_>, port: &PublishedPort) -> Option<PortHold> {
        if self.is_quiet(Subject::Resource(app.resource.key())) {
            Some(PortHold::Quiet)
        } else if app.admin_only().is_some() {
            Some(PortHold::Unconfirmed)
        } else if app.guards(port) {
            Some(PortHold::Guarded)
        } else {
            app.hold_of_route(&port.target)
        }
    }

    /// The ports that applications have published.
    pub fn published_ports(&self, protocol: ForwardProtocol) -> impl Iterator<Item = u16> {
        self.apps().flat_map(move |app| app.spec.site.published_numbers(protocol))
    }

    /// The ports of the servers that the platform, a load balancer or another application than `app` uses.
    pub fn ports_of_others(&self, protocol: ForwardProtocol, app: Option<ResourceId>) -> BTreeSet<u16> {
        let others = self.apps().filter(|other| Some(other.resource.id) != app);
        let mut used: BTreeSet<u16> =
            others.flat_map(|other| other.spec.site.published_numbers(protocol)).collect();
        for node in self.nodes.values() {
            used.extend([node.profile.mesh_address.port(), node.profile.api_address.port()]);
        }

        match protocol {
            ForwardProtocol::Udp => used.extend([TUNNEL_PORT, WIREGUARD_PORT]),
            ForwardProtocol::Tcp => {
                used.extend([self.app_settings().http_port, self.app_settings().https_port]);
                for (_, balancer) in self.each::<LoadBalancer>() {
                    if let Front::Tcp(port) = balancer.front {
                        used.extend(port);
                    }
                }
            }
        }
        used
    }

    /// The ports at which guests reach the router on every server. Without a site, another program may listen there.
    pub(super) fn web_ports(&self) -> BTreeSet<u16> {
        if self.level < Level::FIFTH || self.derived.resources.subdomains.is_empty() {
            return BTreeSet::new();
        }
        // Guests appear with their server's address. As a trusted proxy they could claim any client's, and pass every staff network.
        if self.nodes.values().any(|node| self.is_trusted_proxy(node)) {
            return BTreeSet::new();
        }

        [self.app_settings().http_port, self.app_settings().https_port].into()
    }

    fn is_trusted_proxy(&self, node: &Node) -> bool {
        let proxies = &self.app_settings().trusted_proxies;
        let interfaces = node.interfaces.iter().map(|interface| interface.address);
        let mut addresses = interfaces.chain([node.profile.mesh_address.ip(), node.profile.api_address.ip()]);
        addresses.any(|address| proxies.iter().any(|proxy| proxy.contains(address)))
    }
}
