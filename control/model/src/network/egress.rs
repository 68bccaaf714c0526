//! Which destinations outside their own networks guests may connect to.
//!
//! A [`Perimeter`] is an ordered list of [`Step`]s; the first step that matches decides, and a packet that matches none leaves
//! the city. The network driver renders each step as an nftables rule and `scpctl network trace` evaluates the same list, so
//! the two agree. Only IPv4 leaves a router.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
};

use serde::{Deserialize, Serialize};

use super::{
    IpRange,
    node::{NetNumber, NodeNetwork, Protocol},
    rule::IpFamily,
    verdict::Payload,
};

/// VXLAN's UDP port (RFC 7348).
pub const TUNNEL_PORT: u16 = 4789;

/// Maximum number of conntrack entries for one project on one server, in each direction: a sixteenth of
/// Linux's default table.
pub const CONNECTIONS_MAX: u32 = 16_384;

/// Ranges that the platform uses itself: the links between routers and their servers, and link-local
/// addresses.
const RESERVED: [&str; 2] = ["100.64.0.0/10", "169.254.0.0/16"];

/// A destination in the servers' networks that an administrator opened for one project.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Allowance {
    pub to: IpRange,
    pub protocol: Protocol,
}

/// The egress rules and limits that a server enforces for one project.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenant {
    /// The project's routers on this server.
    pub routers: BTreeSet<NetNumber>,
    pub allowed: BTreeSet<Allowance>,
    /// Maximum number of tracked connections in each direction.
    pub connections_max: u32,
}

/// An IPv4 address of one of a server's network interfaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct InterfaceAddress {
    pub address: IpAddr,
    pub subnet: IpRange,
}

/// One rule of a [`Perimeter`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Accepts the city's floating IPs.
    Floating,
    /// Drops a range that the platform uses internally.
    Reserved(IpRange),
    /// Drops TCP and UDP to the platform's own ports on any server.
    PlatformPorts,
    /// Accepts TCP to a port at which the router serves sites, on any server.
    Router(u16),
    /// Accepts the destinations that an administrator has opened for the sender's project (its [`Allowance`]s).
    Allowances,
    /// Accepts traffic to a range that the setting `reaches_servers` opens to all projects.
    Opened(IpRange),
    /// Drops traffic to any address of any server.
    Servers,
    /// Drops traffic to a subnet that this server is attached to.
    Subnet(IpRange),
}

impl Step {
    pub fn accepts(self) -> bool {
        match self {
            Self::Floating | Self::Router(_) | Self::Allowances | Self::Opened(_) => true,
            Self::Reserved(_) | Self::PlatformPorts | Self::Servers | Self::Subnet(_) => false,
        }
    }
}

/// The firewall rules for traffic from one server's guests to destinations outside their tenant networks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Perimeter {
    pub steps: Vec<Step>,
    pub floating: BTreeSet<Ipv4Addr>,
    /// IPv4 addresses of all servers.
    pub servers: BTreeSet<IpAddr>,
    pub platform_ports: BTreeSet<u16>,
}

impl Perimeter {
    /// Builds the guests' egress rules for the server that has the mesh address `own` and these interface addresses.
    pub fn new(network: &NodeNetwork, own: IpAddr, interfaces: &BTreeSet<InterfaceAddress>) -> Self {
        let members: BTreeSet<IpAddr> =
            network.members.iter().copied().chain([own]).filter(IpAddr::is_ipv4).collect();
        let has_member = |range: &IpRange| members.iter().any(|member| range.contains(*member));
        // Guests are blocked from the server's subnets. The exception is a subnet that overlaps an external
        // network and contains no server's mesh address, because it counts as outside the city.
        let is_outside = |range: &IpRange| {
            !has_member(range) && network.uplinks.iter().any(|uplink| uplink.range.overlaps(*range))
        };
        let subnets: BTreeSet<IpRange> =
            interfaces.iter().map(|interface| interface.subnet).filter(|range| !is_outside(range)).collect();

        let mut steps = vec![Step::Floating];
        steps.extend(RESERVED.map(|text| Step::Reserved(text.parse().expect("the constant is a range"))));
        steps.push(Step::PlatformPorts);
        steps.extend(network.web_ports.iter().copied().map(Step::Router));
        steps.push(Step::Allowances);
        if network.uplinks.iter().any(|uplink| uplink.reaches_servers) {
            // A server outside this one's subnets is opened by its address alone.
            let routed =
                members.iter().filter(|member| !subnets.iter().any(|subnet| subnet.contains(**member)));
            let routed = routed.filter_map(|member| IpRange::new(*member, 32).ok());
            steps.extend(subnets.iter().copied().filter(has_member).chain(routed).map(Step::Opened));
        }
        steps.push(Step::Servers);
        steps.extend(subnets.into_iter().map(Step::Subnet));

        let local = interfaces.iter().map(|interface| interface.address);
        let servers = network.server_addresses.iter().copied().chain(local).chain(members);
        let hosted =
            network.routers.values().flat_map(|router| &router.floating).map(|floating| floating.address);
        Self {
            steps,
            floating: network.floating.iter().copied().chain(hosted).collect(),
            servers: servers.filter(IpAddr::is_ipv4).collect(),
            platform_ports: network.platform_ports.iter().copied().chain([TUNNEL_PORT]).collect(),
        }
    }

    /// The rule that matches a packet from a project with these allowances; `None` if no rule matches and the
    /// packet leaves the city.
    pub fn judge(&self, allowed: &BTreeSet<Allowance>, to: Ipv4Addr, payload: Payload) -> Option<Step> {
        let address = IpAddr::V4(to);
        self.steps.iter().copied().find(|step| match step {
            Step::Floating => self.floating.contains(&to),
            Step::Reserved(range) | Step::Opened(range) | Step::Subnet(range) => range.contains(address),
            Step::PlatformPorts => {
                let port = payload.forwardable().map(|(_, port)| port);
                self.servers.contains(&address)
                    && port.is_some_and(|port| self.platform_ports.contains(&port))
            }
            Step::Router(port) => {
                self.servers.contains(&address) && matches!(payload, Payload::Tcp(sent) if sent == *port)
            }
            Step::Allowances => allowed.iter().any(|allowance| {
                allowance.to.contains(address) && allowance.protocol.has(payload, IpFamily::V4)
            }),
            Step::Servers => self.servers.contains(&address),
        })
    }
}
