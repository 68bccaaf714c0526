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
        router.groups.iter().for_each(|(group, members)| add_group(bridge, *group, members));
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
    let number = |address: IpAddr| match address {
        IpAddr::V4(_) => None,
        IpAddr::V6(address) => Some(format!("{:#034x}", u128::from(address))),
    };
    rules.extend(platform.iter().filter_map(|at| Some(format!("{advertised} {} drop", number(*at)?))));

    let sender = |mac: Mac| match port.filter.has_any_mac {
        true => format!("!= {}", names::mac(GATEWAY_MAC)),
        false => names::mac(mac),
    };

    let pairs = || port.filter.pairs.iter().map(|(range, mac)| (*range, sender(*mac)));
    for (range, mac) in pairs() {
        rules.push(match number(range.first()).zip(number(range.last())) {
            Some((first, last)) => {
                format!("ether saddr {mac} {advertised} >= {first} @th,64,128 <= {last} accept")
            }
            None => format!("ether saddr {mac} arp saddr ether {mac} arp saddr ip {range} accept"),
        });
    }

    rules.push("icmpv6 type nd-neighbor-advert return".into());
    rules.extend(
        pairs().map(|(range, mac)| format!("ether saddr {mac} {} saddr {range} accept", family(range))),
    );
    rules
}

/// Applies the port's ingress rules to packets for its additional addresses (address pairs).
fn to_pairs(port: &LocalPort, router: &Router) -> Vec<String> {
    let ranges = outermost(port.filter.pairs.iter().map(|(range, _)| *range));
    // An address pair may cover another guest's address, but metadata replies with that guest's user data
    // must not reach this port.
    let mut rules = vec!["ether type != { ip, ip6 } drop".to_owned(), format!("ip saddr {METADATA} drop")];
    for word in ["ip", "ip6"] {
        let own: Vec<_> =
            ranges.iter().filter(|range| family(**range) == word).map(ToString::to_string).collect();
        rules.push(match own.is_empty() {
            true => format!("ether type {word} drop"),
            false => format!("{word} daddr != {{ {} }} drop", own.join(", ")),
        });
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
        router.groups.iter().for_each(|(group, members)| add_group(bridge, *group, members));
    }
    bridge.map("to_listener", "type ifname : verdict").extend(listeners);
}

/// Drops what the router would forward from or to a subnet that is not routed. Bridged packets pass.
pub(super) fn unrouted_rules(router: &Router) -> Vec<String> {
    let subnets = router.segments.values().flat_map(|segment| &segment.subnets);
    let routed = [format!("iifname \"{OUTSIDE}\""), format!("ether daddr {}", names::mac(GATEWAY_MAC))];
    if subnets.clone().next().is_some() && subnets.clone().all(|subnet| !subnet.is_routed) {
        // No subnet is routed, so drop all routed traffic, including that of address pairs and static routes.
        return routed.map(|routed| format!("{routed} drop")).into();
    }

    let mut rules = Vec::new();
    for range in subnets.filter(|subnet| !subnet.is_routed).map(|subnet| subnet.range) {
        rules.push(format!("{} {} saddr {range} drop", routed[1], family(range)));
        rules.extend(routed.iter().map(|routed| format!("{routed} {} daddr {range} drop", family(range))));
    }
    rules
}
