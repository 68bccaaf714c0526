//! The configuration of this node's router, from the state. The node adds the certificate that the city's CA issues to it.
//!
//! A node barred from a project's data serves none of its routes: requests pass through the router in plain text.

mod published;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr, SocketAddr},
};

use scp_model::{
    Epoch, NodeId, ResourceId, Unit,
    app::{HealthKind, InstanceKey, PORT, Program, persistence::FRONT_PORT},
    compliance::holding::Holding,
    database::endpoint::NodeAddress,
    network::node::{ForwardProtocol, NetNumber},
    node::Node,
    resource::Resource,
    site::{
        Certificate, Front, Issued, LoadBalancer, PrivateFront, Site,
        routing::{
            Backend, Check, HostCertificate, HttpRoute, Pool, RestrictedSite, Routing, TcpRoute, member_id,
            pool_name,
        },
        staff::LOGIN_LABEL,
    },
    unit::sandbox::Power,
    vm::{VmPhase, migration::Migration},
    volume::{
        APPEND_LOCK_PORT, NFS_PORT, Volume,
        iscsi::{ISCSI_PORT, IscsiExport, target_namespace},
        share_namespace,
    },
};
use scp_state::{State, apps::AppRecord, feasibility};

use crate::network;

/// The router's own health check for an application's instances. It is needed although each instance's node
/// checks it too, because a node whose disk hangs cannot report the result.
fn app_check(state: &State, app: AppRecord<'_>, program: &Program) -> Check {
    let Some(path) = program.health_path() else { return Check::Connect };
    Check::Responds { host: state.health_check_host(&app.spec.site), path: path.replace(' ', "%20") }
}

pub fn routing(state: &State, me: NodeId) -> Routing {
    let Some(node) = state.nodes.get(&me) else { return Routing::default() };
    let mut builder = Builder { state, node, routing: Routing::default() };
    for app in state.apps() {
        builder.add_app(app);
    }
    for (resource, balancer) in state.each::<LoadBalancer>() {
        builder.add_balancer(resource, balancer);
    }
    builder.add_shares();
    for (resource, export) in state.each::<IscsiExport>() {
        builder.add_iscsi_export(resource, export);
    }
    builder.add_certificates();

    if builder.routing.login_host.is_some() {
        builder.routing.disabled_accounts = state.disabled_accounts().map(str::to_owned).collect();
    }

    builder.routing
}

/// Whether two states yield the same configuration. Compares pointers, so false negatives are possible.
pub fn is_same(a: &State, b: &State) -> bool {
    a.has_machines_of(b)
        && a.tenancy.labels.ptr_eq(&b.tenancy.labels)
        && a.tenancy.users.ptr_eq(&b.tenancy.users)
        && a.providers().eq(b.providers())
}

/// The names for which the router has certificates from the city's CA.
pub fn certified_names(state: &State) -> Vec<String> {
    let hosts: BTreeSet<&String> = state.derived.resources.hosts.iter().map(|(host, ..)| host).collect();
    let lacks_one = |host: &&String| state.serving_certificate(host).is_none();
    let settings = state.app_settings();
    let former = settings.former_domains.iter().map(|former| &former.domain);
    let wildcards = std::iter::once(&settings.domain).chain(former).map(|domain| format!("*.{domain}"));
    wildcards.chain(hosts.into_iter().filter(lacks_one).cloned()).collect()
}

/// The TCP ports on which the router listens.
pub(crate) fn ports(state: &State) -> BTreeSet<u16> {
    let balancers = state.each::<LoadBalancer>().filter_map(|(_, balancer)| match balancer.front {
        Front::Tcp(port) => port,
        Front::Http(_) | Front::Private(_) | Front::Closed => None,
    });
    let published = state.published_ports(ForwardProtocol::Tcp);
    balancers
        .chain(published)
        .chain([state.app_settings().http_port, state.app_settings().https_port])
        .collect()
}

fn everywhere(port: u16) -> SocketAddr {
    (Ipv4Addr::UNSPECIFIED, port).into()
}

struct Builder<'a> {
    state: &'a State,
    node: &'a Node,
    routing: Routing,
}

impl Builder<'_> {
    fn place(&self, node: NodeId) -> Option<NodeAddress> {
        Some(NodeAddress { node, address: self.state.nodes.get(&node)?.profile.mesh_address.ip() })
    }

    fn add_site(&mut self, resource: &Resource, site: &Site) {
        let settings = self.state.app_settings();
        self.routing.http = Some(everywhere(settings.http_port));
        self.routing.https = Some(everywhere(settings.https_port));
        self.routing.trusted_proxies = settings.trusted_proxies.iter().copied().collect();

        // Only the entry in `restricted` names the pool of a site that is not public. Its routes name none.
        let pool = if site.access.is_public() {
            pool_name(resource.key())
        } else {
            let pool = pool_name(resource.key());
            let access = self.state.rule_in_force(&site.access);
            self.routing.restricted.push(RestrictedSite { owner: resource.id, pool, access });
            String::new()
        };

        if !site.access.groups.is_empty() {
            self.routing.login_host = Some(format!("{LOGIN_LABEL}.{}", settings.domain));
        }
        self.routing.redirects.extend(self.state.redirects_of(site));
        self.routing.routes.extend(self.state.routes_of(site).into_iter().map(|route| HttpRoute {
            host: route.host,
            path: route.path,
            pool: pool.clone(),
            allows_http: site.allows_http,
            owner: resource.id,
        }));
    }

    fn add_app(&mut self, app: AppRecord<'_>) {
        let state = self.state;
        let id = app.resource.id;
        if feasibility::ban_of_app(state, id, self.node).is_some() {
            return;
        }

        let live =
            app.status.live.and_then(|live| app.status.releases.get(&live)).map(|release| &release.template);
        let program = live.map(|template| &template.program);

        let backend = |epoch: Epoch, node: NodeId, is_draining: bool| {
            let instance = app.status.instances.get(&epoch);
            let release = instance.and_then(|instance| app.status.releases.get(&instance.release));
            let has_front = instance.is_some_and(|instance| instance.is_guarded)
                || release.is_some_and(|release| release.template.persistence.is_some());
            let port = if has_front { FRONT_PORT } else { PORT };
            let namespace = InstanceKey { app: id, epoch }.namespace();
            let address = (Ipv4Addr::LOCALHOST, port).into();

            Some(Backend {
                id: format!("instance-{}", epoch.0),
                place: self.place(node)?,
                namespace,
                address,
                is_draining,
            })
        };

        let serving = serving(app);
        let web = app.status.instances.iter().filter(|(_, instance)| instance.is_web());
        let placed =
            web.filter_map(|(epoch, instance)| backend(*epoch, instance.node, !serving.contains(epoch)));

        // Keep an evicted instance among the router's backends so that it can finish its requests, unless its node is down.
        let unit = |epoch| Unit::Instance(InstanceKey { app: id, epoch: Epoch(epoch) });
        let evicted =
            state.derived.evictions_of.range((unit(0), NodeId(0))..=(unit(u64::MAX), NodeId(u64::MAX)));
        let evicted = evicted.filter(|(_, node)| state.nodes.get(node).is_some_and(Node::is_up));
        let evicted = evicted
            .filter_map(|(unit, node)| backend(state.evictions.get(&(*node, *unit))?.epoch, *node, true));

        // On kept data no instance starts until a person decides, so nobody is admitted or held.
        let awaits_decision = app.status.has_kept_data() && app.status.next.is_none();
        let admin_links = match app.admin_only() {
            Some(record) => Some(record.links.clone()),
            None => awaits_decision.then(Vec::new),
        };

        let pool = Pool {
            backends: placed.chain(evicted).collect(),
            check: program.map_or(Check::Connect, |program| app_check(state, app, program)),
            is_sticky: true,
            has_inner_tls: program.is_some_and(|program| program.has_inner_tls),
            holds_requests: app.spec.power == Power::Running
                && (live.is_some_and(|template| template.persistence.is_some())
                    || state.pauses_for_migration(app)
                    || app.status.update.is_some()),
            project: app.resource.project,
            code: app.status.live.and_then(|live| app.status.releases.get(&live)?.code),
            admin_links,
            ..Pool::default()
        };

        self.add_published(app, &pool);
        if program.is_none_or(|program| program.health.kind != HealthKind::Process) {
            self.add_site(app.resource, &app.spec.site);
            self.routing.pools.insert(pool_name(app.resource.key()), pool);
        }
    }

    fn add_balancer(&mut self, resource: &Resource, balancer: &LoadBalancer) {
        let state = self.state;
        let members = state.balanced_vms(resource, balancer);
        let is_banned = |vm| feasibility::ban(state, Holding::Unit(Unit::Vm(vm)), self.node).is_some();
        if members.iter().any(|vm| is_banned(vm.id)) {
            return;
        }

        let backends = members.iter().filter_map(|vm| {
            let (network, address) = state.balanced_address(vm)?;
            Some(Backend {
                id: member_id(resource.id, vm.placement?.epoch),
                place: self.place(vm.node()?)?,
                namespace: network::router_of(state, network)?.namespace(),
                address: (address, balancer.member_port).into(),
                is_draining: vm.status.phase != VmPhase::Running,
            })
        });
        let backends = backends.collect();

        // The router of a guest's node makes its connections, so they do not move with the guest.
        let moving = members
            .iter()
            .filter(|vm| vm.control.migration.as_deref().is_some_and(Migration::is_in_progress));
        let migrating: BTreeSet<String> =
            moving.filter_map(|vm| Some(member_id(resource.id, vm.placement?.epoch))).collect();

        let host = match &balancer.front {
            Front::Http(site) => {
                self.add_site(resource, site);
                state.routes_of(site).into_iter().next().map(|route| route.host)
            }
            Front::Tcp(Some(port)) => {
                self.routing.listeners.push(TcpRoute {
                    namespace: None,
                    address: everywhere(*port),
                    pool: pool_name(resource.key()),
                    sources: balancer.sources.clone(),
                });
                None
            }
            Front::Private(front) => {
                if let Some(listener) = self.private_listener(resource, balancer, front) {
                    self.routing.listeners.push(listener);
                }
                None
            }
            Front::Tcp(None) | Front::Closed => None,
        };
        let host = host.unwrap_or_else(|| resource.name.to_string());
        let check =
            balancer.health_path.clone().map_or(Check::Connect, |path| Check::Succeeds { host, path });

        let LoadBalancer { is_sticky, is_round_robin, .. } = *balancer;
        let monitor = balancer.monitor.clone();
        let holds_requests = !migrating.is_empty();
        let pool = Pool {
            backends,
            check,
            is_sticky,
            is_round_robin,
            monitor,
            holds_requests,
            migrating,
            project: resource.project,
            ..Pool::default()
        };
        self.routing.pools.insert(pool_name(resource.key()), pool);
    }

    /// Returns the TCP route of a private load balancer, or `None` if its network is not set up on this node.
    fn private_listener(
        &self,
        resource: &Resource,
        balancer: &LoadBalancer,
        front: &PrivateFront,
    ) -> Option<TcpRoute> {
        let address = (front.address?, front.port?).into();
        let mut here = network::networks_here(self.state, self.node.id).into_iter();
        let (_, router) = here.find(|(network, _)| *network == front.network)?;
        Some(TcpRoute {
            namespace: Some(router.namespace()),
            address,
            pool: pool_name(resource.key()),
            sources: balancer.sources.clone(),
        })
    }

    /// Adds the routes of shares: for this node's own mounts, and for VMs at each share's address in their
    /// network.
    fn add_shares(&mut self) {
        let state = self.state;
        let routers: Vec<(ResourceId, NetNumber)> = network::networks_here(state, self.node.id);
        for (resource, volume) in state.each::<Volume>() {
            let Some(share) = volume.share else { continue };
            let id = resource.id;
            let head = state.storage.volumes.get(&resource.id).and_then(|status| status.head);
            let router = routers.iter().find(|(network, _)| Some(*network) == share.network);
            for (port, suffix) in [(NFS_PORT, ""), (NFS_PORT + 1, "-mount"), (APPEND_LOCK_PORT, "-append")] {
                let pool = format!("share-{id}{suffix}");
                let server = head.and_then(|head| {
                    let namespace = share_namespace(id);
                    let address = (Ipv4Addr::LOCALHOST, port).into();
                    let id = format!("{pool}-{}", head.epoch.0);
                    let place = self.place(head.node)?;
                    Some(Backend { id, place, namespace, address, is_draining: false })
                });

                if port != APPEND_LOCK_PORT
                    && let Some((_, router)) = router
                    && let Some(address) = share.open_address()
                {
                    let address = (IpAddr::V4(address), port).into();
                    let namespace = Some(router.namespace());
                    self.routing.listeners.push(TcpRoute {
                        namespace,
                        address,
                        pool: pool.clone(),
                        sources: None,
                    });
                }

                let backends = server.into_iter().collect();
                self.routing
                    .pools
                    .insert(pool, Pool { backends, project: resource.project, ..Pool::default() });
            }
        }
    }

    /// Adds the route to an export's iSCSI portal, but only on the node that serves the volume.
    fn add_iscsi_export(&mut self, resource: &Resource, export: &IscsiExport) {
        let state = self.state;
        let me = self.node.id;
        let volume = export.volume;
        let Some((network, address)) = export.inner() else { return };
        if state.server_of(volume) != Some(me) {
            return;
        }
        let Some(router) = network::router_of(state, network) else { return };

        let pool = format!("iscsi-{volume}");
        let target = state.grant(Unit::Head(volume), me).and_then(|epoch| {
            // In its namespace, tgtd listens on the export's public address, because iSCSI discovery tells
            // initiators to connect to tgtd's listening address.
            let namespace = target_namespace(volume);
            let address = (export.address?, ISCSI_PORT).into();
            let id = format!("{pool}-{}", epoch.0);
            let place = self.place(me)?;
            Some(Backend { id, place, namespace, address, is_draining: false })
        });

        let namespace = Some(router.namespace());
        let address = (address, ISCSI_PORT).into();
        self.routing.listeners.push(TcpRoute { namespace, address, pool: pool.clone(), sources: None });

        let backends = target.into_iter().collect();
        self.routing.pools.insert(pool, Pool { backends, project: resource.project, ..Pool::default() });
    }

    fn add_certificates(&mut self) {
        // The web console's ACME certificate is validated over HTTP, so the router must listen even if the
        // city has no applications.
        if let Some((_, console)) = self.state.console_certificate()
            && console.is_acme
        {
            self.routing.http = Some(everywhere(self.state.app_settings().http_port));
            self.routing.challenges.extend(console.challenge.clone());
        }

        if self.routing.https.is_none() {
            return;
        }

        let for_host = |host: String, issued: &Issued| HostCertificate {
            hosts: vec![host],
            chain: issued.chain.clone(),
            key: issued.key.clone(),
        };

        // Name each host, and never an upload's wildcard, which may also cover other projects' names.
        let hosts: BTreeSet<&String> =
            self.state.derived.resources.hosts.iter().map(|(host, ..)| host).collect();
        let mut served: BTreeMap<ResourceId, HostCertificate> = BTreeMap::new();
        for host in hosts {
            if let Some((resource, Certificate { issued: Some(issued), .. })) =
                self.state.serving_certificate(host)
            {
                served
                    .entry(resource.id)
                    .and_modify(|certificate| certificate.hosts.push(host.clone()))
                    .or_insert_with(|| for_host(host.clone(), issued));
            }
        }
        self.routing.certificates.extend(served.into_values());

        for (_, certificate) in self.state.each::<Certificate>() {
            self.routing.challenges.extend(certificate.challenge.clone());
        }

        let settings = self.state.app_settings();
        if let Some(wildcard) = &settings.wildcard {
            self.routing.certificates.push(for_host(format!("*.{}", settings.domain), wildcard));
        }
        for former in &settings.former_domains {
            let wildcard =
                former.wildcard.as_ref().map(|issued| for_host(format!("*.{}", former.domain), issued));
            self.routing.certificates.extend(wildcard);
        }
    }
}

/// The instances that get new requests: the healthy web instances of the live release. If none is healthy,
/// returns all of them, because they may still answer.
pub fn serving(app: AppRecord<'_>) -> BTreeSet<Epoch> {
    let live = || app.status.live.into_iter().flat_map(|live| app.status.web_of(live));
    let healthy: BTreeSet<Epoch> =
        live().filter(|(_, instance)| instance.is_healthy()).map(|(epoch, _)| epoch).collect();
    if healthy.is_empty() { live().map(|(epoch, _)| epoch).collect() } else { healthy }
}
