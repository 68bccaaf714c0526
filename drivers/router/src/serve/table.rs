//! One configuration, indexed for lookups. Backends, tunnels and counters carry over from the previous one.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    io,
    net::{Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
};

use scp_model::{
    Kind, ProjectId, ResourceId, ResourceKey,
    database::endpoint::NodeAddress,
    network::{IpRange, node::ForwardProtocol},
    site::{
        routing::{self, Routing},
        staff::AccessRule,
    },
};

use super::{
    Settings,
    backend::Backend,
    http::Scheme,
    listeners::{Endpoint, Service},
    pool::{Pool, PoolBackend},
    tls::Certificates,
    tunnel::Peer,
    udp,
};
use crate::digest;

#[derive(Default)]
pub(super) struct Table {
    /// The configuration as it was received, for handing over to a new router process.
    pub json: Vec<u8>,
    pub digest: String,
    pub problems: Vec<String>,
    pub services: BTreeMap<Endpoint, Service>,
    pub udp_services: BTreeMap<SocketAddr, udp::Service>,
    pub https_port: Option<u16>,
    /// Routes by host, longest path first.
    routes: HashMap<String, Vec<Arc<Route>>>,
    pub pools: HashMap<String, Arc<Pool>>,
    /// The local backends that other nodes may open, by id.
    pub local: HashMap<String, Arc<Backend>>,
    peers: Vec<Arc<Peer>>,
    pub certificates: Certificates,
    pub challenges: BTreeMap<String, String>,
    /// Former host names, each with its successor.
    pub redirects: BTreeMap<String, String>,
    /// The rules of staff-only sites, by owner.
    pub restricted: BTreeMap<ResourceId, Arc<AccessRule>>,
    pub login_host: Option<String>,
    pub disabled_accounts: BTreeSet<String>,
    pub trusted_proxies: Vec<IpRange>,
}

pub(super) struct Route {
    pub host: String,
    pub path: String,
    pub pool: Option<Arc<Pool>>,
    pub allows_http: bool,
    pub owner: ResourceId,
    /// The route's access rule; `None` if it is public.
    pub access: Option<Arc<AccessRule>>,
}

impl Table {
    pub fn build(json: Vec<u8>, old: &Self, settings: &Settings) -> io::Result<Self> {
        let routing: Routing = serde_json::from_slice(&json)?;
        let https_port = routing.https.map(|address| address.port());
        let mut table = Self { digest: digest(&json), json, https_port, ..Self::default() };
        table.add_services(&routing);
        table.certificates =
            Certificates::build(&routing.certificates, &old.certificates, &mut table.problems);
        table.challenges = routing.challenges;
        table.redirects = routing.redirects;

        for (name, pool) in routing.pools {
            table.add_pool(name, pool, old, settings);
        }
        table.login_host = routing.login_host;
        table.trusted_proxies = routing.trusted_proxies;
        table.disabled_accounts = routing.disabled_accounts;

        let mut restricted_pools = BTreeMap::new();
        for routing::RestrictedSite { owner, pool, access } in routing.restricted {
            table.restricted.insert(owner, Arc::new(access));
            restricted_pools.insert(owner, pool);
        }

        for route in routing.routes {
            let routing::HttpRoute { host, path, pool, allows_http, owner } = route;
            let access = table.restricted.get(&owner).cloned();
            let pool = if pool.is_empty() { restricted_pools.get(&owner).unwrap_or(&pool) } else { &pool };

            // Forbid plain HTTP for a site that requires a login, because its session cookie needs HTTPS.
            let allows_http = allows_http && access.as_ref().is_none_or(|access| access.groups.is_empty());
            let path = path.trim_end_matches('/').to_owned();
            let pool = table.pools.get(pool).cloned();
            let routes = table.routes.entry(host.clone()).or_default();
            let at = routes.partition_point(|other| other.path.len() >= path.len());
            routes.insert(at, Arc::new(Route { host, path, pool, allows_http, owner, access }));
        }

        Ok(table)
    }

    /// Finds the route for a request. `host` is in lower case and has no port.
    pub fn route(&self, host: &str, path: &str) -> Option<&Arc<Route>> {
        self.routes.get(host)?.iter().find(|route| {
            let rest = path.strip_prefix(&route.path);
            route.path.is_empty() || rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        })
    }

    pub fn has_route_of(&self, host: &str, owner: ResourceId) -> bool {
        self.routes.get(host).is_some_and(|routes| routes.iter().any(|route| route.owner == owner))
    }

    pub fn project_of_app(&self, app: ResourceId) -> Option<ProjectId> {
        self.pools.get(&routing::pool_name(ResourceKey { kind: Kind::App, id: app }))?.project
    }

    pub fn close_backends_missing_from(&self, new: &Self) {
        let staying: HashSet<_> = new.backends().map(Arc::as_ptr).collect();
        for backend in self.backends() {
            if !staying.contains(&Arc::as_ptr(backend)) {
                backend.close();
            }
        }
    }

    fn backends(&self) -> impl Iterator<Item = &Arc<Backend>> {
        self.pools.values().flat_map(|pool| pool.backends()).chain(self.local.values())
    }

    fn add_services(&mut self, routing: &Routing) {
        let web = [
            (routing.http, Scheme::Http),
            (routing.https, Scheme::Https),
            (ipv6_counterpart(routing.http), Scheme::Http),
            (ipv6_counterpart(routing.https), Scheme::Https),
        ];
        for (address, scheme) in web {
            if let Some(address) = address {
                self.add_service(Endpoint { namespace: None, address }, Service::Web(scheme));
            }
        }

        for route in routing.listeners.iter().cloned() {
            let routing::TcpRoute { namespace, address, pool, sources } = route;
            self.add_service(
                Endpoint { namespace, address },
                Service::Pool { name: pool, sources, service_port: None },
            );
        }
        for route in &routing.ports {
            self.add_published(route);
        }
    }

    fn add_published(&mut self, route: &routing::PortRoute) {
        let published = &route.port;
        for (number, port) in published.numbers().zip(published.target_numbers()) {
            for address in route.addresses.iter().map(|address| SocketAddr::new(*address, number)) {
                let pool = route.pool.clone();
                let sources = published.sources.clone();
                match published.protocol {
                    ForwardProtocol::Tcp => {
                        let service =
                            Service::Pool { name: pool, sources: Some(sources), service_port: Some(port) };
                        self.add_service(Endpoint { namespace: None, address }, service);
                    }
                    ForwardProtocol::Udp => {
                        self.udp_services.insert(address, udp::Service { pool, port, sources });
                    }
                }
            }
        }
    }

    fn add_service(&mut self, endpoint: Endpoint, service: Service) {
        let first_use = self.services.entry(endpoint.clone()).or_insert_with(|| service.clone());
        if *first_use != service {
            self.problems.push(format!("{endpoint} is configured twice; only its first use is served"));
        }
    }

    fn add_pool(&mut self, name: String, mut spec: routing::Pool, old: &Self, settings: &Settings) {
        let before = old.pools.get(&name).map(Arc::as_ref);
        let mut members = Vec::new();
        for wanted in std::mem::take(&mut spec.backends) {
            let peer = (wanted.place.node != settings.me).then(|| self.peer(wanted.place, old, settings));
            if peer.is_none() && !self.local.contains_key(&wanted.id) {
                let known = old.local.get(&wanted.id).filter(|backend| backend.is(&wanted)).cloned();
                self.local.insert(wanted.id.clone(), known.unwrap_or_else(|| Backend::new(&wanted, None)));
            }

            let known = before.and_then(|pool| pool.backends().find(|backend| backend.is(&wanted))).cloned();
            let backend = known.unwrap_or_else(|| Backend::new(&wanted, peer));
            members.push(PoolBackend { backend, is_draining: wanted.is_draining });
        }

        let pool = Pool::new(&name, &spec, members, before);
        self.pools.insert(name, Arc::new(pool));
    }

    fn peer(&mut self, place: NodeAddress, old: &Self, settings: &Settings) -> Arc<Peer> {
        let find = |table: &Self| table.peers.iter().find(|peer| peer.place == place).cloned();
        if let Some(peer) = find(self) {
            return peer;
        }

        let peer = find(old).unwrap_or_else(|| Arc::new(Peer::start(place, settings)));
        self.peers.push(peer.clone());
        peer
    }
}

/// For a listener on all IPv4 addresses, returns the same port on all IPv6 addresses.
fn ipv6_counterpart(address: Option<SocketAddr>) -> Option<SocketAddr> {
    let address = address?;
    let is_everywhere = address.ip() == Ipv4Addr::UNSPECIFIED;
    is_everywhere.then(|| SocketAddr::from((Ipv6Addr::UNSPECIFIED, address.port())))
}
