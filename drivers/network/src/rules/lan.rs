//! The rules of a router whose segment is bridged to a LAN.
//!
//! The router itself exchanges no frame with the LAN, so its DHCP, DNS and metadata servers exist only for its guests.

use scp_model::network::{lan::Lan, node::Router};

use super::{
    Chain, Table,
    router::{lines, protocol},
};
use crate::{
    lan::enabled_ports,
    names::{self, GATEWAY_MAC, LAN, METADATA},
};

/// The packet mark (fwmark) of traffic that comes from the LAN.
const FROM_LAN_MARK: &str = "0x4";

/// Whether the guests lease their addresses from the LAN's own DHCP server.
fn uses_foreign_dhcp(router: &Router) -> bool {
    router.segments.values().flat_map(|segment| &segment.subnets).all(|subnet| subnet.options.has_no_dhcp)
}

/// The rule that admits a foreign DHCP server's replies. It precedes the rule that drops the replies of DHCP
/// servers.
pub(super) fn foreign_dhcp_rule(router: &Router) -> Option<String> {
    let rule = format!("meta mark {FROM_LAN_MARK} udp sport 67 udp dport 68 accept");
    (router.lan.is_some() && uses_foreign_dhcp(router)).then_some(rule)
}

pub(super) fn add(bridge: &mut Table, inet: &mut Table, router: &Router, lan: &Lan) {
    let macs = enabled_ports(router).map(|port| (names::mac(port.mac), String::new()));
    bridge.set("local_macs", "type ether_addr").extend(macs);

    let from = format!("iifname \"{LAN}\"");
    let to = format!("oifname \"{LAN}\"");
    let mut arriving = vec![
        // Redirect metadata requests to the router, because a guest with a static configuration sends them to
        // the LAN's gateway.
        format!(
            "iifname \"p-*\" ip daddr {METADATA} ether daddr set {} meta pkttype set host",
            names::mac(GATEWAY_MAC)
        ),
        // Drop our guests' own frames: the node copies every broadcast to every bridged network, including
        // the sender's.
        format!("{from} ether saddr @local_macs drop"),
        format!("{from} ether type != {{ ip, arp }} drop"),
        format!("{from} ip saddr {METADATA} drop"),
        format!("{from} arp saddr ip {METADATA} drop"),
        format!("{from} meta mark set {FROM_LAN_MARK}"),
    ];

    let mut leaving =
        vec![format!("{to} ether type != {{ ip, arp }} drop"), format!("{to} arp daddr ip {METADATA} drop")];
    if !uses_foreign_dhcp(router) {
        arriving.push(format!("{from} udp sport 67 drop"));
        leaving.push(format!("{to} udp dport 67 drop"));
    }

    for (name, hook, rules) in [
        ("lan_prerouting", "type filter hook prerouting priority -310; policy accept;", arriving),
        ("lan_forward", "type filter hook forward priority -200; policy accept;", leaving),
        ("lan_input", "type filter hook input priority -200; policy accept;", vec![format!("{from} drop")]),
        ("lan_output", "type filter hook output priority -200; policy accept;", vec![format!("{to} drop")]),
    ] {
        bridge.chain(name, Chain::hooked(hook, rules));
    }

    close_servers(inet, lan);
}

/// Adds the rules that restrict bridged guests' connections to the city's servers, as [`Lan::blocker`] specifies.
fn close_servers(inet: &mut Table, lan: &Lan) {
    inet.set("servers", "type ipv4_addr")
        .extend(lan.servers.iter().map(|at| (at.to_string(), String::new())));

    let ports = lan.platform_ports.iter().map(|port| (port.to_string(), String::new()));
    inet.set("platform_ports", "type inet_service").extend(ports);

    let mut rules = lines(
        "ct state related accept
         ct direction reply accept
         meta l4proto { tcp, udp } th dport @platform_ports drop",
    );

    if !lan.reaches_servers {
        let allowed = lan.allowed.iter().filter(|allowance| allowance.to.is_ipv4());
        rules.extend(allowed.filter_map(|allowance| {
            Some(format!("ip daddr {} {}accept", allowance.to, protocol(allowance.protocol, true)?))
        }));
        rules.push("drop".into());
    }

    inet.chain("to_server", Chain::new(rules));
    let hook = "type filter hook forward priority filter - 10; policy accept;";
    inet.chain("lan_forward", Chain::hooked(hook, lines("ip daddr @servers jump to_server")));
}
