//! Generates the bridge's OpenFlow pipeline as text for `ovs-ofctl`, and parses its listing.
//!
//! ```text
//! table 0: from the VXLAN port and a member ─▶ table 1: by tunnel id ─▶ the network's port
//!          from any other port ──────────────▶ table 2: by port and destination MAC ─▶ tunnel id, node, VXLAN port
//! ```
//! A frame that matches no flow is dropped. The cookie of a flow is the id of its tunnel.

use std::{collections::BTreeSet, net::IpAddr};

use crate::tunnel::FLOOD;

/// The VXLAN port's number. Open vSwitch assigns none above 32767 by itself, so no network's port ever has it.
pub(super) const VXLAN_PORT: u16 = 65000;

/// Formats a tunnel address match. `end` is `src` or `dst`.
fn field(end: &str, address: IpAddr) -> String {
    format!("tun_{}{end}", if address.is_ipv4() { "" } else { "ipv6_" })
}

/// Returns the changes that replace table 0, which admits VXLAN from the city's members. Without members,
/// nothing passes in either direction.
pub(super) fn admit(members: &BTreeSet<IpAddr>) -> Vec<String> {
    let mut flows = vec!["delete table=0".to_owned()];
    flows.extend(members.iter().map(|member| {
        let source = field("src", *member);
        format!("add table=0,priority=2,in_port={VXLAN_PORT},{source}={member},actions=goto_table:1")
    }));

    // Add this flow even without members: its absence shows that Open vSwitch has restarted.
    flows.push(format!("add table=0,priority=1,in_port={VXLAN_PORT},actions=drop"));
    if !members.is_empty() {
        flows.push("add table=0,priority=0,actions=goto_table:2".into());
    }

    flows
}

/// Matches all flows of a tunnel.
pub(super) fn of_tunnel(id: u32) -> String {
    format!("cookie={id}/-1")
}

pub(super) fn delete(id: u32) -> String {
    format!("delete {}", of_tunnel(id))
}

pub(super) fn receive(id: u32, port: &str, local: IpAddr) -> String {
    format!("add cookie={id},table=1,tun_id={id},{}={local},actions=output:{port}", field("dst", local))
}

/// Sends frames for `mac` to these nodes; without any, removes the flow.
pub(super) fn send(id: u32, port: &str, mac: &str, nodes: &[IpAddr]) -> String {
    let matching = match mac == FLOOD {
        true => format!("table=2,priority=1,in_port={port}"),
        false => format!("table=2,priority=2,in_port={port},dl_dst={mac}"),
    };
    if nodes.is_empty() {
        return format!("delete_strict {matching}");
    }

    let output = |node: &IpAddr| format!(",set_field:{node}->{},output:{VXLAN_PORT}", field("dst", *node));
    let outputs: String = nodes.iter().map(output).collect();
    format!("add cookie={id},{matching},actions=set_field:{id}->tun_id{outputs}")
}

/// The observed flows of one tunnel.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Seen {
    /// The node address at which the tunnel receives frames for its port.
    pub(super) local: Option<IpAddr>,
    /// The remote MACs, each with a node to which its frames are sent.
    pub(super) destinations: BTreeSet<(String, IpAddr)>,
}

/// Reads the output of `ovs-ofctl --names dump-flows`. Flows for other ports are ignored.
pub(super) fn parse(listing: &str, port: &str) -> Seen {
    let mut seen = Seen::default();
    for (matching, actions) in listing.lines().filter_map(|line| line.split_once(" actions=")) {
        let value = |name: &str| {
            matching.split([',', ' ']).find_map(|field| field.strip_prefix(name)?.strip_prefix('='))
        };
        if value("table") == Some("1") && actions.strip_prefix("output:") == Some(port) {
            seen.local =
                value("tun_dst").or_else(|| value("tun_ipv6_dst")).and_then(|text| text.parse().ok());
        }

        if value("table") == Some("2") && value("in_port") == Some(port) {
            let node = |action: &str| action.strip_prefix("set_field:")?.split_once("->")?.0.parse().ok();
            let mac = value("dl_dst").unwrap_or(FLOOD);
            seen.destinations.extend(actions.split(',').filter_map(node).map(|node| (mac.to_owned(), node)));
        }
    }
    seen
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A flow listing as Open vSwitch 3.1 prints it.
    const LISTING: &str = r#" cookie=0x65, table=1, tun_id=0x65,tun_ipv6_dst=fd00::2 actions=output:scpt101
 cookie=0x65, table=2, priority=2,in_port=scpt101,dl_dst=02:00:00:00:00:09 actions=set_field:0x65->tun_id,set_field:fd00::1->tun_ipv6_dst,output:"scp-vxlan"
 cookie=0x65, table=2, priority=1,in_port=scpt101 actions=set_field:0x65->tun_id,set_field:10.77.0.12->tun_dst,output:"scp-vxlan",set_field:10.77.0.13->tun_dst,output:"scp-vxlan"
"#;

    #[test]
    fn a_listing_gives_the_destinations_of_its_port_only() {
        let address = |text: &str| text.parse::<IpAddr>().unwrap();
        let destinations = [("02:00:00:00:00:09", "fd00::1"), (FLOOD, "10.77.0.12"), (FLOOD, "10.77.0.13")];
        let destinations = destinations.map(|(mac, node)| (mac.to_owned(), address(node))).into();
        assert_eq!(parse(LISTING, "scpt101"), Seen { local: Some(address("fd00::2")), destinations });
        assert_eq!(parse(LISTING, "scpt10"), Seen::default());
    }

    proptest! {
        #[test]
        fn a_damaged_listing_never_panics(at in 0..LISTING.len(), text in ".{0,8}") {
            let _ = parse(&[&LISTING[..at], &text, &LISTING[at..]].concat(), "scpt101");
        }
    }
}
