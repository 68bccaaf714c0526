//! The nftables rules of a router's namespace.
//!
//! `bridge scp` prevents spoofing: a guest sends only from its own IP and MAC addresses, and receives only frames meant for it.
//! `inet scp` filters a port's inbound traffic and a guest's requests to the gateway, and translates floating IPs.
//!
//! Inbound rules are checked for every packet, not only a connection's first, so removing a rule cuts the connections that
//! it allowed. Replies pass while their connection is tracked, so replacing rules cuts no other connection.
//!
//! ```text
//! guest ─▶ bridge prerouting ─▶ (DNAT) ─▶ inet forward ─▶ (SNAT) ─▶ bridge postrouting ─▶ guest
//!            from_guest                     to_port: in_…              to_guest
//! ```

use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use scp_model::{
    ResourceId,
    network::{
        IpRange,
        node::{
            Entrance, Floating, ForwardProtocol, LeadsTo, LocalPort, Policy, Protocol, Router, Service,
            Source,
        },
        rule::IpFamily,
    },
};

use super::{Chain, Ruleset, Table, lan, ports, shared};
use crate::{
    links::ENTRANCE_MARK,
    names::{self, METADATA, OUTSIDE, TRANSIT},
    probes::firewall::PROBE_PORT,
};

/// The rules for the entire namespace. `mtu` is the MTU advertised to its guests.
pub(crate) fn rules(router: &Router, mtu: u32) -> Ruleset {
    let local_ports: Vec<_> = router.segments.values().flat_map(|segment| &segment.here).collect();
    let mut bridge = bridge_table(&local_ports);
    let mut inet = inet_table(router, &local_ports);

    ports::add_disabled(&mut bridge, router);
    ports::add_egress(&mut bridge, &mut inet, router);
    ports::add_pairs(&mut bridge, &mut inet, router);
    ports::add_listeners(&mut bridge, router);

    match &router.lan {
        Some(bridged) => lan::add(&mut bridge, &mut inet, router, bridged),
        None => clamp_segments(&mut inet, mtu),
    }

    if !router.shared.is_empty() {
        shared::add(&mut bridge, router);
    }

    Ruleset([("bridge scp", bridge), ("inet scp", inet)].into())
}

/// Lowers TCP's maximum segment size to what fits the tunnels, for guests that ignore the announced MTU and drop ICMP.
fn clamp_segments(inet: &mut Table, mtu: u32) {
    // Subtract the sizes of the IP and TCP headers.
    let rules = [("ipv4", mtu - 40), ("ipv6", mtu - 60)].map(|(family, size)| {
        format!(
            "meta nfproto {family} tcp flags & syn == syn tcp option maxseg size > {size} tcp option maxseg size set {size}"
        )
    });
    let hook = "type filter hook prerouting priority mangle + 10; policy accept;";
    inet.chain("clamp", Chain::hooked(hook, rules.to_vec()));

    let hook = "type filter hook output priority mangle + 10; policy accept;";
    inet.chain("clamp_own", Chain::hooked(hook, rules.into()));
}

pub(super) fn lines(text: &str) -> Vec<String> {
    text.lines().map(str::trim).filter(|line| !line.is_empty()).map(Into::into).collect()
}

/// The port's addresses, including the IPv6 address that each interface assigns to itself.
fn addresses(port: &LocalPort) -> impl Iterator<Item = IpAddr> {
    port.addresses.iter().copied().chain([IpAddr::V6(names::link_local(port.mac))])
}

/// Adds an element to a set or map that the table has. `value` is empty for a set.
fn add_element(table: &mut Table, set: &str, key: String, value: String) {
    let set = table.sets.get_mut(set).expect("a set is declared before it is filled");
    set.elements.insert(key, value);
}

/// The table `bridge scp`, which prevents spoofing.
fn bridge_table(ports: &[&LocalPort]) -> Table {
    let mut table = Table::default();
    for (name, key_type) in [
        ("port_mac", "type ifname . ether_addr"),
        ("port4", "type ifname . ether_addr . ipv4_addr"),
        ("port6", "type ifname . ether_addr . ipv6_addr"),
        // `@th,64,128` is the target address of a neighbour advertisement.
        ("port_nd", "typeof iifname . @th,64,128"),
        ("to4", "type ifname . ipv4_addr"),
        ("to6", "type ifname . ipv6_addr"),
    ] {
        table.set(name, key_type);
    }

    let mut add = |set: &str, element: String| add_element(&mut table, set, element, String::new());
    for port in ports {
        let tap = format!("\"{}\"", names::tap(port.id));
        let mac = names::mac(port.mac);
        add("port_mac", format!("{tap} . {mac}"));

        for address in addresses(port) {
            match address {
                IpAddr::V4(address) => {
                    add("port4", format!("{tap} . {mac} . {address}"));
                    add("to4", format!("{tap} . {address}"));
                }
                IpAddr::V6(address) => {
                    add("port6", format!("{tap} . {mac} . {address}"));
                    add("port_nd", format!("{tap} . {:#034x}", u128::from(address)));
                    add("to6", format!("{tap} . {address}"));
                }
            }
        }
    }

    // Run before br_netfilter and anything else that inspects a frame.
    let hook = "type filter hook prerouting priority -300; policy accept;";
    table.chain("prerouting", Chain::hooked(hook, lines("iifname \"p-*\" jump from_guest")));
    table.chain("from_guest", Chain::new(lines(FROM_GUEST)));

    let hook = "type filter hook postrouting priority 0; policy accept;";
    table.chain("postrouting", Chain::hooked(hook, lines("oifname \"p-*\" jump to_guest")));
    table.chain("to_guest", Chain::new(lines(TO_GUEST)));
    table
}

/// Rules for frames from a guest. A VLAN-tagged frame must be dropped: it would bypass the IP rules, and
/// still be accepted if its VLAN is 0.
const FROM_GUEST: &str = "
    ether type { 8021q, 8021ad } drop
    iifname @disabled drop
    udp sport { 67, 547 } drop
    icmpv6 type { nd-router-advert, nd-redirect } drop
    meta mark set iifname map @egress_mark
    iifname vmap @from_paired
    iifname . ether saddr != @port_mac drop
    icmpv6 type nd-neighbor-advert iifname . @th,64,128 != @port_nd drop
    iifname . ether saddr . ip saddr @port4 accept
    iifname . ether saddr . ip6 saddr @port6 accept
    ip saddr 0.0.0.0 udp sport 68 udp dport 67 accept
    ip6 saddr :: icmpv6 type { nd-neighbor-solicit, mld2-listener-report } accept
    iifname . arp saddr ether . arp saddr ip @port4 accept
    arp saddr ip 0.0.0.0 accept
    drop
";

/// Rules for frames to a guest. Broadcasts, and packets to an address that is not the guest's, would
/// otherwise bypass its port's ingress rules.
const TO_GUEST: &str = "
    oifname @disabled drop
    ether type arp accept
    oifname . ip daddr @to4 accept
    oifname . ip6 daddr @to6 accept
    icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert, nd-router-advert } accept
    ip daddr 255.255.255.255 udp sport 67 udp dport 68 accept
    oifname vmap @to_listener
    oifname vmap @to_paired
    drop
";

/// The table `inet scp`, which filters and translates.
fn inet_table(router: &Router, local_ports: &[&LocalPort]) -> Table {
    let mut table = Table::default();
    for (group, members) in &router.groups {
        add_group(&mut table, *group, members);
    }
    add_ingress(&mut table, router, local_ports);
    add_inside_set(&mut table, router);
    add_nat(&mut table, &router.floating);
    add_entrance(&mut table, router);

    let hook = "type filter hook forward priority filter; policy accept;";
    table.chain("forward", Chain::hooked(hook, forward_rules(router)));

    let hook = "type filter hook input priority filter; policy drop;";
    table.chain("input", Chain::hooked(hook, input_rules(router)));
    table
}

/// Adds the ports' ingress rules, and the maps that lead from an address to them.
fn add_ingress(table: &mut Table, router: &Router, local_ports: &[&LocalPort]) {
    table.map("to_port4", "type ipv4_addr : verdict");
    table.map("to_port6", "type ipv6_addr : verdict");

    for port in local_ports {
        let policy = router.policies.get(port.policy).cloned().unwrap_or_default();
        let rules = policy_rules(&policy, &router.groups, Peer::Source);

        // A chain is named after its rules, so ports with the same rules share it.
        let chain = format!("in_{:032x}", names::digest(rules.join("\n").as_bytes()));
        for address in addresses(port) {
            let map = if address.is_ipv4() { "to_port4" } else { "to_port6" };
            add_element(table, map, address.to_string(), format!("jump {chain}"));
        }
        table.chain(&chain, Chain::new(rules));
    }
}

/// Adds the set `inside`: the IPv4 ranges behind the router.
fn add_inside_set(table: &mut Table, router: &Router) {
    let subnets = router.segments.values().flat_map(|segment| &segment.subnets);
    let ranges = subnets.map(|subnet| subnet.range).chain(router.inner_ranges.iter().copied());
    let outermost = ports::outermost(ranges.filter(|range| range.is_ipv4()));

    let elements = outermost.into_iter().map(|range| (range.to_string(), String::new()));
    table.set("inside", "type ipv4_addr; flags interval").extend(elements);
}

/// Adds the chain for traffic through the *entrance*: the node that forwards the router's ports.
fn add_entrance(table: &mut Table, router: &Router) {
    let rules = match &router.entrance {
        Some(entrance) => answer_through(table, entrance),
        // On a bridged network, clients come through the LAN's own router, so nothing is dropped.
        None if router.lan.is_some() => vec![],
        // Drop external traffic from a node that wrongly believes that it is still the entrance. It would leave a
        // conflicting conntrack entry.
        None => vec![format!("{FROM_ENTRANCE} drop")],
    };

    let hook = "type filter hook prerouting priority mangle; policy accept;";
    table.chain("entrance", Chain::hooked(hook, rules));
}

fn input_rules(router: &Router) -> Vec<String> {
    let mut rules = lines(INPUT);
    rules.push(format!("iifname \"br*\" ip daddr {METADATA} tcp dport 80 accept"));
    rules.push(format!(
        "iifname \"{OUTSIDE}\" ip saddr {TRANSIT} ip daddr {TRANSIT} udp dport {PROBE_PORT} accept"
    ));

    let services = router.segments.values().flat_map(|segment| &segment.services);
    rules.extend(services.flat_map(service_rules));
    rules
}

/// Accepts connections to a service from guests, and from the external ranges that it admits.
fn service_rules(service: &Service) -> Vec<String> {
    let Service { address, first_port, last_port, outside } = service;
    let family = if address.is_ipv4() { "ip" } else { "ip6" };
    let accept = format!("{family} daddr {address} tcp dport {first_port}-{last_port} accept");
    let mut rules = vec![format!("iifname \"br*\" {accept}")];

    // Require destination NAT for external clients, because they always arrive through a floating IP.
    for range in outside.iter().filter(|range| range.is_ipv4() == address.is_ipv4()) {
        let source = Peer::Source.in_range(*range);
        rules.push(format!("iifname \"{OUTSIDE}\" ct status dnat {source} {accept}"));
    }
    rules
}

fn forward_rules(router: &Router) -> Vec<String> {
    // Drop packets from outside that spoof a guest's address.
    let mut rules = vec![format!("iifname \"{OUTSIDE}\" ip saddr @inside drop")];
    // Replies to a client that came through another node must not leave directly from this node, because the
    // client would not recognise their source address.
    rules.push(format!("oifname \"{OUTSIDE}\" meta mark {ENTRANCE_MARK} drop"));
    rules.extend(ports::unrouted_rules(router));
    rules.extend(lan::foreign_dhcp_rule(router));
    rules.extend(lines(FORWARD));

    // Accept the remaining traffic to floating IPs. It is forwarded to a port on another node, which applies the ingress rules.
    rules.push(format!("iifname \"{OUTSIDE}\" ct status dnat accept"));
    // The remaining traffic matches no port on any node. It may only go to the outside, so drop it if it came from there.
    rules.push(format!("iifname \"{OUTSIDE}\" drop"));
    rules.push(format!("ip daddr {TRANSIT} drop"));

    if !router.has_way_out {
        rules.push(format!("oifname \"{OUTSIDE}\" ip saddr != @ways_out drop"));
    }

    rules
}

/// Rules of the forward chain. The first three repeat checks of the bridge table, because only here have
/// fragments been reassembled.
const FORWARD: &str = "
    udp sport { 67, 547 } drop
    icmpv6 type { nd-router-advert, nd-redirect } drop
    icmpv6 type { nd-neighbor-solicit, nd-neighbor-advert } accept
    ct state invalid drop
    ct state related accept
    ct direction reply ct state established accept
    ip daddr vmap @to_port4
    ip6 daddr vmap @to_port6
";

/// The traffic that a guest may send to its gateway.
const INPUT: &str = "
    iifname \"lo\" accept
    ct state { established, related } accept
    iifname \"br*\" meta l4proto { icmp, ipv6-icmp } accept
    iifname \"br*\" udp dport { 53, 67, 547 } accept
    iifname \"br*\" tcp dport 53 accept
";

fn group_set(group: ResourceId, is_ipv4: bool) -> String {
    format!("group{}_{}", if is_ipv4 { 4 } else { 6 }, group.0.simple())
}

pub(super) fn add_group(table: &mut Table, group: ResourceId, members: &BTreeSet<IpAddr>) {
    table.set(&group_set(group, true), "type ipv4_addr");
    table.set(&group_set(group, false), "type ipv6_addr");
    for member in members {
        add_element(table, &group_set(group, member.is_ipv4()), member.to_string(), String::new());
    }
}

/// Which address of a packet a policy's rules match.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Peer {
    Source,
    Destination,
    /// The source address, for rules in the bridge table.
    SourceOfFrame,
}

impl Peer {
    fn field(self, family: IpFamily) -> String {
        let header = if family == IpFamily::V4 { "ip" } else { "ip6" };
        format!("{header} {}", if self == Self::Destination { "daddr" } else { "saddr" })
    }

    fn in_range(self, range: IpRange) -> String {
        match (range.prefix(), self) {
            (0, Self::SourceOfFrame) => format!("ether type {}", if range.is_ipv4() { "ip" } else { "ip6" }),
            (0, Self::Source | Self::Destination) => {
                format!("meta nfproto ipv{}", if range.is_ipv4() { 4 } else { 6 })
            }
            (_, _) => format!("{} {range}", self.field(IpFamily::of(range))),
        }
    }
}

/// A chain that accepts what the policy allows, and nothing else.
pub(super) fn policy_rules(
    policy: &Policy,
    groups: &BTreeMap<ResourceId, BTreeSet<IpAddr>>,
    peer: Peer,
) -> Vec<String> {
    let members = |group, family| {
        let is_ipv4 = family == IpFamily::V4;
        (is_ipv4, format!("{} @{}", peer.field(family), group_set(group, is_ipv4)))
    };

    let allowed = policy.rules.iter().flat_map(|rule| {
        let peers = match rule.from {
            Source::Range(range) => vec![(range.is_ipv4(), peer.in_range(range))],
            Source::Group(group) | Source::GroupIn(group, _) if !groups.contains_key(&group) => vec![],
            Source::Group(group) => IpFamily::BOTH.map(|family| members(group, family)).into(),
            Source::GroupIn(group, family) => vec![members(group, family)],
        };
        peers
            .into_iter()
            .filter_map(|(is_ipv4, peer)| Some(format!("{peer} {}accept", protocol(rule.protocol, is_ipv4)?)))
    });
    allowed.chain(["drop".into()]).collect()
}

/// The nftables match for a protocol, or `None` if it can match no packet. A match that is not empty ends with a space.
pub(super) fn protocol(protocol: Protocol, is_ipv4: bool) -> Option<String> {
    let ports = |name: &str, first: u16, last: u16| match first.cmp(&last) {
        Ordering::Less => Some(format!("{name} dport {first}-{last} ")),
        Ordering::Equal => Some(format!("{name} dport {first} ")),
        Ordering::Greater => None,
    };

    match protocol {
        Protocol::Any => Some(String::new()),
        Protocol::Tcp { first, last } => ports("tcp", first, last),
        Protocol::Udp { first, last } => ports("udp", first, last),
        Protocol::Icmp if is_ipv4 => Some("meta l4proto icmp ".into()),
        Protocol::Icmp => Some("meta l4proto ipv6-icmp ".into()),
        Protocol::IcmpType { kind, code } => {
            let name = if is_ipv4 { "icmp" } else { "icmpv6" };
            let code = code.map(|code| format!("{name} code {code} ")).unwrap_or_default();
            Some(format!("{name} type {kind} {code}"))
        }
        Protocol::Number(number) => Some(format!("meta l4proto {number} ")),
    }
}

/// Matches packets that entered through the router on another node. Guests may only use their own source
/// addresses, so any other source is external.
const FROM_ENTRANCE: &str = "iifname \"br*\" ip saddr != @inside ip daddr @inside";

/// Routes guests' replies back through the entrance if the client came through it.
/// There they get the address that the client used.
///
/// The connection's state identifies such replies. If that state is gone because this node used to be the
/// entrance, the port number does.
fn answer_through(table: &mut Table, entrance: &Entrance) -> Vec<String> {
    for (set, _) in ANSWERS {
        table.set(set, "type ipv4_addr . inet_service");
    }

    for (protocol, address, port) in &entrance.ports {
        let set = match protocol {
            ForwardProtocol::Tcp => "answers_tcp",
            ForwardProtocol::Udp => "answers_udp",
        };
        add_element(table, set, format!("{address} . {port}"), String::new());
    }

    let mark = format!("ct mark set {ENTRANCE_MARK}");
    let mut rules = vec![format!("{FROM_ENTRANCE} ct direction original {mark}")];
    rules.extend(ANSWERS.map(|(set, port)| {
        // Exclude guests that have their own floating IP (`ways_out`), because they send from that address.
        format!(
            "ct direction original ip daddr != @inside ip saddr != @ways_out ip saddr . {port} @{set} {mark}"
        )
    }));
    rules.push("ip daddr != @inside meta mark set ct mark".into());
    rules
}

/// Sets of guests' ports to which another node forwards, each with its lookup key.
const ANSWERS: [(&str, &str); 2] = [("answers_tcp", "tcp sport"), ("answers_udp", "udp sport")];

/// Translates floating IPs to the ports' own addresses and back.
///
/// A guest that connects to its own floating IP would answer itself, bypassing the router. Such a connection
/// is therefore treated as coming from outside, under the floating IP: its packets go to the node and come
/// back.
fn add_nat(table: &mut Table, floating: &[Floating]) {
    table.map("in", "type ipv4_addr : ipv4_addr");
    table.map("out", "type ipv4_addr : ipv4_addr");
    table.set("ways_out", "type ipv4_addr");
    table.set("own", "type ipv4_addr . ipv4_addr");
    table.map("own_out", "type ipv4_addr . ipv4_addr : ipv4_addr");

    for (map, _) in DNAT_MAPS.into_iter().chain(SNAT_MAPS) {
        table.map(map, "type ipv4_addr . inet_service : ipv4_addr . inet_service");
    }

    let mut add = |map: &str, key: String, value: String| add_element(table, map, key, value);
    for Floating { address, leads_to, .. } in floating {
        match leads_to {
            LeadsTo::Port(port) => {
                add("in", address.to_string(), port.to_string());
                add("out", port.to_string(), address.to_string());
                add("ways_out", port.to_string(), String::new());
                add("own", format!("{port} . {address}"), String::new());
            }
            LeadsTo::Forwards(forwards) => {
                for forward in forwards {
                    let (dnat_map, snat_map) = match forward.protocol {
                        ForwardProtocol::Tcp => ("in_tcp", "out_tcp"),
                        ForwardProtocol::Udp => ("in_udp", "out_udp"),
                    };

                    let outside = format!("{address} . {}", forward.port);
                    let inside = format!("{} . {}", forward.to, forward.to_port);
                    add(dnat_map, outside.clone(), inside.clone());
                    add(snat_map, inside, outside);

                    let own = format!("{} . {address}", forward.to);
                    add("own", own.clone(), String::new());
                    add("own_out", own, address.to_string());
                }
            }
        }
    }

    let mut dnat = lines("ip saddr . ip daddr @own accept\ndnat ip to ip daddr map @in");
    dnat.extend(DNAT_MAPS.map(|(map, port)| format!("dnat ip to ip daddr . {port} map @{map}")));
    let hook = "type nat hook prerouting priority dstnat; policy accept;";
    table.chain("prerouting", Chain::hooked(hook, dnat));

    let mut snat = lines("snat ip to ip saddr map @out\nsnat ip to ip saddr . ip daddr map @own_out");
    snat.extend(SNAT_MAPS.map(|(map, port)| format!("snat ip to ip saddr . {port} map @{map}")));
    snat.push("masquerade".into());

    let outbound = snat.into_iter().map(|rule| format!("oifname \"{OUTSIDE}\" {rule}"));
    let hook = "type nat hook postrouting priority srcnat; policy accept;";
    table.chain("postrouting", Chain::hooked(hook, outbound.collect()));
}

/// The destination NAT maps of forwarded ports, each with its lookup key.
const DNAT_MAPS: [(&str, &str); 2] = [("in_tcp", "tcp dport"), ("in_udp", "udp dport")];
/// The source NAT maps of forwarded ports. A guest's packets from such a port get the same translation as its
/// replies, even if the guest sends first or no connection is tracked.
const SNAT_MAPS: [(&str, &str); 2] = [("out_tcp", "tcp sport"), ("out_udp", "udp sport")];
