//! The rules of the node's own namespace: tunnels are taken from members only, and guests come to floating addresses and
//! to the outside, not to servers.
//!
//! The table is one among others there. What it accepts another may still drop; what it drops is dropped.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
};

use scp_model::network::IpRange;

use super::{Chain, Ruleset, Table};
use crate::{
    links::TUNNEL_PORT,
    names::{TRANSIT, TRANSIT_PREFIX},
};

/// Where the routers' DNS servers ask for names of the outside. Not 53: the server may have a resolver of its own there, on
/// all addresses.
pub(crate) const RESOLVER_PORT: u16 = 5301;

/// What the rules follow from.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Surroundings {
    pub(crate) members: BTreeSet<IpAddr>,
    /// Subnets that the server is in itself.
    pub(crate) servers: BTreeSet<IpRange>,
    /// Whether guests may reach those of them that members are in, and the members.
    pub(crate) reaches_servers: bool,
    /// Reached by guests wherever they are, also in the servers' subnets.
    pub(crate) floating: BTreeSet<Ipv4Addr>,
    /// TCP ports of them that this node forwards.
    pub(crate) forwarded: BTreeSet<(Ipv4Addr, u16)>,
    /// Interfaces that forwarded nothing before we had them do it.
    pub(crate) opened: BTreeSet<String>,
}

pub(crate) fn rules(around: &Surroundings) -> Ruleset {
    let mut table = Table::default();
    table.set("members4", "type ipv4_addr");
    table.set("members6", "type ipv6_addr");
    let floating = around.floating.iter().map(|address| (address.to_string(), String::new()));
    table.set("floating", "type ipv4_addr").extend(floating);
    let forwarded = around.forwarded.iter().map(|(address, port)| format!("{address} . {port}"));
    let forwarded = forwarded.map(|element| (element, String::new()));
    table.set("forwarded", "type ipv4_addr . inet_service").extend(forwarded);
    for member in &around.members {
        let set = if member.is_ipv4() { "members4" } else { "members6" };
        let set = table.sets.get_mut(set).expect("both sets were made above");
        set.elements.insert(member.to_string(), String::new());
    }
    let is_members = |range: &&IpRange| around.members.iter().any(|member| range.contains(*member));
    let (reached, closed): (Vec<&IpRange>, Vec<&IpRange>) =
        around.servers.iter().partition(|range| around.reaches_servers && is_members(range));
    let input = "type filter hook input priority filter; policy accept;";
    table.chain("input", Chain::hooked(input, input_rules()));
    table.chain("from_guests", Chain::new(from_guests(&reached)));
    let forward = "type filter hook forward priority filter; policy accept;";
    table.chain("forward", Chain::hooked(forward, forward_rules(&around.opened)));
    table.chain("to_outside", Chain::new(to_outside(&closed, around.reaches_servers)));
    let post = "type nat hook postrouting priority srcnat; policy accept;";
    let hide = format!("ip saddr {TRANSIT} oifname != \"{TRANSIT_PREFIX}*\" masquerade");
    table.chain("postrouting", Chain::hooked(post, vec![hide]));
    Ruleset([("inet scp", table)].into())
}

fn input_rules() -> Vec<String> {
    vec![
        format!("udp dport {TUNNEL_PORT} ip saddr @members4 accept"),
        format!("udp dport {TUNNEL_PORT} ip6 saddr @members6 accept"),
        format!("udp dport {TUNNEL_PORT} drop"),
        // The resolver is there for routers, whatever way others find to it.
        format!("iifname != \"{TRANSIT_PREFIX}*\" ip daddr {TRANSIT} udp dport {RESOLVER_PORT} drop"),
        format!("iifname != \"{TRANSIT_PREFIX}*\" ip daddr {TRANSIT} tcp dport {RESOLVER_PORT} drop"),
        format!("iifname \"{TRANSIT_PREFIX}*\" jump from_guests"),
    ]
}

/// To the server itself, whichever of its addresses is asked for.
fn from_guests(reached: &[&IpRange]) -> Vec<String> {
    let mut rules = vec!["ct state { established, related } accept".to_string()];
    for protocol in ["udp", "tcp"] {
        rules.push(format!("ip daddr {TRANSIT} {protocol} dport {RESOLVER_PORT} accept"));
    }
    rules.extend(reached.iter().map(|range| format!("{} accept", towards(range))));
    rules.push("drop".into());
    rules
}

fn forward_rules(opened: &BTreeSet<String>) -> Vec<String> {
    let mut rules = vec![format!("iifname \"{TRANSIT_PREFIX}*\" jump to_outside")];
    rules.extend(opened.iter().map(|name| {
        format!("iifname \"{name}\" oifname != \"{name}\" oifname != \"{TRANSIT_PREFIX}*\" drop")
    }));
    rules
}

fn to_outside(closed: &[&IpRange], reaches_servers: bool) -> Vec<String> {
    let mut rules = vec![
        // Answers of floating addresses, also to whom a guest could not turn to.
        "ct state { established, related } accept".to_string(),
        "ip daddr @floating accept".into(),
        format!("ip daddr {{ {TRANSIT}, 169.254.0.0/16 }} drop"),
        // Would be taken for this server's own tunnel.
        format!("ip daddr @members4 udp dport {TUNNEL_PORT} drop"),
    ];
    if !reaches_servers {
        rules.push("ip daddr @members4 drop".into());
    }
    // Who only listens to a guest is spoken to first when the address has come here. That begins no connection.
    rules.push("ip saddr . tcp sport @forwarded tcp flags & (syn | ack) == ack accept".into());
    rules.extend(closed.iter().map(|range| format!("{} drop", towards(range))));
    rules
}

fn towards(range: &IpRange) -> String {
    format!("{} daddr {range}", if range.is_ipv4() { "ip" } else { "ip6" })
}
