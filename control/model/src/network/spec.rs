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
use crate::{ResourceId, Since, VmId};

/// Addresses that lead into the city: a range of the network that servers are in, or of another one that they reach.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExternalNetwork {
    pub range: IpRange,
    /// Never given to anybody: routers, printers, the servers themselves.
    pub excluded: BTreeSet<IpRange>,
    /// Replies of floating addresses leave through it; none: as the servers' own packets do.
    pub gateway: Option<Ipv4Addr>,
    /// Interface of the servers; none: the one by which they reach each other.
    pub interface: Option<String>,
    pub vlan: Option<u16>,
    /// Whether guests may reach the servers' own subnets.
    pub reaches_servers: bool,
}

impl ExternalNetwork {
    /// A range with no optional setting.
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

/// A broadcast domain of one project, on as many nodes as its ports.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// Decided in `apply`.
    pub number: Option<NetNumber>,
    /// None of its ports passes traffic.
    #[serde(default, with = "Since::<3>")]
    pub is_disabled: bool,
    /// The default for new ports that name no security groups.
    #[serde(default, with = "Since::<3>")]
    pub has_no_port_security: bool,
    /// The external network to which it is bridged: its ports are hosts of that LAN.
    #[serde(default, with = "Since::<3>")]
    pub external: Option<ResourceId>,
}

/// Addresses of a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subnet {
    pub network: ResourceId,
    pub range: IpRange,
    /// None asked for: the first.
    pub gateway: Option<IpAddr>,
    #[serde(default, with = "Since::<3>")]
    pub options: SubnetOptions,
}

/// Joins networks, and leads outside.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Router {
    /// Decided in `apply`.
    pub number: Option<NetNumber>,
    pub networks: BTreeSet<ResourceId>,
    pub has_way_out: bool,
    #[serde(default, with = "Since::<3>")]
    pub options: RouterOptions,
}

/// The connections that are allowed at ports that have it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SecurityGroup {
    /// Ingress rules.
    pub rules: BTreeSet<Rule>,
    /// Whether members let each other in.
    pub admits_members: bool,
    /// Only the egress rules in `rules_by_id` apply. Otherwise the group allows all egress.
    #[serde(default, with = "Since::<3>")]
    pub restricts_egress: bool,
    /// Further rules of both directions.
    #[serde(default, with = "Since::<3>")]
    pub rules_by_id: BTreeMap<ResourceId, GroupRule>,
}

impl SecurityGroup {
    /// Other groups that its rules refer to.
    pub fn groups(&self) -> impl Iterator<Item = ResourceId> {
        let peers = self.rules_by_id.values().filter_map(|rule| rule.peer);
        self.rules.iter().map(|rule| rule.from).chain(peers).filter_map(|peer| peer.group())
    }

    /// Removes the rules that refer to certain groups.
    pub fn forget_groups(&mut self, is_gone: impl Fn(ResourceId) -> bool) {
        self.rules.retain(|rule| !rule.from.group().is_some_and(&is_gone));
        self.rules_by_id.retain(|_, rule| !rule.peer.and_then(|peer| peer.group()).is_some_and(&is_gone));
    }
}

/// A place in a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Port {
    pub network: ResourceId,
    /// The VM that is connected to it.
    pub vm: Option<VmId>,
    /// None asked for: one that follows from its id.
    pub mac: Option<Mac>,
    /// One of each family unless the options say otherwise; those that are not asked for are chosen.
    pub addresses: BTreeSet<IpAddr>,
    pub groups: BTreeSet<ResourceId>,
    #[serde(default, with = "Since::<3>")]
    pub options: PortOptions,
}

impl Port {
    /// A port without a VM or security groups, whose addresses are still to be chosen.
    pub fn in_network(network: ResourceId) -> Self {
        let (addresses, groups) = Default::default();
        Self { network, vm: None, mac: None, addresses, groups, options: PortOptions::default() }
    }
}

/// An address of an external network, and where it leads: everything to one port, or some of its own ports to several.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FloatingIp {
    pub external: ResourceId,
    /// None asked for: a free one.
    pub address: Option<Ipv4Addr>,
    /// The port to which everything goes, and which is seen outside under this address.
    pub port: Option<ResourceId>,
    /// In the order of its own ports, each of which leads to one place. None while `port` has everything.
    pub forwards: BTreeSet<PortForward>,
    /// The address of `port` to which it leads. None: the first one of IPv4.
    #[serde(default, with = "Since::<3>")]
    pub fixed_address: Option<Ipv4Addr>,
}

impl FloatingIp {
    /// A free address of an external network that leads nowhere.
    pub fn of_network(external: ResourceId) -> Self {
        Self { external, address: None, port: None, forwards: BTreeSet::new(), fixed_address: None }
    }

    /// The address of its port to which it leads.
    pub fn target(&self, port: &Port) -> Option<Ipv4Addr> {
        let chosen = self.fixed_address.filter(|address| port.addresses.contains(&IpAddr::V4(*address)));
        chosen.or_else(|| match port.addresses.first()? {
            IpAddr::V4(first) => Some(*first),
            IpAddr::V6(_) => None,
        })
    }
}

/// A TCP or UDP port of a floating address that leads to one of a VM.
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
    /// Its ports, in their order; none: one in the network that each project has.
    pub ports: Vec<NewPort>,
    /// Makes a security group for this VM alone, beside those of its ports.
    pub allow: BTreeSet<Rule>,
    /// Gives it a floating address: of this external network, or of any.
    pub public: Option<Public>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Public {
    Any,
    Of(ResourceId),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewPort {
    /// None: the project's own.
    pub network: Option<ResourceId>,
    pub addresses: BTreeSet<IpAddr>,
    /// None: the project's `default`.
    pub groups: Option<BTreeSet<ResourceId>>,
    #[serde(default, with = "crate::Since::<3>")]
    pub id: NewPortId,
    /// None: it is chosen.
    #[serde(default, with = "crate::Since::<3>")]
    pub mac: Option<Mac>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NewPortId {
    /// The id follows from the VM's.
    #[default]
    Derived,
    /// Ports that are created together are ordered by their ids in the guest.
    Chosen(ResourceId),
    /// This port is attached as it is, and outlives the VM. The other fields are not used.
    Existing(ResourceId),
}

/// A rule as people write it: `tcp:22`, `udp:5000-5010`, `icmp`, `icmp:3/4`, `gre`, `ip:47`, `any`.
pub fn protocol(text: &str) -> Result<Protocol, String> {
    let text = text.trim().to_ascii_lowercase();
    let (word, ports) = match text.split_once([':', '/']) {
        // `80/tcp`, as firewalls and containers have it.
        Some((ports, word @ ("tcp" | "udp"))) => (word, Some(ports.trim())),
        Some((word, ports)) => (word.trim(), Some(ports.trim())),
        None => (text.as_str(), None),
    };
    let range = |ports: Option<&str>| -> Result<(u16, u16), String> {
        let Some(ports) = ports else { return Ok((1, u16::MAX)) };
        let (first, last) = ports.split_once('-').unwrap_or((ports, ports));
        let port = |text: &str| {
            let port = text.trim().parse::<u16>().ok().filter(|port| *port > 0);
            port.ok_or_else(|| format!("{text:?} is not a port: 1 to 65535, or a range as 8000-8010"))
        };
        let (first, last) = (port(first)?, port(last)?);
        if first > last {
            return Err(format!("the range {first}-{last} ends before it begins"));
        }
        Ok((first, last))
    };
    match (word, ports) {
        ("tcp", ports) => range(ports).map(|(first, last)| Protocol::Tcp { first, last }),
        ("udp", ports) => range(ports).map(|(first, last)| Protocol::Udp { first, last }),
        ("icmp" | "ping", None) => Ok(Protocol::Icmp),
        ("any" | "all", None) => Ok(Protocol::Any),
        ("icmp", Some(kind)) => Protocol::icmp_type(kind),
        ("ip", Some(number)) => {
            let parsed = number.parse().map(Protocol::numbered);
            parsed.map_err(|_| format!("{number:?} is not the number of an IP protocol: 0 to 255"))
        }
        _ => Protocol::named(&text).ok_or_else(|| {
            format!(
                "{text:?} is none of tcp:PORT, tcp:FIRST-LAST, udp:PORT, icmp, icmp:TYPE, ip:NUMBER and any"
            )
        }),
    }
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
