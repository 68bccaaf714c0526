//! The routes and published ports of a Compose application's services.

use scp_agent::routing::routing;
use scp_model::{
    Command, ResourceId, ServiceActivity, Subject,
    app::{App, Runtime, admin_only::AdminOnly, service::Service},
    command::{Amend, ChangeResource},
    network::{IpRange, node::ForwardProtocol},
    resource::Spec,
    site::{
        Front, LoadBalancer, Route,
        ports::{PublishedPort, ServicePort, ServiceRoute},
        routing::{Routing, pool_name},
    },
};

use crate::{
    city::{ControlPlane, KEY, SHOP},
    failed_updates::{BROKEN, push},
    persistent::{make_persistent, with_share},
    town,
};

fn target(service: &str, port: u16) -> ServicePort {
    ServicePort { service: town::name(service), port }
}

fn tcp(first: u16, target: ServicePort) -> PublishedPort {
    let sources = [IpRange::ALL_IPV4].into();
    PublishedPort { protocol: ForwardProtocol::Tcp, first, last: first, target, sources }
}

/// `web` gets the requests, and has a second site. `git` has a published port.
fn forge() -> ControlPlane {
    let mut city = with_share(&["n1", "n2", "n3"]);
    city.create(|app| {
        make_persistent(app);
        let service = |http_port| Service { image: Some("box:1".into()), http_port, ..Service::default() };
        app.template.program.runtime = Runtime::Oci;
        app.template.program.services =
            [(town::name("git"), service(None)), (town::name("web"), service(Some(80)))].into();

        let route: Route = "staff.example.org".parse().expect("it is a route");
        app.site.routes.insert(route.clone());
        app.site.service_routes.insert(ServiceRoute { route, target: target("web", 8081) });
        app.site.ports.insert(tcp(2222, target("git", 22)));
    });
    assert_eq!(city.status().live, Some(1), "{:#?}", city.status());
    city
}

fn configuration(city: &ControlPlane) -> Routing {
    routing(&city.town.state, city.town.node("n1"))
}

fn is_refused(city: &mut ControlPlane, change: impl FnOnce(&mut App)) -> bool {
    let basis = city.town.state.resources[&KEY].generation;
    let mut app = city.app().clone();
    change(&mut app);
    let change = ChangeResource { id: SHOP, basis, spec: Spec::App(app) };
    city.town.lead(Command::ChangeResource(Box::new(change))).is_err()
}

#[test]
fn a_service_route_has_its_own_pool_and_is_not_the_applications_url() {
    let city = forge();
    let routing = configuration(&city);
    let routes: Vec<_> = routing.routes.iter().filter(|route| route.host == "staff.example.org").collect();

    assert_eq!(routes.len(), 1);
    assert_eq!(routing.pools[&routes[0].pool].service_port, Some(8081));
    assert_eq!(routing.pools[&pool_name(KEY)].service_port, None);
    assert_eq!(city.town.state.health_check_host(&city.app().site), "shop.apps.internal");
}

#[test]
fn no_client_of_a_published_port_reaches_a_release_that_is_not_live() {
    let mut city = forge();
    push(&mut city, BROKEN);

    let mut has_waited = false;
    for _ in 0..60 {
        city.schedule();
        let routing = configuration(&city);
        let pool = &routing.pools[&routing.ports[0].pool];
        let open: Vec<_> = pool.backends.iter().filter(|backend| !backend.is_draining).collect();
        let live: Vec<String> =
            city.status().web_of(1).map(|(epoch, _)| format!("instance-{}-", epoch.0)).collect();

        assert!(open.iter().all(|backend| live.iter().any(|id| backend.id.starts_with(id))));
        has_waited |= open.is_empty() && pool.holds_requests;
        city.run(1);
    }
    assert!(has_waited);
}

#[test]
fn an_unconfirmed_release_and_a_quiet_application_publish_nothing() {
    let mut city = forge();
    push(&mut city, &[]);
    city.change(|app| app.admin_only = Some(Box::new(AdminOnly::new(app.template.package))));
    city.settle();
    assert!(configuration(&city).ports.is_empty());

    let mut city = forge();
    assert_eq!(configuration(&city).ports.len(), 1);
    city.ask(Command::Amend(Box::new(Amend {
        subject: Subject::Resource(KEY),
        tag: None,
        labels: Default::default(),
        command: None,
        annotations: None,
        fence: None,
        protects: false,
        restores: None,
        activity: ServiceActivity::Quiet,
    })));
    assert!(configuration(&city).ports.is_empty());
}

#[test]
fn no_published_port_leads_around_the_staff_rule() {
    let mut city = forge();
    city.change(|app| app.site.ports.extend([tcp(8080, target("web", 80)), tcp(8081, target("web", 8081))]));
    assert_eq!(configuration(&city).ports.len(), 3);

    city.change(|app| app.site.access.networks = ["192.0.2.0/24".parse().expect("it is a range")].into());
    let open: Vec<u16> = configuration(&city).ports.iter().map(|route| route.port.first).collect();
    assert_eq!(open, [2222]);
}

#[test]
fn a_port_has_one_owner_and_named_sources() {
    let mut city = forge();
    let balancer = LoadBalancer::new(Front::Tcp(Some(20_000)));
    city.add(ResourceId::from_u128(70), "ldap", Spec::LoadBalancer(balancer));

    let git = |first| tcp(first, target("git", 23));
    let refused = [
        git(20_000),
        git(443),
        git(2222),
        git(0),
        PublishedPort { sources: [].into(), ..git(20_001) },
        PublishedPort { last: 21_000, ..git(20_001) },
        PublishedPort { protocol: ForwardProtocol::Udp, ..git(4789) },
    ];
    for port in refused {
        assert!(is_refused(&mut city, |app| app.site.ports.extend([port.clone()])), "{port}");
    }

    let udp = PublishedPort { protocol: ForwardProtocol::Udp, ..git(20_000) };
    assert!(!is_refused(&mut city, |app| app.site.ports.extend([udp])));
}
