//! Tenant resources for tests, and each node's desired state derived from them.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use scp_model::{
    Epoch, Name, ProjectId, ResourceId, VmId,
    network::{
        IpRange,
        egress::{Allowance, CONNECTIONS_MAX, Tenant},
        lan::Lan,
        node::{
            DnsName, Duty, Entrance, Floating, LocalPort, NetNumber, NodeNetwork, OwnFloating, Policy,
            PortFilter, Protocol, RemotePort, Router, Rule, Segment, Service, Source, Subnet, Uplink,
        },
        options::{StaticRoute, SubnetOptions},
    },
};

/// The ports of the mesh and the API.
pub const PLATFORM_PORTS: [u16; 2] = [7600, 8443];

/// A network with one subnet of each family. The gateways are `.1` and `::1`.
#[derive(Debug, Clone)]
pub struct Network {
    pub router: u32,
    pub number: u32,
    pub range4: IpRange,
    pub range6: IpRange,
    pub is_routed: bool,
    /// The options of the network's IPv4 subnet.
    pub options: SubnetOptions,
}

#[derive(Debug, Clone)]
pub struct Port {
    pub name: &'static str,
    /// The index of the port's node in the lab.
    pub node: usize,
    pub network: u32,
    /// The host part of the port's addresses.
    pub number: u8,
    pub groups: Vec<u8>,
    pub rules: Vec<Rule>,
    /// Whether the port belongs to an application instance instead of a VM.
    pub is_instance: bool,
    pub filter: PortFilter,
}

#[derive(Debug, Clone, Default)]
pub struct Tenants {
    pub networks: Vec<Network>,
    pub ports: Vec<Port>,
    pub uplinks: Vec<Uplink>,
    /// Floating IPs, each with the name of its port.
    pub floating: Vec<(&'static str, Floating)>,
    /// The index of the node that forwards ports (the entrance), and the floating IPs that have those ports.
    /// Only for cities with one router.
    pub forwarded: Option<(usize, Vec<Floating>)>,
    /// The node that answers for a service's floating IP, and that address. All other nodes stand by.
    pub service: Option<(usize, Floating)>,
    /// The address that leads to a server itself, and the node that holds it.
    pub own: Option<(usize, OwnFloating)>,
    pub closed: BTreeSet<u32>,
    /// The allowances of each router. Each router is a project of its own.
    pub allowed: BTreeMap<u32, BTreeSet<Allowance>>,
    pub connections_max: Option<u32>,
    /// Static routes. Only for cities with one router.
    pub routes: Vec<StaticRoute>,
    /// Routers that are bridged to the first uplink.
    pub bridged: BTreeSet<u32>,
    /// The placement epoch of all bridged VMs.
    pub epoch: u64,
    /// Addresses that several ports share as an address pair.
    pub shared: BTreeSet<Ipv4Addr>,
}

pub fn range(text: &str) -> IpRange {
    text.parse().expect(text)
}

/// An uplink with this range on the servers' own interface.
pub fn uplink(text: &str) -> Uplink {
    Uplink { range: range(text), gateway: None, interface: None, vlan: None, reaches_servers: false }
}

pub fn group(number: u8) -> ResourceId {
    ResourceId::from_u128(0xa000 + u128::from(number))
}

/// Rules that allow all traffic from any source.
pub fn open() -> Vec<Rule> {
    ["0.0.0.0/0", "::/0"]
        .map(|text| Rule { protocol: Protocol::Any, from: Source::Range(range(text)) })
        .into()
}

impl Port {
    pub fn new(name: &'static str, node: usize, network: u32, number: u8) -> Self {
        Self {
            name,
            node,
            network,
            number,
            groups: vec![],
            rules: open(),
            is_instance: false,
            filter: PortFilter::default(),
        }
    }

    pub fn id(&self) -> ResourceId {
        ResourceId::from_u128(self.name.bytes().fold(0, |id, byte| id << 8 | u128::from(byte)))
    }

    /// The port's MAC. It uses the name's last three letters, which must be unique within a test.
    pub fn mac(&self) -> [u8; 6] {
        let [.., a, b, c] = self.id().0.as_u128().to_be_bytes();
        [2, 0, 0, a, b, c]
    }

    pub fn mac_text(&self) -> String {
        self.mac().map(|byte| format!("{byte:02x}")).join(":")
    }
}

impl Network {
    pub fn new(router: u32, number: u32, range4: &str, range6: &str) -> Self {
        Self {
            router,
            number,
            range4: range(range4),
            range6: range(range6),
            is_routed: true,
            options: SubnetOptions::default(),
        }
    }

    fn address(&self, is_ipv4: bool, number: u8) -> IpAddr {
        let range = if is_ipv4 { self.range4 } else { self.range6 };
        range.nth(number.into()).expect("networks have room")
    }
}

impl Tenants {
    /// Puts these ports in network 101, behind router 1.
    pub fn in_one_network(ports: Vec<Port>) -> Self {
        let networks = vec![Network::new(1, 101, "10.0.0.0/24", "fd53:1::/64")];
        Self { networks, ports, ..Self::default() }
    }

    pub fn network(&self, port: &Port) -> &Network {
        self.networks.iter().find(|network| network.number == port.network).expect("ports are in networks")
    }

    pub fn port(&self, name: &str) -> &Port {
        self.ports.iter().find(|port| port.name == name).expect(name)
    }

    pub fn port_mut(&mut self, name: &str) -> &mut Port {
        self.ports.iter_mut().find(|port| port.name == name).expect(name)
    }

    /// The named port's IPv4 and IPv6 addresses.
    pub fn addresses(&self, name: &str) -> [String; 2] {
        let port = self.port(name);
        [true, false].map(|is_ipv4| self.network(port).address(is_ipv4, port.number).to_string())
    }

    fn all_addresses(&self, port: &Port) -> Vec<IpAddr> {
        let network = self.network(port);
        let families =
            [true, false].into_iter().filter(|is_ipv4| *is_ipv4 || !self.bridged.contains(&network.router));
        families.map(|is_ipv4| network.address(is_ipv4, port.number)).collect()
    }

    /// The desired state of the node with index `node`. `servers` are the addresses of all nodes.
    pub fn order(&self, node: usize, servers: &[IpAddr]) -> NodeNetwork {
        let is_entrance = self.forwarded.as_ref().is_some_and(|(entrance, _)| *entrance == node);
        let is_here = |router: u32| {
            is_entrance
                || self.service.is_some()
                || self.ports.iter().any(|port| port.node == node && self.network(port).router == router)
        };

        let routers: BTreeSet<u32> = self.networks.iter().map(|network| network.router).collect();
        let routers = routers.iter().copied().filter(|router| is_here(*router));
        let tenant = |router: u32| Tenant {
            routers: [NetNumber(router)].into(),
            allowed: self.allowed.get(&router).cloned().unwrap_or_default(),
            connections_max: self.connections_max.unwrap_or(CONNECTIONS_MAX),
        };

        let others = servers.iter().enumerate().filter(|(place, _)| *place != node);
        NodeNetwork {
            tenants: routers
                .clone()
                .map(|router| (ProjectId::from_u128(router.into()), tenant(router)))
                .collect(),
            server_addresses: BTreeSet::new(),
            platform_ports: PLATFORM_PORTS.into(),
            members: others.map(|(_, address)| *address).collect(),
            routers: routers
                .map(|router| {
                    (NetNumber(router), self.with_service(self.router(router, node, servers), node))
                })
                .collect(),
            uplinks: self.uplinks.clone(),
            floating: self.addresses_outside().chain(self.own.iter().map(|(_, own)| own.address)).collect(),
            own: self.own.clone().filter(|(holder, _)| *holder == node).map(|(_, own)| own),
            ..NodeNetwork::default()
        }
    }

    fn with_service(&self, mut router: Router, node: usize) -> Router {
        let Some((active, floating)) = &self.service else { return router };
        router.duties.insert(floating.address, if *active == node { Duty::Active } else { Duty::Standby });
        router.floating.push(floating.clone());

        let segment = router.segments.values_mut().next().expect("routers have networks");
        segment.services.extend(floating.forwards().iter().map(|forward| Service {
            address: forward.to.into(),
            first_port: forward.port,
            last_port: forward.port,
            outside: [range("0.0.0.0/0")].into(),
        }));
        router
    }

    fn addresses_outside(&self) -> impl Iterator<Item = Ipv4Addr> {
        let forwarded = self.forwarded.iter().flat_map(|(_, floating)| floating);
        self.floating.iter().map(|(_, floating)| floating).chain(forwarded).map(|floating| floating.address)
    }

    /// The entrance that forwards ports, unless there is none or it is `node` itself.
    fn entrance(&self, node: usize, servers: &[IpAddr]) -> Option<Entrance> {
        let (entrance, floating) = self.forwarded.as_ref().filter(|(entrance, _)| *entrance != node)?;
        let forwards = floating.iter().flat_map(Floating::forwards);
        let ports = forwards.map(|forward| (forward.protocol, forward.to, forward.to_port)).collect();
        Some(Entrance { node: servers[*entrance], ports })
    }

    fn router(&self, number: u32, node: usize, servers: &[IpAddr]) -> Router {
        let ports: Vec<_> = self.ports.iter().filter(|port| self.network(port).router == number).collect();
        let policy = |port: &Port| Policy { rules: port.rules.iter().copied().collect() };
        let policies: BTreeSet<Policy> = ports.iter().map(|port| policy(port)).collect();
        let policies: Vec<_> = policies.into_iter().collect();

        let mut segments: BTreeMap<NetNumber, Segment> = BTreeMap::new();
        for network in self.networks.iter().filter(|network| network.router == number) {
            let subnet = |is_ipv4| Subnet {
                range: if is_ipv4 { network.range4 } else { network.range6 },
                gateway: network.address(is_ipv4, 1),
                is_routed: network.is_routed,
                options: if is_ipv4 { network.options.clone() } else { SubnetOptions::default() },
            };
            let mut segment = Segment { subnets: vec![subnet(true), subnet(false)], ..Segment::default() };
            segment.subnets.retain(|it| it.range.is_ipv4() || !self.bridged.contains(&number));
            segments.insert(NetNumber(network.number), segment);
        }

        for port in &ports {
            let segment = segments.get_mut(&NetNumber(port.network)).expect("ports are in networks");
            let addresses = self.all_addresses(port);
            if port.node != node {
                let node = servers[port.node];
                segment.elsewhere.push(RemotePort { mac: port.mac(), addresses, node });
                segment.elsewhere.extend(self.paired(port, node));
                continue;
            }

            segment.here.push(LocalPort {
                id: port.id(),
                vm: (!port.is_instance).then(|| VmId::from_u128(port.id().0.as_u128())),
                mac: port.mac(),
                addresses,
                hostname: Name::new(port.name).expect("a name"),
                policy: policies.iter().position(|known| *known == policy(port)).expect("all are listed"),
                filter: port.filter.clone(),
            });
        }

        let name = |port: &&Port| DnsName {
            name: Name::new(port.name).expect("a name"),
            addresses: self.all_addresses(port),
        };

        Router {
            segments,
            has_way_out: !self.closed.contains(&number),
            domain: format!("Tenant_{number}.internal"),
            former_domains: Vec::new(),
            names: ports.iter().map(name).collect(),
            groups: self.groups(&ports),
            policies,
            floating: self.floating_of(&ports, node),
            entrance: self.entrance(node, servers),
            routes: self.routes.clone(),
            inner_ranges: self.routes.iter().map(|route| route.to).collect(),
            arriving: Default::default(),
            duties: Default::default(),
            lan: self.bridged.contains(&number).then(|| lan(servers, &ports, Epoch(self.epoch))),
            shared: self.shared.clone(),
        }
    }

    fn paired(&self, port: &Port, node: IpAddr) -> Vec<RemotePort> {
        let single = port.filter.pairs.iter().filter_map(|(range, mac)| Some((range.single()?, *mac)));
        let fixed = single.filter(|(at, _)| !self.shared.iter().any(|shared| at == shared));
        fixed.map(|(at, mac)| RemotePort { mac, addresses: vec![at], node }).collect()
    }

    fn groups(&self, ports: &[&Port]) -> BTreeMap<ResourceId, BTreeSet<IpAddr>> {
        let mut groups: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for port in ports {
            for number in &port.groups {
                groups.entry(group(*number)).or_default().extend(self.all_addresses(port));
            }
        }
        groups
    }

    fn floating_of(&self, ports: &[&Port], node: usize) -> Vec<Floating> {
        let is_here = |name: &str| ports.iter().any(|port| port.name == name && port.node == node);
        let whole = self.floating.iter().filter(|(name, _)| is_here(name)).map(|(_, floating)| floating);
        let forwarded = self.forwarded.iter().filter(|(entrance, _)| *entrance == node);
        whole.chain(forwarded.flat_map(|(_, floating)| floating)).cloned().collect()
    }
}

fn lan(servers: &[IpAddr], ports: &[&Port], epoch: Epoch) -> Lan {
    Lan {
        servers: servers.iter().copied().collect(),
        platform_ports: PLATFORM_PORTS.into(),
        epochs: ports.iter().map(|port| (VmId::from_u128(port.id().0.as_u128()), epoch)).collect(),
        ..Lan::default()
    }
}

/// Parses an IPv4 address.
pub fn ipv4(text: &str) -> Ipv4Addr {
    text.parse().expect(text)
}
