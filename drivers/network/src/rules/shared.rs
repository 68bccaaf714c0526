//! The rules of a router with shared addresses: which broadcasts cross servers, and how every router learns the holder.
//!
//! All copies of a router have one MAC, so the holder's ARP reply to a router would end on the holder's own node. It travels as
//! a broadcast instead, and each node restores its destination MAC.

use scp_model::network::node::Router;

use super::{Chain, Table, router::lines};
use crate::{
    lan::TO_ALL,
    names::{self, GATEWAY_MAC},
};

/// Rules for which broadcasts reach the other nodes. DHCP and router advertisements stay on their node, and
/// so do requests for addresses that every node has.
const TO_ALL_NODES: &str = "
    arp operation request arp daddr ip @platform4 drop
    ether type arp accept
    icmpv6 type nd-neighbor-solicit accept
    ip daddr 224.0.0.18 ip protocol 112 accept
    drop
";

pub(super) fn add(bridge: &mut Table, router: &Router) {
    bridge
        .set("shared", "type ipv4_addr")
        .extend(router.shared.iter().map(|at| (at.to_string(), String::new())));

    let gateway = names::mac(GATEWAY_MAC);
    let reply = "arp operation reply arp saddr ip @shared";
    let replies = vec![
        format!("iifname \"p-*\" {reply} ether daddr {gateway} ether daddr set ff:ff:ff:ff:ff:ff"),
        format!(
            "iifname \"vx*\" {reply} arp daddr ether {gateway} ether daddr set {gateway} meta pkttype set host"
        ),
    ];

    let hook = "type filter hook prerouting priority -290; policy accept;";
    bridge.chain("shared_replies", Chain::hooked(hook, replies));
    bridge.chain("to_all_nodes", Chain::new(lines(TO_ALL_NODES)));

    let hook = "type filter hook postrouting priority -10; policy accept;";
    bridge
        .chain("flooding", Chain::hooked(hook, vec![format!("oifname \"vx*\" {TO_ALL} jump to_all_nodes")]));
}
