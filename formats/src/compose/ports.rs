//! Published ports, and the choice of the one that gets the route. The others open nothing until their owner asks for it.

use std::collections::{BTreeMap, BTreeSet};

use scp_client::v1;
use scp_model::{app::service::INTERNAL_VARIABLE, site::ports::range_text};

use super::{Node, Place, Project, Report, Service, keys, report::items, scalars::split_tag};
use crate::{advisor::Risk, texts};

/// Ports of TLS, mail, databases, queues and other protocols that are not plain HTTP, so the router cannot
/// forward to them.
pub(super) const NOT_HTTP: [u16; 35] = [
    21, 22, 25, 53, 110, 143, 162, 389, 443, 465, 514, 587, 636, 993, 995, 1025, 1389, 1433, 1521, 1636,
    1883, 2222, 3306, 3389, 4433, 5222, 5432, 5672, 5900, 6379, 8443, 9042, 9443, 11211, 27017,
];
/// Ports of search engines, and of the consoles of mail catchers and queues. These often have no login, so
/// only `--web` routes to them.
const INTERNAL: [u16; 7] = [1080, 5555, 8025, 8123, 8983, 9200, 15672];
/// The port of Elasticsearch and OpenSearch. Other software serves its site there.
const SEARCH_PORT: u16 = 9200;
/// Parts of the names of images that administer another service. They get the route only if nothing else can.
const CONSOLES: [&str; 9] = [
    "adminer",
    "phpmyadmin",
    "pgadmin",
    "pgweb",
    "mongo-express",
    "redis-commander",
    "redisinsight",
    "kibana",
    "dashboard",
];
/// Of a service's several ports, these are preferred for the route.
const USUAL_HTTP: [u16; 5] = [80, 3000, 8000, 8080, 9000];
/// Ports that a server needs for SSH, the router and the API.
const OF_SERVERS: [u16; 4] = [22, 80, 443, 8443];

/// A port of a service, or a range of ports.
pub struct Port {
    pub first: u16,
    pub last: u16,
    /// The port or range on Docker's host. This field and the address may be empty.
    pub published: String,
    pub address: String,
    pub protocol: String,
    /// A label or variable tells a proxy to forward to it.
    is_announced: bool,
    place: Place,
}

impl Port {
    /// A port to which a proxy forwards the requests for its own ports, `front`. It is bound if one of those for sites is.
    /// A dashboard's port counts only if there is no other.
    pub(super) fn behind_proxy(number: u16, front: &[&Self], place: Place) -> Self {
        let is_for_sites =
            |port: &Self| matches!(port.first, 80 | 443) || matches!(port.published.as_str(), "80" | "443");
        let narrowest = front.iter().max_by_key(|port| (is_for_sites(port), port.is_bound()));
        let address = narrowest.map(|port| port.address.clone()).unwrap_or_default();
        Self {
            first: number,
            last: number,
            published: "80".into(),
            address,
            protocol: "tcp".into(),
            is_announced: true,
            place,
        }
    }

    pub(super) fn is_public_http(&self) -> bool {
        self.may_be_http() && !self.is_bound() && !INTERNAL.contains(&self.first)
    }

    /// Whether the file publishes the port at one address of the host only, as for a proxy or an SSH tunnel.
    fn is_bound(&self) -> bool {
        !matches!(self.address.as_str(), "" | "0.0.0.0" | "::")
    }

    fn may_be_http(&self) -> bool {
        self.protocol == "tcp" && !NOT_HTTP.contains(&self.first)
    }

    /// The command that publishes the port, at the number that the file has for it.
    fn publish_command(&self, app: &str, target: &str) -> String {
        let outer = range(&self.published).map(|(first, _)| first);
        match outer.filter(|first| *first > 0 && !OF_SERVERS.contains(first)) {
            Some(outer) => format!("scpctl app port publish {app} {target} --port {outer} --allow CIDR"),
            None => format!("scpctl app port publish {app} {target} --allow CIDR"),
        }
    }
}

pub(super) fn read(node: Option<Node>, report: &mut Report) -> Vec<Port> {
    let mut ports = Vec::new();
    for item in items(node) {
        let place = item.place.clone();
        let [target, published, address, protocol] = match item.text() {
            Some(text) => split_short_form(text),
            None => read_long_form(item, report),
        };

        let protocol = if protocol.is_empty() { "tcp".to_owned() } else { protocol.to_lowercase() };
        let is_valid = matches!(protocol.as_str(), "tcp" | "udp" | "sctp")
            && (published.is_empty() || range(&published).is_some());
        match range(&target) {
            Some((first, last)) if is_valid && first > 0 => {
                let address = address.trim_matches(['[', ']']).to_owned();
                ports.push(Port { first, last, published, address, protocol, is_announced: false, place });
            }
            _ => report.expected(&place, texts::port_or_published_port_such()),
        }
    }
    ports
}

/// The single TCP ports under `expose`.
pub(super) fn exposed(node: Option<Node>) -> Vec<u16> {
    items(node).iter().filter_map(|item| item.text()?.trim_end_matches("/tcp").parse().ok()).collect()
}

/// The candidate that visitors most likely come to: of a service that is no console, and that no other candidate builds on.
fn likeliest<'a>(
    candidates: &[(&'a String, &'a Port)],
    services: &BTreeMap<String, Service>,
) -> Option<(&'a String, &'a Port)> {
    candidates.iter().copied().min_by_key(|&(name, port)| {
        let service = &services[name];
        let (image, _) = split_tag(service.spec.image.as_deref().unwrap_or_default());
        let is_console = CONSOLES.iter().any(|console| image.contains(console));
        let is_needed =
            candidates.iter().any(|(other, _)| services[*other].spec.depends_on.contains_key(name));
        (is_console, is_needed, service.place.line, !USUAL_HTTP.contains(&port.first), port.place.line)
    })
}

/// Splits `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]` into target, published port, address and protocol.
fn split_short_form(text: &str) -> [String; 4] {
    let (rest, protocol) = text.split_once('/').unwrap_or((text, ""));
    let mut parts = rest.rsplitn(3, ':');
    [parts.next(), parts.next(), parts.next(), Some(protocol)].map(|part| part.unwrap_or_default().to_owned())
}

/// Reads the same parts as [`split_short_form`] from a mapping.
fn read_long_form(item: Node, report: &mut Report) -> [String; 4] {
    let mut keys = report.map(Some(item));
    let parts = ["target", "published", "host_ip", "protocol"]
        .map(|key| report.text(keys.remove(key)).unwrap_or_default());
    report.remaining(keys, keys::PORT);
    parts
}

fn range(text: &str) -> Option<(u16, u16)> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first: u16 = first.parse().ok()?;
    let last: u16 = last.parse().ok()?;
    (first <= last).then_some((first, last))
}

impl Project {
    /// Gives at most one service its `http_port`, and reports the other ports.
    pub(super) fn route(&mut self, app: &str, stated: Option<&str>, before: Option<&v1::App>) {
        let chosen = match stated {
            Some(stated) => self.stated_port(stated),
            None => self.detected_port(before),
        };

        for (name, service) in &mut self.services {
            service.spec.http_port = match &chosen {
                Some((routed, port)) if routed == name => Some(*port),
                _ => None,
            };
        }

        if before.is_none()
            && let Some((name, routed)) = &chosen
            && let Some(tls) =
                self.services[name].ports.iter().find(|port| port.published == "443" && port.first != *routed)
        {
            let message = texts::service_has_own_https(name, routed);
            self.report.risk(Risk::OwnTls, &tls.place, message, texts::service_must_serve_plain_http());
        }
        self.report_other_ports(app, before);
    }

    /// Names the commands that open the ports without the route, unless the application has them open.
    fn report_other_ports(&mut self, app: &str, before: Option<&v1::App>) {
        let published = before.into_iter().flat_map(|before| &before.ports).map(|port| port.target.as_str());
        let routed =
            before.into_iter().flat_map(|before| &before.service_routes).map(|route| route.target.as_str());
        let open: BTreeSet<&str> =
            published.chain(routed).map(|target| target.trim_end_matches("/tcp")).collect();

        for (name, service) in &self.services {
            for port in &service.ports {
                let numbers = range_text(&(port.first..=port.last));
                let shown = format!("{numbers}/{}", port.protocol);
                let is_single_tcp = port.protocol == "tcp" && port.first == port.last;
                let target = format!("{name}:{}", shown.trim_end_matches("/tcp"));
                if (is_single_tcp && service.spec.http_port == Some(port.first))
                    || open.contains(target.as_str())
                {
                    continue;
                }

                let unpublished = texts::not_published_other_services_reach(&shown, &name);
                if port.protocol == "sctp" {
                    self.report.note(&port.place, unpublished);
                    continue;
                }
                let publish = texts::to_publish_it().colon(&port.publish_command(app, &target));
                self.report.note(&port.place, scp_model::texts::sentences(&unpublished, &publish));

                if is_single_tcp && port.may_be_http() {
                    let command = format!("scpctl app route add {app} HOST --to {target}");
                    self.report
                        .note(&port.place, texts::http_port_can_have_route(&shown, &name).colon(&command));
                }
            }
        }
    }

    fn stated_port(&mut self, stated: &str) -> Option<(String, u16)> {
        if let Some((service, port)) = stated.split_once(':')
            && let Ok(port) = port.parse::<u16>()
            && port > 0
            && self.services.contains_key(service)
        {
            return Some((service.to_owned(), port));
        }

        if stated != "none" {
            let remedy = texts::write_service_port_with_port();
            self.report.refuse(&self.place, texts::web_names_no_port_service(&stated), remedy);
        }
        None
    }

    fn detected_port(&mut self, before: Option<&v1::App>) -> Option<(String, u16)> {
        let mut candidates: Vec<(&String, &Port)> = Vec::new();
        for (name, service) in self.services.iter().filter(|(_, service)| service.engine().is_none()) {
            let is_search = service.spec.image.as_deref().is_some_and(|image| image.contains("search"));
            let is_site = |port: &Port| port.is_announced && port.first == SEARCH_PORT && !is_search;
            let is_http =
                |port: &&Port| port.may_be_http() && (is_site(port) || !INTERNAL.contains(&port.first));
            candidates.extend(service.ports.iter().filter(is_http).map(|port| (name, port)));
        }
        // Prefer the service that was published before. An update must not expose another, such as a database
        // console that was added to the file.
        let earlier = before.and_then(|before| {
            before.program.services.iter().find(|(_, service)| service.http_port.is_some())
        });
        if let Some((routed, _)) = earlier
            && self.services.contains_key(routed)
        {
            candidates.retain(|(name, _)| *name == routed);
        }

        // Docker publishes no port of a service that is only in internal networks.
        if earlier.is_none() {
            candidates.retain(|(name, _)| !self.services[*name].env.contains_key(INTERNAL_VARIABLE));
        }

        let is_public = |(name, port): &(&String, &Port)| {
            !port.is_bound()
                || earlier
                    .is_some_and(|(routed, service)| routed == *name && service.http_port == Some(port.first))
        };
        if candidates.iter().any(is_public) {
            candidates.retain(is_public);
        } else if !self.is_staff_only
            && earlier.is_none()
            && let Some((name, port)) = likeliest(&candidates, &self.services)
        {
            let address = &port.address;
            let first = port.first;
            let remedy = texts::publish_add_web(&format!("{name}:{first}"))
                .then(&texts::restrict_add_staff_network_cidr());
            self.report.risk(Risk::NoRoute, &port.place, texts::port_bound_gets_no_route(&address), remedy);

            return None;
        } else if !self.is_staff_only {
            candidates.clear();
        }

        if let Some((routed, service)) = earlier
            && let Some((_, port)) = candidates
                .iter()
                .find(|(name, port)| *name == routed && service.http_port == Some(port.first))
        {
            return Some((routed.clone(), port.first));
        }

        if candidates.iter().any(|(_, port)| port.published == "80") {
            candidates.retain(|(_, port)| port.published == "80");
        }
        let mut distinct: BTreeSet<(String, u16)> =
            candidates.iter().map(|&(name, port)| (name.clone(), port.first)).collect();
        let remedy = texts::name_service_http_port_with();
        match distinct.len() {
            1 => return distinct.pop_first(),
            0 if earlier.is_some() => {
                self.report.refuse(&self.place, texts::route_port_no_longer_published(), remedy)
            }
            0 => self.report.risk(Risk::NoRoute, &self.place, texts::no_http_port_published_so(), remedy),
            _ => {
                let (name, port) = likeliest(&candidates, &self.services)?;

                let choices: Vec<String> =
                    distinct.iter().map(|(name, port)| format!("{name}:{port}")).collect();
                let choices = choices.join(", ");
                // An update must not move the route to a port that nobody has chosen.
                if earlier.is_some() {
                    self.report.refuse(&port.place, texts::only_one_can_get_route(&choices), remedy);
                    return None;
                }

                let chosen = texts::one_port_gets_route(&format!("{name}:{}", port.first), &choices);
                self.report.risk(Risk::GuessedPort, &port.place, chosen, texts::name_another_with_web());
                return Some((name.clone(), port.first));
            }
        }
        None
    }
}
