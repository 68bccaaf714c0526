//! The routes and published ports that lead to the services of a Compose application.
//!
//! Their pools follow the application's own, so only the live release gets connections. A client that comes during an update waits,
//! and writes nothing that the update's return would take back.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
};

use scp_model::{
    Name,
    app::{HealthKind, InstanceKey},
    network::node::ForwardProtocol,
    site::{
        Site,
        ports::{ServicePort, ServiceRoute},
        routing::{Backend, HttpRoute, Pool, PortRoute, pool_name},
    },
};
use scp_state::apps::AppRecord;

use super::Builder;

impl Builder<'_> {
    /// `main` is the pool for the application's requests.
    pub(super) fn add_published(&mut self, app: AppRecord<'_>, main: &Pool) {
        let site = &app.spec.site;
        let is_worker = app.status.live.is_some() && app.served_program().health.kind == HealthKind::Process;
        if is_worker && !site.service_routes.is_empty() {
            self.add_site(app.resource, &Site { access: site.access.clone(), ..Site::default() });
        }

        for ServiceRoute { route, target } in &site.service_routes {
            let pool = self.add_route_pool(app, main, target);
            self.routing.routes.push(HttpRoute {
                host: route.host.clone(),
                path: route.path.clone(),
                pool,
                allows_http: site.allows_http,
                owner: app.resource.id,
            });
        }

        for port in &site.ports {
            if self.state.hold_of_port(app, port).is_some() {
                continue;
            }

            // The name changes with the target, which closes the connections to the former one.
            let ServicePort { service, port: number } = &port.target;
            let suffix = format!("{}-{}-{service}-{number}", port.protocol.word(), port.first);
            let pool = format!("{}-{suffix}", pool_name(app.resource.key()));
            self.routing.pools.insert(pool.clone(), service_pool(app, main, service, &suffix));

            let addresses = self.listening_addresses(port.protocol);
            self.routing.ports.push(PortRoute { port: port.clone(), addresses, pool });
        }
    }

    /// Returns the name of a route's pool. It has no backend while the route is held.
    fn add_route_pool(&mut self, app: AppRecord<'_>, main: &Pool, target: &ServicePort) -> String {
        let main_name = pool_name(app.resource.key());
        if app.served_program().http_port_of(&target.service) == Some(target.port) {
            return main_name;
        }

        let suffix = format!("http-{}-{}", target.service, target.port);
        let pool = match app.hold_of_route(target) {
            Some(_) => Pool { project: main.project, ..Pool::default() },
            None => Pool {
                service_port: Some(target.port),
                admin_links: main.admin_links.clone(),
                ..service_pool(app, main, &target.service, &suffix)
            },
        };

        let name = format!("{main_name}-{suffix}");
        self.routing.pools.insert(name.clone(), pool);
        name
    }

    /// UDP needs a socket for each address, because a reply has to come from the one that its client has used.
    fn listening_addresses(&self, protocol: ForwardProtocol) -> BTreeSet<IpAddr> {
        if protocol == ForwardProtocol::Tcp {
            return [IpAddr::V4(Ipv4Addr::UNSPECIFIED)].into();
        }

        let profile = &self.node.profile;
        let floating = self.state.app_settings().address.map(|(_, address)| IpAddr::V4(address));
        let interfaces = self.node.interfaces.iter().map(|interface| interface.address);
        let all = interfaces.chain([profile.mesh_address.ip(), profile.api_address.ip()]).chain(floating);
        all.filter(|address| address.is_ipv4() && !address.is_unspecified()).collect()
    }
}

/// A pool of the same instances as `main`, at the supervisor of a service.
fn service_pool(app: AppRecord<'_>, main: &Pool, service: &Name, suffix: &str) -> Pool {
    let front_port = |backend: &Backend| {
        let mut instances = app.status.instances.iter();
        let (_, instance) = instances.find(|(epoch, _)| {
            InstanceKey { app: app.resource.id, epoch: **epoch }.namespace() == backend.namespace
        })?;
        app.status.releases.get(&instance.release)?.template.program.front_port_of(service)
    };

    // Only a draining instance can lack the port, and it gets no new connection.
    let backends = main.backends.iter().map(|backend| Backend {
        id: format!("{}-{suffix}", backend.id),
        address: (Ipv4Addr::LOCALHOST, front_port(backend).unwrap_or(0)).into(),
        ..backend.clone()
    });
    Pool {
        backends: backends.collect(),
        holds_requests: main.holds_requests,
        project: main.project,
        code: main.code,
        ..Pool::default()
    }
}
