//! Specs of the network resources that tenants and operators request.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use serde::{Deserialize, Serialize};

use super::{
    IpRange,
    node::{ForwardProtocol, Mac, NetNumber, Protocol, Rule},
    options::{PortOptions, RouterOptions, SubnetOptions},
    rule::GroupRule,
};
use crate::{ResourceId, Since, Text, VmId};

/// A range of addresses through which the outside reaches the city. It is part of the servers' network, or of
/// another network that they reach.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalNetwork {
    pub range: IpRange,
    /// Addresses that are never allocated: routers, printers, the servers themselves.
    pub excluded: BTreeSet<IpRange>,
    /// The gateway for replies from floating IPs; if `None`, they are routed like the servers' own packets.
    pub gateway: Option<Ipv4Addr>,
    /// The servers' interface; `None` for the one through which they reach each other.
    pub interface: Option<String>,
    pub vlan: Option<u16>,
    /// Whether guests may reach the servers' own subnets.
    pub reaches_servers: bool,
}

impl ExternalNetwork {
    /// Creates an external network for `range`, with default settings.
    pub fn new(range: IpRange) -> Self {
        Self {
            range,
            excluded: BTreeSet::new(),
            gateway: None,
            interface: None,
            vlan: None,
            reaches_servers: false,
        }
    }
}

/// A broadcast domain of one project, which spans the nodes of its ports.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// The network's city-wide number, assigned in `apply`.
    pub number: Option<NetNumber>,
    /// No port of a disabled network passes traffic.
    #[serde(default, with = "Since::<3>")]
    pub is_disabled: bool,
    /// Port security is off by default for new ports that name no security groups.
    #[serde(default, with = "Since::<3>")]
    pub has_no_port_security: bool,
    /// The external network to which this network is bridged. Its ports are then hosts of that LAN.
    #[serde(default, with = "Since::<3>")]
    pub external: Option<ResourceId>,
}

/// An address range of a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subnet {
    pub network: ResourceId,
    pub range: IpRange,
    /// Gateway address; defaults to the subnet's first address.
    pub gateway: Option<IpAddr>,
    #[serde(default, with = "Since::<3>")]
    pub options: SubnetOptions,
}

/// Connects networks to each other and to the outside.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Router {
    /// The router's city-wide number, assigned in `apply`.
    pub number: Option<NetNumber>,
    pub networks: BTreeSet<ResourceId>,
    pub has_way_out: bool,
    #[serde(default, with = "Since::<3>")]
    pub options: RouterOptions,
}

/// The connections that are allowed at the ports that have this group.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecurityGroup {
    /// Ingress rules.
    pub rules: BTreeSet<Rule>,
    /// Whether the group's members may connect to each other.
    pub admits_members: bool,
    /// Only the egress rules in `rules_by_id` apply. Otherwise the group allows all egress.
    #[serde(default, with = "Since::<3>")]
    pub restricts_egress: bool,
    /// Ingress and egress rules that each have an id, in addition to `rules`.
    #[serde(default, with = "Since::<3>")]
    pub rules_by_id: BTreeMap<ResourceId, GroupRule>,
}

impl SecurityGroup {
    /// Other groups that this group's rules refer to.
    pub fn groups(&self) -> impl Iterator<Item = ResourceId> {
        let peers = self.rules_by_id.values().filter_map(|rule| rule.peer);
        self.rules.iter().map(|rule| rule.from).chain(peers).filter_map(|peer| peer.group())
    }

    /// Removes the rules that refer to a security group for which `is_gone` is true.
    pub fn forget_groups(&mut self, is_gone: impl Fn(ResourceId) -> bool) {
        self.rules.retain(|rule| !rule.from.group().is_some_and(&is_gone));
        self.rules_by_id.retain(|_, rule| !rule.peer.and_then(|peer| peer.group()).is_some_and(&is_gone));
    }
}

/// An attachment point in a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Port {
    pub network: ResourceId,
    /// The VM that is connected to the port.
    pub vm: Option<VmId>,
    /// If not requested, the MAC address is derived from the port's id.
    pub mac: Option<Mac>,
    /// One address of each family unless the options say otherwise. Addresses that are not requested are
    /// allocated.
    pub addresses: BTreeSet<IpAddr>,
    pub groups: BTreeSet<ResourceId>,
    #[serde(default, with = "Since::<3>")]
    pub options: PortOptions,
}

impl Port {
    /// A port without a VM or security groups, whose addresses are still to be chosen.
    pub fn in_network(network: ResourceId) -> Self {
        Self {
            network,
            vm: None,
            mac: None,
            addresses: BTreeSet::new(),
            groups: BTreeSet::new(),
            options: PortOptions::default(),
        }
    }
}

/// An address of an external network, and its destination: either all traffic goes to one port, or some of
/// its TCP and UDP ports are forwarded to several.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FloatingIp {
    pub external: ResourceId,
    /// If not requested, a free address is allocated.
    pub address: Option<Ipv4Addr>,
    /// The port that receives all traffic, and appears outside under this address.
    pub port: Option<ResourceId>,
    /// Port forwards, ordered by external port, each with one destination. Empty while `port` receives all
    /// traffic.
    pub forwards: BTreeSet<PortForward>,
    /// The address of `port` that the floating IP leads to; `None` for its first IPv4 address.
    #[serde(default, with = "Since::<3>")]
    pub fixed_address: Option<Ipv4Addr>,
}

impl FloatingIp {
    /// Requests any free address of an external network, without a destination.
    pub fn of_network(external: ResourceId) -> Self {
        Self { external, address: None, port: None, forwards: BTreeSet::new(), fixed_address: None }
    }

    /// The address of `port` that the floating IP leads to.
    pub fn target(&self, port: &Port) -> Option<Ipv4Addr> {
        let chosen = self.fixed_address.filter(|address| port.addresses.contains(&IpAddr::V4(*address)));
        chosen.or_else(|| match port.addresses.first()? {
            IpAddr::V4(first) => Some(*first),
            IpAddr::V6(_) => None,
        })
    }
}

/// A TCP or UDP port of a floating IP that is forwarded to a port of a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortForward {
    pub protocol: ForwardProtocol,
    pub number: u16,
    /// The VM's network card.
    pub port: ResourceId,
    pub to_number: u16,
}

/// How a new VM is connected.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmNetwork {
    /// The VM's ports, in order. If empty, the VM gets one port in its project's own network.
    pub ports: Vec<NewPort>,
    /// Ingress rules for a new security group that only this VM uses, in addition to the groups of its ports.
    pub allow: BTreeSet<Rule>,
    /// Gives the VM a floating IP, from the given external network or from any.
    pub public: Option<Public>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Public {
    Any,
    Of(ResourceId),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewPort {
    /// The port's network; `None` for the project's own network.
    pub network: Option<ResourceId>,
    pub addresses: BTreeSet<IpAddr>,
    /// The port's security groups; `None` for the project's `default` group.
    pub groups: Option<BTreeSet<ResourceId>>,
    #[serde(default, with = "crate::Since::<3>")]
    pub id: NewPortId,
    /// If `None`, a MAC address is assigned automatically.
    #[serde(default, with = "crate::Since::<3>")]
    pub mac: Option<Mac>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewPortId {
    /// The port's id is derived from the VM's id.
    #[default]
    Derived,
    /// The client chose the port's id. The guest sees ports that are created together in the order of their
    /// ids.
    Chosen(ResourceId),
    /// Attaches this existing port unchanged; it outlives the VM. The other fields of the `NewPort` are ignored.
    Existing(ResourceId),
}

/// Parses a rule as users write it: `tcp:22`, `udp:5000-5010`, `icmp`, `icmp:3/4`, `gre`, `ip:47`, `any`.
pub fn protocol(text: &str) -> Result<Protocol, Text> {
    let text = text.trim().to_ascii_lowercase();
    let (word, argument) = match text.split_once([':', '/']) {
        // Also accept `80/tcp`, as firewalls and containers write it.
        Some((ports, word @ ("tcp" | "udp"))) => (word, Some(ports.trim())),
        Some((word, argument)) => (word.trim(), Some(argument.trim())),
        None => (text.as_str(), None),
    };

    match (word, argument) {
        ("tcp", ports) => parse_port_range(ports).map(|(first, last)| Protocol::Tcp { first, last }),
        ("udp", ports) => parse_port_range(ports).map(|(first, last)| Protocol::Udp { first, last }),
        ("icmp" | "ping", None) => Ok(Protocol::Icmp),
        ("any" | "all", None) => Ok(Protocol::Any),
        ("icmp", Some(kind)) => Protocol::icmp_type(kind),
        ("ip", Some(number)) => {
            let parsed = number.parse().map(Protocol::numbered);
            parsed.map_err(|_| format!("{number:?} is not the number of an IP protocol: 0 to 255").into())
        }
        _ => Protocol::named(&text).ok_or_else(|| {
            format!(
                "{text:?} is none of tcp:PORT, tcp:FIRST-LAST, udp:PORT, icmp, icmp:TYPE, ip:NUMBER and any"
            )
            .into()
        }),
    }
}

/// Parses `PORT` or `FIRST-LAST` into the first and the last port. `None` stands for all ports.
fn parse_port_range(ports: Option<&str>) -> Result<(u16, u16), Text> {
    let Some(ports) = ports else { return Ok((1, u16::MAX)) };
    let (first, last) = ports.split_once('-').unwrap_or((ports, ports));

    let first = parse_port(first)?;
    let last = parse_port(last)?;
    if first > last {
        return Err(format!("the range {first}-{last} ends before it begins").into());
    }
    Ok((first, last))
}

fn parse_port(text: &str) -> Result<u16, Text> {
    let port = text.trim().parse::<u16>().ok().filter(|port| *port > 0);
    port.ok_or_else(|| format!("{text:?} is not a port: 1 to 65535, or a range as 8000-8010").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_is_read_as_people_write_it() {
        for (text, expected) in [
            ("tcp:22", Protocol::Tcp { first: 22, last: 22 }),
            (" TCP/80 ", Protocol::Tcp { first: 80, last: 80 }),
            ("udp:5000-5010", Protocol::Udp { first: 5000, last: 5010 }),
            ("tcp", Protocol::Tcp { first: 1, last: 65535 }),
            ("ping", Protocol::Icmp),
            ("any", Protocol::Any),
            ("icmp:3/4", Protocol::IcmpType { kind: 3, code: Some(4) }),
            ("GRE", Protocol::Number(47)),
            ("ip:6", Protocol::Tcp { first: 1, last: 65535 }),
        ] {
            assert_eq!(protocol(text), Ok(expected), "{text}");
        }

        for (text, why) in [
            ("tcp:0", "not a port"),
            ("tcp:70000", "not a port"),
            ("tcp:9-3", "ends before"),
            ("icmp:256", "not an ICMP type"),
            ("http", "none of"),
            ("", "none of"),
        ] {
            let error = protocol(text).expect_err(text);
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
