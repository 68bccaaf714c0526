//! Variables that lead to a host which only exists under Docker: a container of another file, Docker's host, or a fixed address.

use std::{collections::BTreeSet, sync::LazyLock};

use regex::Regex;

use super::Project;
use crate::{advisor::Risk, detect::index::pattern, texts};

const DOCKER_HOSTS: [&str; 3] = ["host.docker.internal", "host.containers.internal", "172.17.0.1"];
/// Values that name no other container.
const NO_PEERS: [&str; 6] = ["localhost", "none", "null", "false", "true", "auto"];

/// The name of a variable whose value is the host of a server that the application needs.
static SERVER_NAME: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"(?i)(DB|DATABASE|SQL|POSTGRES|PG|REDIS|MONGO|CACHED?|SEARCH|RABBITMQ|AMQP|BROKER)[0-9_]*HOST(NAME)?$",
    )
});
/// A host without dots, which only Docker's DNS resolves.
static PLAIN_HOST: LazyLock<Regex> = LazyLock::new(|| pattern(r"^([A-Za-z][0-9A-Za-z_-]*)(?::[0-9]+)?$"));
/// The same in a URL. Other schemes often have something else in the host's place.
static PLAIN_HOST_IN_URL: LazyLock<Regex> = LazyLock::new(|| {
    pattern(
        r"^(?:jdbc:)?(?:https?|postgres(?:ql)?|mysql2?|mariadb|rediss?|mongodb|amqps?)://(?:[^/]*@)?([A-Za-z][0-9A-Za-z_-]*)(?::[0-9]+)?(?:$|/[^@]*$)",
    )
});

/// The container that a variable names.
fn peer(name: &str, value: &str) -> Option<String> {
    let host = if SERVER_NAME.is_match(name) { PLAIN_HOST.captures(value) } else { None };
    let host = host.or_else(|| PLAIN_HOST_IN_URL.captures(value))?[1].to_lowercase();
    (!NO_PEERS.contains(&host.as_str())).then_some(host)
}

/// Whether a text has this host name or address, and not only as a part of a longer one.
fn mentions(text: &str, host: &str) -> bool {
    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '.').any(|word| word == host)
}

impl Project {
    /// Call this while the databases are still among the services.
    pub(super) fn report_unknown_hosts(&mut self) {
        let mut known: BTreeSet<String> = BTreeSet::new();
        for (name, service) in &self.services {
            known.extend(service.spec.aliases.iter().chain([name]).map(|host| host.to_lowercase()));
        }
        let fixed: Vec<&String> =
            self.services.values().flat_map(|service| &service.fixed_addresses).collect();

        for service in self.services.values() {
            let place = &service.place;
            let extra_hosts = service.env.get("SCP_EXTRA_HOSTS").map_or("", String::as_str);
            let is_unknown = |host: &str| !known.contains(host) && !extra_hosts.contains(&format!("{host}="));

            for (name, value) in &service.env {
                if DOCKER_HOSTS.into_iter().any(|host| mentions(value, host) && is_unknown(host)) {
                    let message = texts::variable_names_docker_host(name);
                    self.report.risk(Risk::ServerAccess, place, message, texts::name_reachable_host());
                } else if fixed.iter().any(|address| mentions(value, address))
                    || peer(name, value).is_some_and(|host| is_unknown(&host))
                {
                    let message = texts::variable_names_unknown_host(name);
                    self.report.risk(Risk::UnknownHosts, place, message, texts::name_reachable_host());
                }
            }
        }
    }
}
