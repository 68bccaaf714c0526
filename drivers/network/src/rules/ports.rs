//! The rules for ports that depart from the default: disabled ports, egress rules and address pairs.
//!
//! Only the bridge table knows a packet's port, and only the inet table knows its connection. Packet marks
//! pass this information between them:
//!
//! ```text
//! egress:  bridge prerouting marks the port's policy ─▶ inet `egress` accepts replies and what the policy allows
//! pairs:   inet marks replies and the router's own packets ─▶ bridge `to_guest` accepts those and what the port's policy allows
//! ```

use std::{collections::BTreeSet, net::IpAddr};

use scp_model::network::{
    IpRange,
    node::{LocalPort, Mac, Router},
};

use super::{
    Chain, Table,
    router::{Peer, add_group, lines, policy_rules},
};
use crate::{
    links::GATEWAY_LINK_LOCAL,
    names::{self, GATEWAY_MAC, METADATA, OUTSIDE},
};

/// The mark of packets that are accepted without an ingress rule.
const PASS_MARK: &str = "0x2";
/// Egress policy marks are shifted above the bits that have other meanings.
const EGRESS_MARK_SHIFT: u32 = 8;

fn local_ports(router: &Router) -> impl Iterator<Item = &LocalPort> {
    router.segments.values().flat_map(|segment| &segment.here)
}

fn tap(port: &LocalPort) -> String {
    format!("\"{}\"", names::tap(port.id))
}

fn family(range: IpRange) -> &'static str {
    if range.is_ipv4() { "ip" } else { "ip6" }
}

/// Returns the ranges that are not contained in another range, because an nftables interval set refuses overlaps.
pub(super) fn outermost(ranges: impl Iterator<Item = IpRange>) -> Vec<IpRange> {
    let all: BTreeSet<IpRange> = ranges.collect();
    all.iter()
        .copied()
        .filter(|range| !all.iter().any(|other| other != range && other.covers(*range)))
        .collect()
}

/// Adds a chain whose name is derived from its rules, and returns the nftables verdict that jumps to it.
fn jump_to(table: &mut Table, prefix: &str, rules: Vec<String>) -> String {
    let name = format!("{prefix}_{:032x}", names::digest(rules.join("\n").as_bytes()));
    table.chain(&name, Chain::new(rules));
    format!("jump {name}")
}

fn add_addresses(table: &mut Table, name: &str, addresses: impl Iterator<Item = IpAddr>) {
    let (v4, v6): (Vec<IpAddr>, Vec<IpAddr>) = addresses.partition(IpAddr::is_ipv4);
    let elements = |addresses: Vec<IpAddr>| addresses.into_iter().map(|at| (at.to_string(), String::new()));
    table.set(&format!("{name}4"), "type ipv4_addr").extend(elements(v4));
    table.set(&format!("{name}6"), "type ipv6_addr").extend(elements(v6));
}

/// Adds the address sets of all security groups, to which the ports' rules refer.
fn add_groups(bridge: &mut Table, router: &Router) {
    for (group, members) in &router.groups {
        add_group(bridge, *group, members);
    }
}

fn gateways(router: &Router) -> impl Iterator<Item = IpAddr> {
    let subnets = router.segments.values().flat_map(|segment| &segment.subnets);
    // On a bridged subnet, the gateway address belongs to the LAN's router, so our router uses the metadata address instead.
    let own = |gateway| if router.lan.is_some() { METADATA.into() } else { gateway };
    subnets.map(move |subnet| own(subnet.gateway)).chain([GATEWAY_LINK_LOCAL.into()])
}

pub(super) fn add_disabled(bridge: &mut Table, router: &Router) {
    let disabled = local_ports(router).filter(|port| port.filter.is_disabled);
    bridge.set("disabled", "type ifname").extend(disabled.map(|port| (tap(port), String::new())));
}

/// Traffic that a guest needs regardless of its egress rules: replies, neighbour discovery, DHCP, its
/// router's DNS, and metadata.
const ALWAYS_OUT: &str = "
    meta mark set 0
    ct state related accept
    ct direction reply accept
    icmpv6 type { nd-router-solicit, nd-neighbor-solicit, nd-neighbor-advert, mld2-listener-report } accept
    ip daddr 255.255.255.255 udp dport 67 accept
    ip6 daddr ff02::1:2 udp dport 547 accept
    ip daddr @gateway4 udp dport { 53, 67 } accept
    ip daddr @gateway4 tcp dport 53 accept
    ip6 daddr @gateway6 udp dport { 53, 547 } accept
    ip6 daddr @gateway6 tcp dport 53 accept
";

/// Adds the egress rules. They match the destination that the guest addressed, so their chain precedes
/// destination NAT.
pub(super) fn add_egress(bridge: &mut Table, inet: &mut Table, router: &Router) {
    add_addresses(inet, "gateway", gateways(router));
    let policies: BTreeSet<_> = local_ports(router).filter_map(|port| port.filter.egress.as_ref()).collect();
    let mut marks = Vec::new();
    let mut chains = Vec::new();
    for (number, policy) in (1u32..).zip(policies) {
        let mark = format!("{:#x}", number << EGRESS_MARK_SHIFT);
        let ports = local_ports(router).filter(|port| port.filter.egress.as_ref() == Some(policy));
        marks.extend(ports.map(|port| (tap(port), mark.clone())));
        let mut rules = lines(ALWAYS_OUT);
        rules.push(format!("ip daddr {METADATA} tcp dport 80 accept"));
        rules.extend(policy_rules(policy, &router.groups, Peer::Destination));
        chains.push((mark, jump_to(inet, "out", rules)));
    }

    bridge.map("egress_mark", "type ifname : mark").extend(marks);
    inet.map("from_port", "type mark : verdict").extend(chains);

    let hook = "type filter hook prerouting priority mangle - 10; policy accept;";
    inet.chain("egress", Chain::hooked(hook, lines("meta mark vmap @from_port")));
}

pub(super) fn add_pairs(bridge: &mut Table, inet: &mut Table, router: &Router) {
    let services =
        router.segments.values().flat_map(|segment| &segment.services).map(|service| service.address);
    let platform: Vec<IpAddr> = gateways(router).chain(services).collect();
    add_addresses(bridge, "platform", platform.iter().copied());

    let mut from = Vec::new();
    let mut to = Vec::new();
    for port in local_ports(router).filter(|port| !port.filter.pairs.is_empty()) {
        from.push((tap(port), jump_to(bridge, "from_pairs", from_pairs(port, &platform))));
        to.push((tap(port), jump_to(bridge, "to_pairs", to_pairs(port, router))));
    }

    let mut replies = Vec::new();
    let mut own = Vec::new();
    if !to.is_empty() {
        add_groups(bridge, router);
        let pass = format!("oifname != \"{OUTSIDE}\" meta mark set {PASS_MARK}");
        replies.extend(["ct state related", "ct direction reply"].map(|reply| format!("{reply} {pass}")));
        own.push(pass);
    }

    bridge.map("from_paired", "type ifname : verdict").extend(from);
    bridge.map("to_paired", "type ifname : verdict").extend(to);
    inet.chain(
        "replies",
        Chain::hooked("type filter hook forward priority filter + 10; policy accept;", replies),
    );
    inet.chain("output", Chain::hooked("type filter hook output priority filter; policy accept;", own));
}

/// Accepts frames from the port's additional addresses (address pairs). Other frames return, and are checked
/// against the port's own addresses.
fn from_pairs(port: &LocalPort, platform: &[IpAddr]) -> Vec<String> {
    let mut rules = vec![
        format!("ether saddr {} drop", names::mac(GATEWAY_MAC)),
        // Address pairs do not apply to the metadata service, because the source address decides whose user
        // data it serves.
        format!("ip daddr {METADATA} return"),
    ];
    rules.extend(lines("ip saddr @platform4 drop\narp saddr ip @platform4 drop\nip6 saddr @platform6 drop"));

    let advertised = "icmpv6 type nd-neighbor-advert @th,64,128";
    for address in platform.iter().copied().filter_map(ipv6_as_hex) {
        rules.push(format!("{advertised} {address} drop"));
    }

    for &(range, mac) in &port.filter.pairs {
        let sender = allowed_sender(port, mac);
        rules.push(match (ipv6_as_hex(range.first()), ipv6_as_hex(range.last())) {
            (Some(first), Some(last)) => {
                format!("ether saddr {sender} {advertised} >= {first} @th,64,128 <= {last} accept")
            }
            _ => format!("ether saddr {sender} arp saddr ether {sender} arp saddr ip {range} accept"),
        });
    }

    rules.push("icmpv6 type nd-neighbor-advert return".into());
    for &(range, mac) in &port.filter.pairs {
        let sender = allowed_sender(port, mac);
        rules.push(format!("ether saddr {sender} {} saddr {range} accept", family(range)));
    }
    rules
}

/// Formats an IPv6 address as the number that a raw payload match needs. Returns `None` for IPv4.
fn ipv6_as_hex(address: IpAddr) -> Option<String> {
    match address {
        IpAddr::V4(_) => None,
        IpAddr::V6(address) => Some(format!("{:#034x}", u128::from(address))),
    }
}

/// The nftables match for the source MACs with which a port may use the address pair that has this MAC.
fn allowed_sender(port: &LocalPort, mac: Mac) -> String {
    if port.filter.has_any_mac { format!("!= {}", names::mac(GATEWAY_MAC)) } else { names::mac(mac) }
}

/// Applies the port's ingress rules to packets for its additional addresses (address pairs).
fn to_pairs(port: &LocalPort, router: &Router) -> Vec<String> {
    let ranges = outermost(port.filter.pairs.iter().map(|(range, _)| *range));
    // An address pair may cover another guest's address, but metadata replies with that guest's user data
    // must not reach this port.
    let mut rules = vec!["ether type != { ip, ip6 } drop".to_owned(), format!("ip saddr {METADATA} drop")];
    for keyword in ["ip", "ip6"] {
        let of_family = ranges.iter().filter(|range| family(**range) == keyword);
        let destinations: Vec<String> = of_family.map(ToString::to_string).collect();
        if destinations.is_empty() {
            rules.push(format!("ether type {keyword} drop"));
        } else {
            rules.push(format!("{keyword} daddr != {{ {} }} drop", destinations.join(", ")));
        }
    }

    rules.push(format!("meta mark {PASS_MARK} accept"));
    // Accept later fragments, which have no port numbers. The router has already reassembled the packet once,
    // and filtering its first fragment decides whether it arrives.
    rules.extend(lines("ip frag-off & 0x1fff != 0 accept\nfrag frag-off != 0 accept"));

    let policy = router.policies.get(port.policy).cloned().unwrap_or_default();
    rules.extend(policy_rules(&policy, &router.groups, Peer::SourceOfFrame));
    rules
}

/// Applies ingress rules to broadcast and multicast: to all of it on a bridged network, and otherwise to VRRP at ports with a
/// shared address.
pub(super) fn add_listeners(bridge: &mut Table, router: &Router) {
    let is_shared = |range: &IpRange| router.shared.iter().any(|at| range.single() == Some((*at).into()));
    let listens = |port: &&LocalPort| {
        router.lan.is_some() || port.filter.pairs.iter().any(|(range, _)| is_shared(range))
    };

    let mut listeners = Vec::new();
    for port in local_ports(router).filter(listens) {
        let mut rules = vec!["ether type != ip return".to_owned()];
        if router.lan.is_some() {
            let subnets = router.segments.values().flat_map(|segment| &segment.subnets);
            let broadcasts: String = subnets.map(|subnet| format!(", {}", subnet.range.last())).collect();
            rules.push(format!("ip daddr != {{ 224.0.0.0/4, 255.255.255.255{broadcasts} }} return"));
            // Accept IGMP, because switches stop sending a multicast group to hosts that miss their queries.
            // Accept a packet's later fragments, because they are useless if its first fragment is dropped.
            rules.extend(lines("ip protocol igmp accept\nip frag-off & 0x1fff != 0 accept"));
        } else {
            rules.push("ip daddr != 224.0.0.18 return".into());
        }

        let policy = router.policies.get(port.policy).cloned().unwrap_or_default();
        rules.extend(policy_rules(&policy, &router.groups, Peer::SourceOfFrame));
        listeners.push((tap(port), jump_to(bridge, "to_listener", rules)));
    }

    if !listeners.is_empty() {
        add_groups(bridge, router);
    }
    bridge.map("to_listener", "type ifname : verdict").extend(listeners);
}

/// Drops what the router would forward from or to a subnet that is not routed. Bridged packets pass.
pub(super) fn unrouted_rules(router: &Router) -> Vec<String> {
    let subnets = router.segments.values().flat_map(|segment| &segment.subnets);
    let inbound = format!("iifname \"{OUTSIDE}\"");
    let to_gateway = format!("ether daddr {}", names::mac(GATEWAY_MAC));

    let has_subnets = subnets.clone().next().is_some();
    if has_subnets && subnets.clone().all(|subnet| !subnet.is_routed) {
        // No subnet is routed, so drop all routed traffic, including that of address pairs and static routes.
        return vec![format!("{inbound} drop"), format!("{to_gateway} drop")];
    }

    let mut rules = Vec::new();
    for subnet in subnets.filter(|subnet| !subnet.is_routed) {
        let range = subnet.range;
        let keyword = family(range);
        rules.push(format!("{to_gateway} {keyword} saddr {range} drop"));
        rules.push(format!("{inbound} {keyword} daddr {range} drop"));
        rules.push(format!("{to_gateway} {keyword} daddr {range} drop"));
    }
    rules
}
