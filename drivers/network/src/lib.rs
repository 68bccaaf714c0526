//! The driver for tenant networks: applies a node's desired network state (`scp_model::network::node::NodeNetwork`) with the
//! server's own `ip`, `bridge`, `nft` and dnsmasq.
//!
//! ```text
//! node's namespace                                     │ namespace scp-router-17
//!                                                      │
//! outside ── uplink ── NAT ── scpr17 ═══ transit ═══ ext ── NAT ── br101 ── p-… ── guest
//!              │                                       │            ├────── vx101 ─┐
//! members ─────┴───────── VXLAN 101 ───────────────────┼────────────┼──────────────┘
//!                                                      │            └ gateway, DHCP, DNS, metadata
//! ```
//! Each node with a port on a router runs a complete copy of that router, so another node's failure does not affect it.
//!
//! # Forwarded ports
//! One floating IP may lead to guests on several nodes. One node, the *entrance*, answers for the address and runs the router,
//! even if it has no guests:
//! ```text
//! client ─▶ entrance: DNAT ── VXLAN ─▶ the guest's node: rules, connection marked ─▶ guest
//! client ◀── entrance: DNAT undone ◀── VXLAN ── marked replies are sent back ◀─────────┘
//! ```
//! Nothing else is translated: guests and their rules see the client's own address. The map from port to guest is the same on
//! every node, so another entrance can continue connections that it has never seen.
//!
//! Connections to a service, such as a public database, end on the entrance instead. When their address moves, that node
//! stands by and finishes them (see `handover`).
//!
//! # The server's own floating IP
//! The application router listens at 0.0.0.0 in the node's namespace. The node whose desired state has `own` holds the address:
//! ```text
//! client ─▶ uplink ─▶ rules: its TCP ports and ping only ─▶ local route ─▶ listener, which sees the client's address
//! client ◀── uplink's gateway ◀── table of the uplink ◀── rule: from the address ◀──┘
//! ```
//! The address is claimed like any floating IP (see `floating`) and needs no router on the node. The rules are added before the
//! route and removed after it. When the address moves between two working nodes, its connections stay open (see `handover`).
//!
//! # Bridged networks and shared addresses
//! A router with a `lan` has one segment and no tunnel: its guests are hosts of an uplink's network (see `lan`). A segment with
//! `shared` addresses sends ARP and VRRP to the router's other nodes (see `rules::shared` and `presence`).
//!
//! # MTU
//! Guests are told the MTU that fits the tunnels, but a router's links take full Ethernet frames. For guests that ignore it, TCP's MSS is clamped, a
//! larger packet that may be fragmented crosses in a fragmented tunnel packet, and another gets the tunnel's ICMP error.
//!
//! # Life cycle of a guest's tap
//! 1. [`Networks::apply`] with a desired state that has the port sets up rules, gateway, DHCP and names.
//! 2. [`Networks::prepare`] puts the tap in the node's namespace, where the hypervisor opens it while the guest is paused.
//! 3. [`Networks::plug`] moves the tap behind its router; the guest may run. The guest's next start repeats from step 2.
//! 4. [`Networks::remove_tap`] removes the tap once the desired state no longer has it.
//!
//! An application instance has a veth pair instead. After step 1 its driver creates the host end in the node's namespace,
//! named [`tap`], and gives the sandbox's end the port's MAC, its addresses and that MTU; step 2 is left out. The link may
//! vanish with its sandbox at any moment, which is neither a failure nor a repair. An instance gets no metadata.
//!
//! # Modules
//! - `links`, `rules`, `dns` and `floating` are pure: they turn the desired state into text for the tools.
//! - `seen` and `watch` observe the kernel, `entries` computes the difference, and `router` and `node` apply it.
//! - `tunnel` and `ovs` are the back ends that carry frames between nodes, `wireguard` encrypts them, and `transport` owns both.
//! - `probes` tests uplinks and foreign firewalls with real packets.
//! - `driver` runs the steps; `networks` is the handle, whose calls complete even if the caller is cancelled.
//!
//! # Guarantees
//! - Calls are idempotent and level-triggered: each compares desired with observed state, and reports external changes.
//! - Rules precede links; a floating IP gets NAT, then route, then claim. No packet passes unfiltered, and no claim is early.
//! - A router's namespace is never recreated while it has a tap: the guest would lose its network permanently. A namespace
//!   that lost its name gets the name back; one that is no longer desired stays until its last tap is gone.
//! - A network that gains or loses a router changes namespaces while its guests keep running.
//! - A guest can send only from its own addresses and its pairs, and never from those of a gateway or a service. It reaches
//!   floating IPs, the outside and what was allowed for its project, and never the platform's own ports.
//! - With encryption on, VXLAN is sent and accepted through WireGuard only, also on a node that lacks it.
//! - A project has a bounded share of the server's connection table.
//! - A dnsmasq that does not answer is replaced.
//! - A port's ingress and egress rules are checked for every packet: removing a rule cuts only the connections that it allowed.
//! - Networking continues when this process exits, and the next process takes over without packet loss.
//!
//! # Assumptions
//! - Root, the packages and kernel modules that [`Networks::missing`] looks for, `KillMode=process`.
//! - Subnets of one router do not overlap each other, nor 100.64.0.0/10 and 169.254.0.0/16. IPv6 ones are /64.
//! - `arp_ignore` is 0 on the uplink of the server's own floating IP; otherwise [`Networks::apply`] reports it.
//! - Guests derive their IPv6 interface addresses from the MAC (EUI-64), as in OpenStack.
//!
//! # Caveats
//! - Except on a bridged network, no broadcast or multicast but ARP, neighbour discovery and VRRP reaches a guest: no mDNS.
//! - Other nodes know only the MACs of ports and pairs, so a port with any MAC is reached at another one only from its node.
//! - Only IPv4 goes outside.
//! - Other rules on the server (Docker's, a firewall's) may drop what these let through; [`Networks::probe`] detects that.
//! - Flushing the server's rules opens all its ports at its own floating IP, until the next [`Networks::apply`].
//! - Without encryption, VXLAN is not authenticated: any packet with a member's source address is accepted.

mod arp;
mod conntrack;
mod dns;
mod dnsmasq;
mod driver;
mod entries;
mod floating;
#[doc(hidden)]
pub mod fuzz;
#[cfg(test)]
mod golden;
mod handover;
mod lan;
mod links;
mod metadata;
mod missing;
mod names;
mod networks;
mod node;
mod ovs;
mod presence;
mod probes;
mod router;
mod rules;
mod seen;
mod settings;
mod tools;
mod transport;
pub mod tunnel;
mod uplinks;
mod watch;
mod wireguard;

use std::{
    fmt, io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
};

pub use scp_host::namespace;
use scp_model::{
    ResourceId,
    network::{IpRange, node::NetNumber},
};

pub use missing::Missing;
pub use names::{is_interface, namespace as router_namespace, tap};
pub use networks::Networks;
pub use ovs::{Ovs, OvsOptions};
pub use probes::{Blocked, PROBE_INTERVAL, ProbeRound, Probed};
pub use seen::only_address;
pub use transport::TunnelStatus;

/// The driver's configuration.
#[derive(Debug, Clone)]
pub struct Config {
    /// Directory for data that has to survive a reboot.
    pub dir: PathBuf,
    /// Runtime directory. Like the networks, it does not survive a reboot.
    pub run_dir: PathBuf,
    /// This node's mesh address, at which the other nodes reach it.
    pub own_address: IpAddr,
    /// Selects Open vSwitch as the tunnel layer, instead of the kernel's VXLAN devices.
    pub ovs: Option<OvsOptions>,
}

/// A change by another program that has been reverted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Repair {
    /// The affected router, or `None` for the node's own namespace.
    pub router: Option<NetNumber>,
    pub what: String,
}

impl fmt::Display for Repair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.router {
            Some(router) => write!(f, "router {}: {}", router.0, self.what),
            None => f.write_str(&self.what),
        }
    }
}

/// Traffic through a port, from its guest's point of view.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    pub received_bytes: u64,
    pub sent_bytes: u64,
}

/// Why a desired state was not applied. All variants except [`Self::Order`] may succeed on a retry.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum NetworkError {
    #[error("`{program}`: {why}")]
    Tool { program: String, why: String },
    #[error("{path}: {why}")]
    File { path: PathBuf, why: String },
    #[error("network namespace {name}: {why}")]
    Namespace { name: String, why: String },
    #[error("the order for router {} is refused, and what it had stays: {why}", router.0)]
    Order { router: NetNumber, why: String },
    #[error("this node lacks {}; as root: {}", .0.what, .0.command)]
    Lacks(Missing),
    #[error(
        "nothing is mirrored to interface {interface}: {why}; name an unused one with scpd's --ovs-mirror"
    )]
    Mirror { interface: String, why: &'static str },
    #[error("guests of a router get no metadata: {why}")]
    Listener { why: String },
    #[error("router {} is not on this node", router.0)]
    UnknownRouter { router: NetNumber },
    #[error("{to} behind router {} is not reached: {why}", router.0)]
    Unreached { router: NetNumber, to: SocketAddr, why: String },
    #[error("port {port} is in no order that this node was given; it is one step of `apply` away")]
    UnknownPort { port: ResourceId },
    #[error(
        "nobody answers for floating address {address} on this node: the server has no interface {}; `ip address` shows \
         those that it has",
        interface.as_deref().unwrap_or("with its own address")
    )]
    NoUplink { address: Ipv4Addr, interface: Option<String> },
    #[error(
        "VMs on this node are cut off from external network {range}: the server has no interface {}; `ip address` shows those \
         that it has",
        interface.as_deref().unwrap_or("with its own address")
    )]
    NoLan { range: IpRange, interface: Option<String> },
    #[error(
        "VMs and floating IPs on this node are cut off from VLAN {id}, which cannot be created on {interface} ({why}); as \
         root: modprobe 8021q"
    )]
    NoVlan { id: u16, interface: String, why: String },
    #[error(
        "port {port} passes no traffic: {address} belongs to a server or a gateway; give its VM another port"
    )]
    Impostor { port: ResourceId, address: String },
    #[error(
        "the tap of port {port} is neither on the node nor behind its router: its guest is to be restarted"
    )]
    NoTap { port: ResourceId },
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Several(Vec<NetworkError>),
    #[error("this process is ending")]
    Ending,
}

impl NetworkError {
    fn namespace(name: &str, error: &io::Error) -> Self {
        Self::Namespace { name: name.into(), why: error.to_string() }
    }

    fn arp(error: &io::Error) -> Self {
        Self::Tool { program: "ARP".into(), why: error.to_string() }
    }

    fn file(path: &Path, error: &io::Error) -> Self {
        Self::File { path: path.into(), why: error.to_string() }
    }
}
