//! Services that only assist Docker through its socket, and whose work the city does. They are left out.
//!
//! A proxy is left out only if it merely forwards requests. The ports that it would forward to then count as published.

use std::sync::LazyLock;

use regex::Regex;
use scp_client::v1;

use super::{
    Map, Node, Place, Port, Project, Reader, Service,
    database::Folder,
    mounts::PACKAGE,
    report::items,
    scalars::{self, split_tag},
};
use crate::{detect::index::pattern, path, texts};

/// Images that update, restart or show containers, or get certificates for a proxy.
const CARETAKERS: [&str; 13] = [
    "watchtower",
    "ouroboros",
    "diun",
    "autoheal",
    "docker-autoheal",
    "dozzle",
    "wud",
    "whats-up-docker",
    "portainer",
    "portainer-ce",
    "cadvisor",
    "acme-companion",
    "letsencrypt-nginx-proxy-companion",
];
/// Applications that use the socket only for an optional feature, such as a list of containers.
const OPTIONAL_SOCKET_USERS: [&str; 4] =
    ["/goauthentik/server", "/uptime-kuma", "/gethomepage/homepage", "/homarr"];
/// Where nginx-proxy expects the socket. This identifies an image that is built from it.
const NGINX_PROXY_SOCKET: &str = ":/tmp/docker.sock";
/// The names of Traefik's entry points for visitors. Another, such as `web-internal`, is probably not for them.
const PUBLIC_ENTRY_POINTS: [&str; 5] = ["web", "websecure", "web-secure", "http", "https"];
/// Maximum number of a proxy's files and directories that are checked. More count as a restriction.
const ENTRIES_MAX: usize = 100;

/// A setting of Traefik or nginx that restricts access, or names a middleware, which may be a plugin that does.
static RESTRICTION: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(?im)^[^#\n]*((basic|digest|forward|client)auth|auth\.(basic|digest|forward)|clientca|clientip\(|(allow|white)list|middlewares|@docker|auth_(basic|request)|ssl_verify_client|\bdeny\s+(all|[0-9a-f])|\breturn\s+(40[134]|444))",
    )
});
static STORAGE: LazyLock<Regex> =
    LazyLock::new(|| pattern(r"(?i)cert|acme|letsencrypt|ssl|dhparam|/html|\blogs?\b"));
/// A label that makes Traefik change a request's path.
static REWRITE: LazyLock<Regex> = LazyLock::new(|| pattern("stripprefix|addprefix|replacepath"));

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Role {
    Caretaker,
    Proxy,
}

pub(super) struct Helper {
    pub name: String,
    pub role: Role,
    pub service: Service,
    /// It listens on the host's own addresses, without publishing ports.
    has_host_network: bool,
}

/// Whether a proxy has only certificates, pages or logs at this mount point, and no settings.
fn is_storage(target: &str) -> bool {
    STORAGE.is_match(target) && !is_settings_file(target)
}

fn is_settings_file(name: &str) -> bool {
    matches!(path::extension(name).as_str(), "conf" | "toml" | "yaml" | "yml")
}

/// The text of an entry of `volumes`, if that mounts Docker's socket.
pub(super) fn docker_socket(mount: &Node) -> Option<&str> {
    mount.text().or_else(|| mount.text_of("source")).filter(|text| text.contains("/docker.sock"))
}

/// Whether the service with these keys is known to work without Docker's socket.
pub(super) fn is_socket_optional(keys: &Map) -> bool {
    let image = keys.get("image").and_then(Node::text).unwrap_or_default();
    let repository = format!("/{}", split_tag(image).0);
    OPTIONAL_SOCKET_USERS.iter().any(|user| repository.ends_with(user))
}

/// The role of the service with these keys, or `None` if it is a part of the application.
pub(super) fn role(keys: &Map) -> Option<Role> {
    let mounts = items(keys.get("volumes").cloned());
    let socket = mounts.iter().find_map(docker_socket)?;

    let Some(image) = keys.get("image").and_then(Node::text).and_then(scalars::image) else {
        return (keys.contains_key("build") && socket.contains(NGINX_PROXY_SOCKET)).then_some(Role::Proxy);
    };
    match path::file_name(split_tag(&image).0) {
        "traefik" | "nginx-proxy" => Some(Role::Proxy),
        name => CARETAKERS.contains(&name).then_some(Role::Caretaker),
    }
}

impl Reader<'_> {
    /// Reads a helper's keys without reporting them, since it will not run.
    pub(super) fn helper(&mut self, name: String, role: Role, place: Place, keys: Map) -> Helper {
        let has_host_network = keys.get("network_mode").and_then(Node::text) == Some("host");
        let report = std::mem::take(&mut self.report);
        let service = self.service(&name, place, keys);
        self.report = report;
        Helper { name, role, service, has_host_network }
    }
}

impl Service {
    /// The labels of Traefik's HTTP routers that end with `suffix`.
    fn router_labels(&self, suffix: &str) -> Vec<&str> {
        let is_wanted = |name: &str| {
            (name.starts_with("traefik.http.routers.") || name.starts_with("traefik.frontend."))
                && name.ends_with(suffix)
        };
        self.labels
            .iter()
            .filter(|(name, _)| is_wanted(name))
            .map(|(_, label)| label.value.as_str())
            .collect()
    }

    fn is_behind_traefik(&self) -> bool {
        let is_enabled = match self.labels.get("traefik.enable") {
            Some(label) => label.value.eq_ignore_ascii_case("true"),
            None => !self.router_labels("").is_empty(),
        };

        // Every router has to be public, because the route may get the port of any.
        let is_public = |names: &&str| {
            names.split(',').any(|name| PUBLIC_ENTRY_POINTS.contains(&name.trim().to_lowercase().as_str()))
        };
        is_enabled && self.router_labels(".entrypoints").iter().all(is_public)
    }

    /// The ports to which Traefik or nginx-proxy would forward requests. Empty if only the image states the port.
    fn proxied_ports(&self) -> Vec<u16> {
        let mut stated: Vec<u16> = if self.is_behind_traefik() {
            let is_port = |name: &str| {
                name == "traefik.port" || name.starts_with("traefik.http.") && name.ends_with(".server.port")
            };
            let labels = self.labels.iter().filter(|(name, _)| is_port(name));
            labels.filter_map(|(_, label)| label.value.parse().ok()).collect()
        } else if self.env.contains_key("VIRTUAL_HOST") {
            self.env.get("VIRTUAL_PORT").and_then(|port| port.parse().ok()).into_iter().collect()
        } else {
            return Vec::new();
        };

        if stated.is_empty() {
            let published = self.ports.iter().map(|port| port.first);
            let only_known = self.exposed.iter().copied().chain(published).min();
            stated.extend(only_known.or(self.env.contains_key("VIRTUAL_HOST").then_some(80)));
        }
        stated.sort_unstable();
        stated.dedup();
        stated
    }

    /// Whether the proxy must do more for this service than the router does. `port_count` counts the proxied ports of all services.
    fn needs_own_proxy(&self, port_count: usize) -> bool {
        let differs = |name: &str, usual: &str| {
            self.env.get(name).is_some_and(|value| !value.is_empty() && value != usual)
        };
        let has_special_label = self.labels.iter().any(|(name, label)| {
            REWRITE.is_match(name) || name.ends_with(".server.scheme") && label.value != "http"
        });

        let has_paths = |rule: &&str| rule.replace("PathPrefix(`/`)", "").contains("Path");
        let rules = self.router_labels(".rule");
        let is_split = rules.iter().any(has_paths) && (port_count > 1 || rules.iter().all(has_paths));

        has_special_label
            || is_split
            || differs("VIRTUAL_PROTO", "http")
            || differs("VIRTUAL_PATH", "/")
            || differs("VIRTUAL_HOST_MULTIPORTS", "")
            || differs("NETWORK_ACCESS", "external")
    }

    /// Whether this proxy's own settings restrict access, or cannot be read.
    fn may_restrict(&self, folder: Folder<'_>) -> bool {
        let arguments = self.spec.entrypoint.iter().chain(&self.spec.command).flatten();
        // A folder that is absent on this computer may have rules on Docker's host.
        let has_unread_files = self.host_mounts.iter().any(|host| !is_storage(&host.target));
        // nginx-proxy requires clients' certificates if it finds such a file among its own.
        let mut stored = self.spec.mounts.values().filter(|mount| mount.kind == PACKAGE);
        let has_client_ca = stored.any(|mount| {
            let names = (folder.list)(&mount.source);
            names.iter().chain([&mount.source]).any(|name| name.ends_with("ca.crt"))
        });

        if has_unread_files
            || has_client_ca
            || arguments.chain(self.env.keys()).any(|setting| RESTRICTION.is_match(setting))
            || self.spec.mounts.keys().any(|target| target.contains("htpasswd"))
        {
            return true;
        }

        let mounts = self.spec.mounts.iter();
        let mut entries: Vec<String> = mounts
            .filter(|(target, mount)| mount.kind == PACKAGE && !is_storage(target))
            .map(|(_, mount)| mount.source.clone())
            .collect();
        entries.extend(self.build.as_ref().and_then(|build| build.context()));

        for _ in 0..ENTRIES_MAX {
            let Some(entry) = entries.pop() else { return false };
            match (folder.read_file)(&entry) {
                // An upload may lack the file.
                Ok(None) if is_settings_file(&entry) => return true,
                Ok(None) => entries.extend((folder.list)(&entry)),
                Ok(Some(bytes)) => {
                    if entry.contains("htpasswd") || RESTRICTION.is_match(&String::from_utf8_lossy(&bytes)) {
                        return true;
                    }
                }
                Err(_) => return true,
            }
        }
        true
    }
}

impl Project {
    /// Reports the helpers, and publishes the ports that a proxy would forward to.
    pub(super) fn replace_helpers(&mut self, folder: Folder<'_>, before: Option<&v1::App>) {
        let port_count: usize = self.services.values().map(|service| service.proxied_ports().len()).sum();
        let demanding = self.services.iter().find(|(_, service)| service.needs_own_proxy(port_count));
        let demanding = demanding.map(|(name, _)| name.clone());

        for Helper { role, service, .. } in &self.helpers {
            let place = &service.place;
            let remedy = texts::proxy_remove_or_replace();
            match (role, &demanding) {
                (Role::Caretaker, _) => self.report.warn(place, texts::caretaker_left_out(), ""),
                (Role::Proxy, Some(name)) => self.report.refuse(place, texts::proxy_does_more(name), remedy),
                (Role::Proxy, None) if service.may_restrict(folder) => {
                    self.report.refuse(place, texts::proxy_may_restrict(), remedy);
                }
                (Role::Proxy, None) => self.report.warn(place, texts::proxy_left_out(), ""),
            }
        }

        // Without a proxy in the file, the labels are for one outside it. They count only if nothing else is published.
        let proxies: Vec<&Helper> = self.helpers.iter().filter(|helper| helper.role == Role::Proxy).collect();
        let has_site = self.services.values().flat_map(|service| &service.ports).any(Port::is_public_http);
        // An update must not give requests to an application that had none.
        let had_no_route = before.is_some_and(|before| {
            before.program.services.values().all(|service| service.http_port.is_none())
        });
        // Visitors reach such a proxy only through something else, such as a tunnel that has its own rules.
        let is_hidden = proxies.iter().any(|proxy| proxy.service.ports.is_empty() && !proxy.has_host_network);
        if demanding.is_some() || had_no_route || is_hidden || proxies.is_empty() && has_site {
            return;
        }

        let front: Vec<&Port> = proxies.iter().flat_map(|proxy| &proxy.service.ports).collect();
        for service in self.services.values_mut() {
            for number in service.proxied_ports() {
                service.ports.push(Port::behind_proxy(number, &front, service.place.clone()));
            }
        }
    }
}
