//! The desired links, addresses, neighbours and forwarding entries of a router's namespace, as arguments of `ip` and `bridge`,
//! and the commands that turn one state into another.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv6Addr},
};

use scp_model::network::{
    lan::ETHERNET_MTU,
    node::{LocalPort, Mac, NetNumber, RemotePort, Router, Segment},
};

use crate::{
    entries::{Entries, Verbs, changes, differences},
    names::{self, End},
    tunnel::{Destinations, FLOOD, Remote, Tunnel, Tunnels},
};

/// The gateway's link-local address. Like its MAC, it is the same on every node.
pub(crate) const GATEWAY_LINK_LOCAL: Ipv6Addr = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1);

/// Packet mark (fwmark) of guests' replies to clients that came in through another node.
pub(crate) const ENTRANCE_MARK: &str = "0x1";
/// Routing table for the replies that have `ENTRANCE_MARK`.
pub(crate) const ENTRANCE_TABLE: u32 = 53000;
pub(crate) const ENTRANCE_PRIORITY: u32 = 530;
/// The metric by which static routes are recognised.
pub(crate) const STATIC_METRIC: u32 = 530;

/// The immutable properties of a link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Kind {
    Bridge,
    Tunnel(Tunnel),
    /// One end of a transit link, the veth pair between a router and the node. Deleting it also deletes the other end.
    Transit {
        router: NetNumber,
        end: End,
    },
    /// The router's end of the veth pair that leads to a LAN. Deleting it also deletes the node's end.
    Lan(NetNumber),
    /// A guest's tap, or the end of a veth that acts as one.
    Port,
    /// A VLAN of another interface.
    Vlan {
        id: u16,
        on: String,
    },
    /// A link that another program created.
    Foreign,
}

/// A network link. Properties that the desired state leaves open are also omitted from the observed state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) kind: Kind,
    pub(crate) address: Option<Mac>,
    pub(crate) mtu: Option<u32>,
    pub(crate) is_up: bool,
    /// For a bridge: packets between its ports pass the forwarding rules, and their connections are tracked.
    pub(crate) is_filtered: bool,
    pub(crate) place: Option<BridgePort>,
}

/// A link's membership in a bridge. MAC learning is off, and only a port that allows any MAC gets frames for
/// unknown addresses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BridgePort {
    pub(crate) bridge: String,
    pub(crate) learning: bool,
    pub(crate) flood: bool,
    /// The bridge answers ARP and ND for the hosts behind this port.
    pub(crate) neigh_suppress: bool,
}

/// Everything in a namespace that this driver manages.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Links {
    pub(crate) links: BTreeMap<String, Link>,
    pub(crate) addresses: Entries,
    pub(crate) neighbours: Entries,
    pub(crate) forwarding: Entries,
    pub(crate) destinations: Destinations,
    pub(crate) routes: Entries,
    pub(crate) rules: Entries,
    /// Taps that no process has open. Set only for observed links.
    pub(crate) abandoned: BTreeSet<String>,
}

/// The commands to run, in field order.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Steps {
    /// `ip` commands that remove things, run in the namespace itself.
    pub(crate) remove: Vec<String>,
    pub(crate) old_tunnels: Vec<String>,
    pub(crate) new_tunnels: Tunnels,
    /// `ip` commands in the node's namespace.
    pub(crate) outside: Vec<String>,
    /// A further batch of `ip` commands, run in the namespace itself.
    pub(crate) ip: Vec<String>,
    /// `bridge` commands in the same namespace.
    pub(crate) bridge: Vec<String>,
    /// The tunnels' desired and current destinations for frames.
    pub(crate) destinations: Destinations,
    pub(crate) old_destinations: Destinations,
}

/// A router's environment on this node.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RouterContext<'a> {
    pub(crate) router: NetNumber,
    /// The mesh address of the router's node.
    pub(crate) node: IpAddr,
    /// The MTU that fits the tunnels.
    pub(crate) mtu: u32,
    /// All taps in the router's namespace, of any port.
    pub(crate) taps: &'a BTreeSet<String>,
}

impl Links {
    /// Builds the desired links of a router on this node.
    pub(crate) fn of_router(place: &RouterContext<'_>, router: &Router) -> Self {
        let mut wanted = Self::default();
        wanted.links.insert(names::OUTSIDE.into(), transit(place.router, End::Router));
        wanted.connect_transit(place.router, End::Router, names::OUTSIDE);

        let gateway = names::transit_address(place.router, End::Node);
        wanted.routes.insert("default".into(), format!("via {gateway} dev {}", names::OUTSIDE));

        for (number, segment) in &router.segments {
            for port in &segment.here {
                wanted.add_port(*number, port, place.taps);
            }

            if router.lan.is_some() {
                wanted.add_bridged(place.router, *number, segment);
                continue;
            }

            wanted.add_segment(place, *number, segment);
            if router.shared.iter().any(|address| is_in_segment(segment, (*address).into())) {
                wanted.flood(*number, router);
            }
            wanted.add_static_routes(*number, segment, router);

            for port in &segment.elsewhere {
                wanted.add_remote(*number, port);
            }
        }

        // The tunnel of any segment will do, because the other node has all of them.
        if let (Some(entrance), Some((number, _))) = (&router.entrance, router.segments.first_key_value()) {
            wanted.answer_through(entrance.node, &names::tunnel(*number));
        }

        for (name, link) in &mut wanted.links {
            // Give inner links the full Ethernet MTU, or a bridge would silently drop the larger frames of a
            // guest that ignores the announced MTU.
            link.mtu = Some(if name == names::OUTSIDE { place.mtu } else { ETHERNET_MTU });
        }

        wanted
    }

    /// Adds the address of one end of a transit link, and the route to the other end.
    pub(crate) fn connect_transit(&mut self, router: NetNumber, end: End, device: &str) {
        let other = match end {
            End::Node => End::Router,
            End::Router => End::Node,
        };

        let address = names::transit_address(router, end);
        self.add_address(IpAddr::V4(address), names::TRANSIT_PREFIX_LENGTH, device);

        let address = names::transit_address(router, other);
        let mac = names::transit_mac(router, other);
        self.add_neighbour(IpAddr::V4(address), mac, device);
    }

    fn add_address(&mut self, address: IpAddr, prefix: u8, device: &str) {
        // Skip duplicate address detection: every node has the same address, and no two of them see each
        // other.
        let detection = if address.is_ipv6() { "nodad" } else { "" };
        self.addresses.insert(format!("{address}/{prefix} dev {device}"), detection.into());
    }

    fn add_neighbour(&mut self, address: IpAddr, mac: Mac, device: &str) {
        let rest = format!("lladdr {} nud permanent", names::mac(mac));
        self.neighbours.insert(format!("{address} dev {device}"), rest);
    }

    fn add_segment(&mut self, place: &RouterContext<'_>, number: NetNumber, segment: &Segment) {
        let bridge = names::bridge(number);
        let tunnel = names::tunnel(number);

        for subnet in &segment.subnets {
            self.add_address(subnet.gateway, subnet.range.prefix(), &bridge);
        }

        for service in &segment.services {
            self.add_address(service.address, if service.address.is_ipv4() { 32 } else { 128 }, &bridge);
        }
        self.add_address(IpAddr::V4(names::METADATA), 32, &bridge);
        self.add_address(IpAddr::V6(GATEWAY_LINK_LOCAL), 64, &bridge);

        let kind = Kind::Tunnel(Tunnel { router: place.router, id: number.0, local: place.node });
        let behind = BridgePort { neigh_suppress: true, ..port_of(&bridge) };
        self.links.insert(tunnel, Link { kind, ..port(behind) });

        let bridge_link = Link { is_filtered: true, ..link(Kind::Bridge, Some(names::GATEWAY_MAC)) };
        self.links.insert(bridge, bridge_link);
    }

    /// Adds those of the router's static routes whose next hop is in this segment.
    fn add_static_routes(&mut self, number: NetNumber, segment: &Segment, router: &Router) {
        for route in &router.routes {
            // The kernel refuses an IPv6 next hop that is the router itself.
            let is_via_router = segment.services.iter().any(|service| service.address == route.via);
            if !is_via_router && is_in_segment(segment, route.via) {
                let next_hop = format!("via {} dev {}", route.via, names::bridge(number));
                self.routes.insert(format!("{} metric {STATIC_METRIC}", route.to), next_hop);
            }
        }
    }

    /// Adds a bridged segment. The router takes no address of the LAN, and serves its guests at the address
    /// of the metadata service.
    fn add_bridged(&mut self, router: NetNumber, number: NetNumber, segment: &Segment) {
        let bridge = names::bridge(number);
        self.add_address(IpAddr::V4(names::METADATA), 32, &bridge);

        for subnet in &segment.subnets {
            self.routes.insert(
                format!("{} metric {STATIC_METRIC}", subnet.range),
                format!("dev {bridge} scope link"),
            );
        }

        let place = BridgePort { flood: true, ..port_of(&bridge) };
        self.links.insert(names::LAN.into(), Link { kind: Kind::Lan(router), ..port(place) });
        self.links.insert(bridge, Link { is_filtered: true, ..link(Kind::Bridge, Some(names::GATEWAY_MAC)) });
    }

    /// Sends a segment's broadcasts to the router's other nodes. The bridge must then not answer ARP from its
    /// cache: it would name the former holder of a shared address, and swallow the new holder's announcement.
    fn flood(&mut self, segment: NetNumber, router: &Router) {
        let tunnel = names::tunnel(segment);
        let nodes = router.segments.values().flat_map(|segment| &segment.elsewhere).map(|port| port.node);
        self.destinations
            .extend(nodes.map(|node| (Remote { link: tunnel.clone(), mac: FLOOD.into() }, node)));
        if let Some(place) = self.links.get_mut(&tunnel).and_then(|link| link.place.as_mut()) {
            place.neigh_suppress = false;
        }
    }

    /// Adds a local port. Its guest announces its addresses itself; the rules ensure that no other guest does.
    fn add_port(&mut self, segment: NetNumber, local: &LocalPort, taps: &BTreeSet<String>) {
        let bridge = names::bridge(segment);
        let tap = names::tap(local.id);
        // The port's guest may not have been started yet.
        if taps.contains(&tap) {
            for mac in local.filter.pairs.iter().map(|(_, mac)| *mac).chain([local.mac]) {
                self.forwarding.insert(format!("{} dev {tap} master", names::mac(mac)), "static".into());
            }
            self.links.insert(tap, port(BridgePort { flood: local.filter.has_any_mac, ..port_of(&bridge) }));
        }
    }

    fn add_remote(&mut self, segment: NetNumber, remote: &RemotePort) {
        let bridge = names::bridge(segment);
        let tunnel = names::tunnel(segment);
        for address in &remote.addresses {
            self.add_neighbour(*address, remote.mac, &bridge);
        }

        let mac = names::mac(remote.mac);
        self.forwarding.insert(format!("{mac} dev {tunnel} master"), "static".into());
        self.destinations.insert((Remote { link: tunnel, mac }, remote.node));
    }

    /// Routes replies with `ENTRANCE_MARK` to this router's copy on another node. They go directly into the
    /// tunnel: both copies have the same MAC, so the bridge would deliver them locally.
    fn answer_through(&mut self, node: IpAddr, tunnel: &str) {
        let router = names::ENTRANCE;
        let mac = names::GATEWAY_MAC;
        self.add_neighbour(IpAddr::V4(router), mac, tunnel);
        self.destinations.insert((Remote { link: tunnel.into(), mac: names::mac(mac) }, node));
        self.routes
            .insert(format!("default table {ENTRANCE_TABLE}"), format!("via {router} dev {tunnel} onlink"));

        let rule = format!("pref {ENTRANCE_PRIORITY} fwmark {ENTRANCE_MARK} lookup {ENTRANCE_TABLE}");
        self.rules.insert(rule, String::new());
    }

    /// The steps that turn `seen` into these links.
    pub(crate) fn steps_from(&self, seen: &Self) -> Steps {
        let mut steps = Steps::default();
        let is_wanted =
            |name: &String, kind: &Kind| self.links.get(name).is_some_and(|wanted| wanted.kind == *kind);
        let unwanted = seen.links.iter().filter(|(name, link)| !is_wanted(name, &link.kind));

        let mut seen = Cow::Borrowed(seen);
        for (name, link) in unwanted {
            let is_removed = link.remove(name, seen.abandoned.contains(name), &mut steps);
            if is_removed {
                seen.to_mut().forget(name);
            }
        }

        // Create bridges before their ports.
        let standalone = self.links.iter().filter(|(_, link)| link.place.is_none());
        let bridge_ports = self.links.iter().filter(|(_, link)| link.place.is_some());
        for (name, link) in standalone.chain(bridge_ports) {
            let existing = seen.links.get(name);
            if existing == Some(link) {
                continue;
            }

            if existing.is_none() {
                link.create(name, &mut steps);
            }
            link.configure(name, &mut steps);

            if link.address.is_some() {
                // Setting a hardware address deletes the link's neighbours, even if it is the same one.
                seen.to_mut().neighbours.retain(|key, _| !key.ends_with(&format!(" dev {name}")));
            }
        }

        steps.ip.extend(changes(Verbs::ADDRESS, &self.addresses, &seen.addresses));
        steps.ip.extend(changes(Verbs::NEIGHBOUR, &self.neighbours, &seen.neighbours));
        steps.ip.extend(changes(Verbs::ROUTE, &self.routes, &seen.routes));
        steps.ip.extend(changes(Verbs::RULE, &self.rules, &seen.rules));
        let seen_forwarding = seen.forwarding_unless_moved(self);
        steps.bridge.extend(changes(Verbs::FORWARDING, &self.forwarding, &seen_forwarding));

        if self.destinations != seen.destinations {
            steps.destinations = self.destinations.clone();
            steps.old_destinations = seen.destinations.clone();
        }

        steps
    }

    /// Returns the forwarding entries, except those that `fdb replace` will move to another port of their
    /// bridge. Deleting those first can fail: a new port learns MACs until it is configured, so a running
    /// guest's traffic may have moved the entry already.
    fn forwarding_unless_moved(&self, wanted: &Self) -> Entries {
        let slots: BTreeSet<_> = wanted.forwarding.keys().filter_map(|key| wanted.slot(key)).collect();
        let is_replaced = |key: &str| self.slot(key).is_some_and(|slot| slots.contains(&slot));
        let mut entries = self.forwarding.clone();
        entries.retain(|key, _| wanted.forwarding.contains_key(key) || !is_replaced(key));
        entries
    }

    /// The MAC and the bridge of a forwarding entry. The kernel has one entry for each such pair.
    fn slot<'a>(&'a self, key: &'a str) -> Option<(&'a str, &'a str)> {
        let (mac, link) = key.strip_suffix(" master")?.split_once(" dev ")?;
        Some((mac, &self.links.get(link)?.place.as_ref()?.bridge))
    }

    /// Returns the names of all taps.
    pub(crate) fn ports(&self) -> BTreeSet<String> {
        let ports = self.links.iter().filter(|(_, link)| link.kind == Kind::Port);
        ports.map(|(name, _)| name.clone()).collect()
    }

    /// Records a new tap that is not yet in a bridge.
    pub(crate) fn add_tap(&mut self, name: &str) {
        self.links.insert(name.into(), link(Kind::Port, None));
    }

    /// Adds the taps of `seen` that are not desired but still open in a guest. They continue to exist, outside any bridge.
    pub(crate) fn beside_ports_of(mut self, seen: &Self) -> Self {
        for name in seen.ports().difference(&seen.abandoned) {
            self.links.entry(name.clone()).or_insert_with(|| link(Kind::Port, None));
        }
        self
    }

    /// Drops the links that `other` does not have.
    pub(crate) fn only(mut self, other: &Self) -> Self {
        let gone: Vec<_> =
            self.links.keys().filter(|name| !other.links.contains_key(*name)).cloned().collect();
        gone.iter().for_each(|name| self.forget(name));
        self
    }

    /// Forgets a deleted link and all entries that depended on it.
    pub(crate) fn forget(&mut self, name: &str) {
        self.links.remove(name);
        let tables = [&mut self.addresses, &mut self.neighbours, &mut self.forwarding];
        for table in tables {
            table.retain(|key, _| !key.split(' ').any(|word| word == name));
        }
        self.destinations.retain(|(remote, _)| remote.link != name);
        self.routes.retain(|_, rest| !rest.split(' ').any(|word| word == name));
    }

    /// Describes the changes that another program made to these links.
    pub(crate) fn differences(mut self, seen: &Self) -> Vec<String> {
        // Do not report missing taps, because a guest's taps disappear when it exits.
        for tap in self.ports().difference(&seen.ports()) {
            self.forget(tap);
        }

        let mut descriptions = Vec::new();
        // Do not compare a tap that is not in the desired state, because only its existence is known.
        let is_ours = |link: &Link| link.kind != Kind::Port || link.place.is_some();
        for (name, link) in self.links.iter().filter(|(_, link)| is_ours(link)) {
            match seen.links.get(name) {
                None => descriptions.push(format!("link {name} was gone")),
                Some(observed) if observed != link => descriptions.push(format!("link {name} was changed")),
                Some(_) => {}
            }
        }

        descriptions.extend(differences("address", &self.addresses, &seen.addresses));
        descriptions.extend(differences("neighbour", &self.neighbours, &seen.neighbours));
        descriptions.extend(differences("route", &self.routes, &seen.routes));
        descriptions.extend(differences("rule", &self.rules, &seen.rules));
        descriptions.extend(differences("forwarding entry", &self.forwarding, &seen.forwarding));
        descriptions.extend(differences(
            "forwarding entry",
            &self.destination_entries(),
            &seen.destination_entries(),
        ));
        descriptions
    }

    fn destination_entries(&self) -> Entries {
        let mut entries = Entries::default();
        for (Remote { link, mac }, node) in &self.destinations {
            if mac == FLOOD {
                entries.insert(format!("{mac} dev {link} dst {node}"), String::new());
            } else {
                entries.insert(format!("{mac} dev {link}"), node.to_string());
            }
        }
        entries
    }
}

/// Describes one end of a transit link. Its MTU must match that of the router's networks. The ICMP error for
/// an oversized packet then comes from the node, whose address the sender can reach.
pub(crate) fn transit(router: NetNumber, end: End) -> Link {
    link(Kind::Transit { router, end }, Some(names::transit_mac(router, end)))
}

fn is_in_segment(segment: &Segment, address: IpAddr) -> bool {
    segment.subnets.iter().any(|subnet| subnet.range.contains(address))
}

fn link(kind: Kind, address: Option<Mac>) -> Link {
    Link { kind, address, mtu: None, is_up: true, is_filtered: false, place: None }
}

fn port_of(bridge: &str) -> BridgePort {
    BridgePort { bridge: bridge.into(), learning: false, flood: false, neigh_suppress: false }
}

fn port(place: BridgePort) -> Link {
    Link { place: Some(place), ..link(Kind::Port, None) }
}

impl Link {
    /// Adds the step that removes the link, and returns whether one is needed.
    fn remove(&self, name: &str, is_abandoned: bool, steps: &mut Steps) -> bool {
        match &self.kind {
            Kind::Tunnel(_) => steps.old_tunnels.push(name.into()),
            // A guest has the tap open, so it stays, disconnected.
            Kind::Port if !is_abandoned && self.place.is_none() => return false,
            Kind::Port if !is_abandoned => steps.remove.push(format!("link set dev {name} nomaster")),
            Kind::Port | Kind::Bridge | Kind::Transit { .. } | Kind::Lan(_) | Kind::Vlan { .. } => {
                steps.remove.push(format!("link del dev {name}"));
            }
            Kind::Foreign => return false,
        }
        true
    }

    fn create(&self, name: &str, steps: &mut Steps) {
        match &self.kind {
            Kind::Bridge => steps.ip.push(format!("link add {name} type bridge mcast_snooping 0")),
            Kind::Tunnel(tunnel) => steps.new_tunnels.extend([(name.to_owned(), *tunnel)]),
            Kind::Transit { router, end: End::Router } => steps.outside.push(format!(
                "link add {} type veth peer name {name} netns {}",
                names::transit(*router),
                names::namespace(*router)
            )),
            Kind::Lan(router) => steps.outside.push(format!(
                "link add {} type veth peer name {name} netns {}",
                names::lan_link(*router),
                names::namespace(*router)
            )),
            Kind::Vlan { id, on } => {
                steps.ip.push(format!("link add link {on} name {name} type vlan id {id}"))
            }
            // Nothing to create: the node's end of a transit link is created with the router's end, and taps
            // and foreign links are created elsewhere.
            Kind::Transit { end: End::Node, .. } | Kind::Port | Kind::Foreign => {}
        }
    }

    fn configure(&self, name: &str, steps: &mut Steps) {
        if matches!(self.kind, Kind::Transit { .. }) {
            // Disable IPv6 address generation, because only IPv4 goes outside. This needs its own
            // command: within one request the kernel applies `up` first, and can generate an address.
            steps.ip.push(format!("link set dev {name} addrgenmode none"));
        }

        steps.ip.push(self.setting(name));
        if let Some(place) = &self.place {
            steps.bridge.push(place.setting(name));
        }
    }

    fn setting(&self, name: &str) -> String {
        let mut command = format!("link set dev {name}");
        if let Some(address) = self.address {
            command.push_str(&format!(" address {}", names::mac(address)));
        }

        if let Some(mtu) = self.mtu {
            command.push_str(&format!(" mtu {mtu}"));
        }
        if let Some(place) = &self.place {
            command.push_str(&format!(" master {}", place.bridge));
        }
        command.push_str(if self.is_up { " up" } else { " down" });

        if self.is_filtered {
            command.push_str(" type bridge nf_call_iptables 1 nf_call_ip6tables 1");
        }

        command
    }
}

impl BridgePort {
    fn setting(&self, name: &str) -> String {
        let word = |is_on| if is_on { "on" } else { "off" };
        format!(
            "link set dev {name} learning {} flood {} neigh_suppress {}",
            word(self.learning),
            word(self.flood),
            word(self.neigh_suppress)
        )
    }
}
