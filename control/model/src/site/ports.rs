//! The ports of a Compose application's services that clients reach, besides the one that gets its requests. See
//! [decision 89](../../../../docs/decisions/0089-the-router-publishes-ports.md).
//!
//! ```text
//!   client ─▶ router: route, TCP or UDP port ─▶ the service's supervisor ─▶ the service, from the client's address
//!                                        greeting
//! ```

use std::{collections::BTreeSet, fmt, net::SocketAddr, ops::RangeInclusive};

use serde::{Deserialize, Serialize};

use super::{Route, Site};
use crate::{
    Name,
    app::Program,
    network::{IpRange, node::ForwardProtocol},
};

/// Maximum number of an application's published ports. Each has its own sockets on every server.
pub const PORTS_MAX: usize = 256;
/// The supervisors of an instance's services listen for the router from this port on, in the order of their names.
const FIRST_FRONT_PORT: u16 = 28_000;

/// A port inside a service's container.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ServicePort {
    pub service: Name,
    pub port: u16,
}

impl fmt::Display for ServicePort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.service, self.port)
    }
}

/// One of a site's routes that leads to a port of its own.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ServiceRoute {
    pub route: Route,
    pub target: ServicePort,
}

/// A port, or a range of ports, at the router's addresses.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PublishedPort {
    pub protocol: ForwardProtocol,
    pub first: u16,
    pub last: u16,
    /// Where `first` leads. The following ports lead to the following ones.
    pub target: ServicePort,
    /// The ranges of the clients that are admitted.
    pub sources: BTreeSet<IpRange>,
}

impl PublishedPort {
    pub fn numbers(&self) -> RangeInclusive<u16> {
        self.first..=self.last
    }

    /// The ports in the container.
    pub fn target_numbers(&self) -> RangeInclusive<u16> {
        self.target.port..=self.target.port.saturating_add(self.last.saturating_sub(self.first))
    }
}

/// As `2222/tcp` or `10000-10010/udp`.
impl fmt::Display for PublishedPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", range_text(&self.numbers()), self.protocol.word())
    }
}

/// As `22` or `10000-10010`.
pub fn range_text(ports: &RangeInclusive<u16>) -> String {
    let (first, last) = (ports.start(), ports.end());
    if first == last { first.to_string() } else { format!("{first}-{last}") }
}

/// Reads `PORT[-LAST][/PROTOCOL]`, as in a Compose file.
pub fn parse_ports(text: &str) -> Option<(ForwardProtocol, RangeInclusive<u16>)> {
    let (numbers, protocol) = match text.split_once('/') {
        None => (text, ForwardProtocol::Tcp),
        Some((numbers, "tcp")) => (numbers, ForwardProtocol::Tcp),
        Some((numbers, "udp")) => (numbers, ForwardProtocol::Udp),
        Some(_) => return None,
    };

    let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
    let first: u16 = first.parse().ok()?;
    let last: u16 = last.parse().ok()?;
    (1..=last).contains(&first).then_some((protocol, first..=last))
}

/// The first line of the router's connection to a service's supervisor, in JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Greeting {
    /// Requests follow, which name their visitors.
    Http {
        port: u16,
    },
    Tcp {
        port: u16,
        client: SocketAddr,
    },
    /// Datagrams follow in both directions, each after its length.
    Udp {
        port: u16,
        client: SocketAddr,
    },
}

impl Site {
    /// Where a route leads; `None` for the port that gets the application's requests.
    pub fn target_of(&self, route: &Route) -> Option<&ServicePort> {
        self.service_routes.iter().find(|other| other.route == *route).map(|other| &other.target)
    }

    pub fn published_numbers(&self, protocol: ForwardProtocol) -> impl Iterator<Item = u16> {
        self.ports.iter().filter(move |port| port.protocol == protocol).flat_map(PublishedPort::numbers)
    }
}

impl Program {
    /// The port in the instance's namespace at which a container's supervisor expects a [`Greeting`].
    pub fn front_port_of(&self, service: &Name) -> Option<u16> {
        if !self.is_composed() {
            return None;
        }
        let mut ports = self.services.keys().zip(FIRST_FRONT_PORT..);
        ports.find(|(name, _)| *name == service).map(|(_, port)| port)
    }

    /// The port of a service that gets the application's requests, if that service has it.
    pub fn http_port_of(&self, service: &Name) -> Option<u16> {
        self.services.get(service)?.http_port
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_read_as_in_a_compose_file() {
        assert_eq!(parse_ports("22"), Some((ForwardProtocol::Tcp, 22..=22)));
        assert_eq!(parse_ports("10000-10010/udp"), Some((ForwardProtocol::Udp, 10_000..=10_010)));
        for text in ["", "0", "65536", "9-8", "22/sctp", "22/", "ssh"] {
            assert_eq!(parse_ports(text), None, "{text}");
        }
    }
}
