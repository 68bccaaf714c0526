//! Changes of the routes and published ports that lead to an application's services.

use std::ops::RangeInclusive;

use scp_api_core::{call::Call, invalid::Invalid};
use scp_model::{
    Name, Text,
    app::{App, Program},
    message,
    network::{IpRange, node::ForwardProtocol},
    site::{
        BALANCER_PORTS, Route, Site,
        ports::{PublishedPort, ServicePort, ServiceRoute, parse_ports},
    },
};
use scp_operations::admission::resource::{Lookup, may_use_ports};

use crate::{
    texts,
    v1::{self, Problem},
};

/// Ports inside a container.
struct Target {
    first: ServicePort,
    protocol: ForwardProtocol,
    /// How many ports follow the first.
    further: u16,
}

/// Reads `SERVICE:PORT[-LAST][/PROTOCOL]`.
fn parse_target(program: &Program, text: &str) -> Result<Target, Text> {
    if !program.is_composed() {
        return Err(texts::ports_need_compose_file());
    }

    let malformed = || texts::not_service_and_port(&text);
    let (service, ports) = text.split_once(':').ok_or_else(malformed)?;
    let (protocol, numbers) = parse_ports(ports).ok_or_else(malformed)?;
    let Some(service) = program.services.keys().find(|known| known.as_str() == service) else {
        let known: Vec<&Name> = program.services.keys().collect();
        return Err(texts::no_such_container(&service, &Text::list(&known)));
    };

    let first = ServicePort { service: service.clone(), port: *numbers.start() };
    Ok(Target { first, protocol, further: numbers.end() - numbers.start() })
}

/// Call it after the application's other routes have been changed.
pub(super) fn change(lookup: &Lookup<'_>, app: &mut App, body: &v1::AppChange, invalid: &mut Invalid) {
    change_routes(app, body, invalid);

    for text in &body.unpublish {
        let named = parse_ports(text);
        let is_named = |port: &PublishedPort| {
            named.as_ref().is_some_and(|(protocol, numbers)| {
                port.protocol == *protocol && port.numbers().contains(numbers.start())
            })
        };
        invalid.check(app.site.ports.iter().any(is_named), "unpublish", texts::port_not_published(text));
        app.site.ports.retain(|port| !is_named(port));
    }

    for asked in &body.publish {
        publish(lookup, app, asked, invalid);
    }
}

fn change_routes(app: &mut App, body: &v1::AppChange, invalid: &mut Invalid) {
    const FIELD: &str = "add_service_routes";

    let site = &mut app.site;
    let named = body.add_routes.iter().chain(&body.remove_routes).chain(body.add_service_routes.keys());
    let changed: Vec<Route> = named.filter_map(|text| text.parse().ok()).collect();
    site.service_routes.retain(|further| !changed.contains(&further.route));

    for (route, text) in &body.add_service_routes {
        let Some(route) = invalid.take(FIELD, route.parse::<Route>()) else { continue };
        let Some(target) = invalid.take(FIELD, parse_target(&app.template.program, text)) else { continue };
        let is_http = target.protocol == ForwardProtocol::Tcp && target.further == 0;
        invalid.check(is_http, FIELD, texts::route_leads_to_one_port());

        site.service_routes.retain(|further| further.route != route);
        site.routes.insert(route.clone());
        site.service_routes.insert(ServiceRoute { route, target: target.first });
    }
}

fn publish(
    lookup: &Lookup<'_>,
    app: &mut App,
    asked: &v1::AppPortPublish,
    invalid: &mut Invalid,
) -> Option<()> {
    let sources = super::ranges("publish.allow", &asked.allow, invalid);
    invalid.check(!asked.allow.is_empty(), "publish.allow", message::sources_needed().english());
    invalid.check(sources.iter().copied().all(IpRange::is_ipv4), "publish.allow", texts::ports_are_ipv4());
    let Target { first: target, protocol, further } =
        invalid.take("publish.target", parse_target(&app.template.program, &asked.target))?;

    let site = &mut app.site;
    let is_same = |port: &&PublishedPort| {
        port.protocol == protocol
            && port.target == target
            && asked.port.is_none_or(|first| first == port.first)
    };
    let former = site.ports.iter().find(is_same).cloned();
    if let Some(former) = &former {
        site.ports.remove(former);
    }

    let first = asked.port.or(former.map(|former| former.first));
    let first = first.or_else(|| free_port(lookup, site, protocol, further));
    let first = invalid.take("publish.port", first.ok_or_else(texts::no_free_router_port))?;
    let last = first.checked_add(further).ok_or_else(|| message::published_port_invalid().english());
    let last = invalid.take("publish.port", last)?;

    site.ports.insert(PublishedPort { protocol, first, last, target, sources });
    Some(())
}

/// The first of the projects' ports that is free, together with the `further` ones after it.
fn free_port(lookup: &Lookup<'_>, site: &Site, protocol: ForwardProtocol, further: u16) -> Option<u16> {
    let mut used = lookup.state.ports_of_others(protocol, lookup.changed);
    used.extend(site.published_numbers(protocol));

    let is_free = |ports: RangeInclusive<u16>| {
        BALANCER_PORTS.contains(ports.end()) && used.range(ports).next().is_none()
    };
    BALANCER_PORTS.into_iter().find(|first| is_free(*first..=first.saturating_add(further)))
}

/// Checks the permission for the ports that the application did not have. Its members may change the networks of the others.
pub(super) fn may_publish(call: &Call, before: &Site, after: &Site) -> Result<(), Problem> {
    let is_new = |port: &&PublishedPort| {
        !before.ports.iter().any(|had| had.protocol == port.protocol && had.numbers() == port.numbers())
    };
    after.ports.iter().filter(is_new).try_for_each(|port| may_use_ports(call, &port.numbers()))
}
