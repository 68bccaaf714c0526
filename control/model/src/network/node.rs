//! A node's full desired network configuration, derived from the state by a pure function. A driver applies
//! the configuration and repairs any drift; it makes no decisions.
//!
//! ```text
//!   guest ── port ── segment (bridge + VXLAN) ── router ── transit link ── node ── uplink
//!                        │                         │ DHCP, DNS, metadata, NAT, floating IPs
//!                        └── segments of the same router
//! ```
//! A *router* is a group of connected networks, or a single network. Each node that hosts a port of the group runs
//! the complete router: gateway, DHCP, DNS and metadata server. No part runs elsewhere, so the failure of another
//! server does not affect it.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use serde::{Deserialize, Serialize};

use super::{
    IpRange,
    egress::Tenant,
    lan::Lan,
    options::{StaticRoute, SubnetOptions},
    rule::IpFamily,
    tunnel::{TunnelEncryption, WireGuardKey},
};
use crate::{Name, ProjectId, ResourceId, VmId};

/// Hardware address.
pub type Mac = [u8; 6];

/// The gateway's hardware address: one, on every node, in every network, so that a guest that moves finds it again.
pub const GATEWAY_MAC: Mac = [0x02, 0x53, 0x43, 0, 0, 1];

/// Routers and segments are numbered in the city, from 1 on and all differently. The names of interfaces, the VXLAN
/// identifier and the addresses of the transit link follow from the number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NetNumber(pub u32);

impl NetNumber {
    /// So many transit links of eight addresses each fit 100.64.0.0/10.
    pub const MAX: Self = Self((1 << 19) - 1);
    pub const NAMESPACE_PREFIX: &str = "scp-router-";

    /// The name of a router's network namespace.
    pub fn namespace(self) -> String {
        format!("{}{}", Self::NAMESPACE_PREFIX, self.0)
    }
}

/// All networks of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeNetwork {
    /// Where the other members are: tunnels are taken from nobody else, and no guest reaches them.
    pub members: BTreeSet<IpAddr>,
    pub routers: BTreeMap<NetNumber, Router>,
    /// Where floating addresses live.
    pub uplinks: Vec<Uplink>,
    /// Every floating address of the city, whichever node has it: guests reach them in the servers' subnets too, where they
    /// reach nothing else.
    pub floating: BTreeSet<Ipv4Addr>,
    /// Every known address of every server, beside those in `members`.
    pub server_addresses: BTreeSet<IpAddr>,
    /// Ports of the mesh, the replication gateway and the API: guests never reach them on a server.
    pub platform_ports: BTreeSet<u16>,
    /// The projects that have routers here.
    pub tenants: BTreeMap<ProjectId, Tenant>,
    /// The application router's address, on the one node that holds it. Every node has it in `floating` too.
    pub own: Option<OwnFloating>,
    pub encryption: TunnelEncryption,
    /// The keys of those in `members` that have one.
    pub keys: BTreeMap<IpAddr, WireGuardKey>,
}

/// A floating address that leads to the server itself: to TCP ports on which a process listens at 0.0.0.0.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnFloating {
    pub address: Ipv4Addr,
    /// The uplink on which it is answered for: place in [`NodeNetwork::uplinks`].
    pub uplink: usize,
    /// Only these and ping are reachable at the address. [`NodeNetwork::platform_ports`] never are.
    pub ports: BTreeSet<u16>,
}

/// One router, and everything behind it on this node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Router {
    pub segments: BTreeMap<NetNumber, Segment>,
    /// Whether guests reach outside, through the server's own address unless they have a floating one.
    pub has_way_out: bool,
    /// `shop.internal`: names of its ports are told with it and without.
    pub domain: String,
    /// Names and addresses of all its ports, wherever they are.
    pub names: Vec<DnsName>,
    /// Addresses of the members of each security group that a rule refers to, wherever they are.
    pub groups: BTreeMap<ResourceId, BTreeSet<IpAddr>>,
    /// What may come in at ports of this node. One entry for each set of rules that differs.
    pub policies: Vec<Policy>,
    /// Floating addresses of ports on this node, and those whose ports are forwarded from here.
    pub floating: Vec<Floating>,
    /// From where ports of its floating addresses are forwarded, if that is another node.
    pub entrance: Option<Entrance>,
    /// Each next hop is in one of its subnets.
    pub routes: Vec<StaticRoute>,
    /// Ranges that are inside besides its subnets, through address pairs and routes. No packet from outside has such a source.
    pub inner_ranges: BTreeSet<IpRange>,
    /// Its only segment is bridged to an uplink. It then uses no tunnel and routes nothing.
    pub lan: Option<Lan>,
    /// Addresses that several ports have as a pair. ARP decides which of them holds one.
    pub shared: BTreeSet<Ipv4Addr>,
    /// Ports of guests that are being migrated here. Their taps exist and are in no bridge; the ports are still elsewhere.
    pub arriving: BTreeMap<ResourceId, VmId>,
}

/// The node that answers for all floating addresses of a router whose ports are forwarded. What guests answer goes back
/// through it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entrance {
    pub node: IpAddr,
    /// Ports of guests to which it forwards.
    pub ports: BTreeSet<(ForwardProtocol, Ipv4Addr, u16)>,
}

/// One network: a broadcast domain that spans nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Segment {
    pub subnets: Vec<Subnet>,
    /// What the node itself offers guests here, as it does the gateway.
    pub services: Vec<Service>,
    /// Ports of guests on this node.
    pub here: Vec<LocalPort>,
    /// Ports on other nodes.
    pub elsewhere: Vec<RemotePort>,
}

/// An address of a segment that is on every node, and its TCP ports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    pub address: IpAddr,
    pub first_port: u16,
    pub last_port: u16,
    /// Who may come from outside, where a floating address leads to it.
    pub outside: BTreeSet<IpRange>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subnet {
    pub range: IpRange,
    /// The same on every node.
    pub gateway: IpAddr,
    /// Whether the router forwards packets from and to it.
    pub is_routed: bool,
    pub options: SubnetOptions,
}

impl Subnet {
    /// A routed subnet with DHCP.
    pub fn new(range: IpRange, gateway: IpAddr) -> Self {
        Self { range, gateway, is_routed: true, options: SubnetOptions::default() }
    }
}

/// A port of a guest on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalPort {
    pub id: ResourceId,
    /// None: an application instance. Its link is the host end of a veth pair, and it gets no metadata.
    pub vm: Option<VmId>,
    pub mac: Mac,
    /// DHCP gives the guest the first one of each family.
    pub addresses: Vec<IpAddr>,
    /// What its guest is told to be called.
    pub hostname: Name,
    /// Place in the router's [`Router::policies`].
    pub policy: usize,
    pub filter: PortFilter,
}

/// How a port departs from the default, which is to send anything from its own addresses.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortFilter {
    /// Nothing passes in either direction.
    pub is_disabled: bool,
    /// The connections that its guest may start; `from` of a rule is the destination. None: all.
    pub egress: Option<Policy>,
    /// Further addresses that its guest may use, each with a hardware address. The platform's own are excepted.
    pub pairs: BTreeSet<(IpRange, Mac)>,
    /// Its guest may use `pairs` with any hardware address but the gateway's, and gets this node's frames for unknown ones.
    pub has_any_mac: bool,
}

/// A port on another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemotePort {
    pub mac: Mac,
    pub addresses: Vec<IpAddr>,
    /// Where that node is.
    pub node: IpAddr,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsName {
    pub name: Name,
    pub addresses: Vec<IpAddr>,
}

/// The connections that are allowed in one direction. Their replies always pass.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Policy {
    pub rules: BTreeSet<Rule>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Rule {
    pub protocol: Protocol,
    pub from: Source,
}

/// Of TCP and UDP the ports, both ends included.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Protocol {
    Any,
    Tcp {
        first: u16,
        last: u16,
    },
    Udp {
        first: u16,
        last: u16,
    },
    /// Of IPv4 and IPv6.
    Icmp,
    /// One type of ICMP or ICMPv6, with one code or all.
    IcmpType {
        kind: u8,
        code: Option<u8>,
    },
    /// Another IP protocol.
    Number(u8),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Source {
    Range(IpRange),
    /// Members of a security group, by their own addresses: see [`Router::groups`].
    Group(ResourceId),
    /// The same, by their addresses of one family.
    GroupIn(ResourceId, IpFamily),
}

impl Source {
    pub fn group(self) -> Option<ResourceId> {
        match self {
            Self::Group(group) | Self::GroupIn(group, _) => Some(group),
            Self::Range(_) => None,
        }
    }
}

/// An address outside that leads to a port, and is what the port is seen as there.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Floating {
    pub address: Ipv4Addr,
    /// The uplink on which it is answered for: place in [`NodeNetwork::uplinks`].
    pub uplink: usize,
    pub leads_to: LeadsTo,
}

impl Floating {
    /// None where all leads to one port.
    pub fn forwards(&self) -> &[Forward] {
        match &self.leads_to {
            LeadsTo::Port(_) => &[],
            LeadsTo::Forwards(forwards) => forwards,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeadsTo {
    /// Everything, both ways.
    Port(Ipv4Addr),
    /// Some of its TCP and UDP ports, each to a port of some guest, on whichever node, or of a service.
    Forwards(Vec<Forward>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forward {
    pub protocol: ForwardProtocol,
    pub port: u16,
    pub to: Ipv4Addr,
    pub to_port: u16,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ForwardProtocol {
    Tcp,
    Udp,
}

impl ForwardProtocol {
    pub const fn word(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
        }
    }
}

/// A network of the city, in which floating addresses are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Uplink {
    pub range: IpRange,
    /// Replies of its floating addresses leave through it; none: as the server's own packets do.
    pub gateway: Option<Ipv4Addr>,
    /// The server's interface; none: the one that the server reaches the other members through.
    pub interface: Option<String>,
    pub vlan: Option<u16>,
    /// Whether guests may reach the servers' own subnets.
    pub reaches_servers: bool,
}
