//! Encryption, seen from the switch between the servers. `cargo xtask test tunnels` runs these on a kernel with WireGuard.

use std::path::Path;

use scp_model::network::tunnel::TunnelEncryption::{Off, On};
use scp_network::OvsOptions;

use crate::{
    lab::{Guest, Lab, until},
    traffic::{apply, apply_order, capture, delivers, has_secret, order, report, tenants, transfer},
};

/// Whether the guests' traffic is readable at the switch, once they are connected.
fn is_readable(lab: &Lab, a: &Guest, b: &Guest) -> bool {
    let works = || delivers(a, b, "10.0.0.12") && delivers(b, a, "10.0.0.11");
    has_secret(&capture(&lab.switch(), || until("the guests reach each other", works)))
}

#[test]
fn the_underlay_shows_no_tenant_bytes_while_encryption_is_on() {
    let (mut lab, tenants) = (Lab::new(2), tenants(&[0, 1]));
    lab.start_ovs(0);
    lab.select_ovs(0, Some(OvsOptions::default()));
    for node in [0, 1] {
        lab.on_server(node, "sysctl -w net.ipv4.conf.all.rp_filter=1");
    }
    apply(&lab, &tenants, Off);
    let guests = lab.guests(&tenants);
    let (a, b) = (&guests["a"], &guests["b"]);
    assert!(is_readable(&lab, a, b));

    assert_eq!(apply(&lab, &tenants, On), "");
    assert!(!is_readable(&lab, a, b));
    // Transfers must work although the guests still have the MTU of 1450 from before encryption was turned on.
    let frames = capture(&lab.switch(), || transfer(a, b, "10.0.0.12"));
    assert!(frames.len() > 2_000_000 && !has_secret(&frames), "{} bytes", frames.len());
    for (from, to, address) in [(a, b, "10.0.0.12:88"), (b, a, "10.0.0.11:88")] {
        let receiver = to.datagrams(88);
        from.datagrams(0).send_to(&[7; 4000], address).expect("it is sent");
        assert_eq!(receiver.recv(&mut [0; 8000]).expect("its fragments arrive"), 4000);
    }
    until("DHCP announces the new MTU", || a.dhcp().contains(&"mtu=1390".to_owned()));

    assert_eq!(apply(&lab, &tenants, Off), "");
    assert!(is_readable(&lab, a, b));
    assert!(!lab.ip(1, "link").contains("scpwg") && !lab.ip(1, "rule").contains("4789"));
    until("DHCP announces the old MTU", || b.dhcp().contains(&"mtu=1450".to_owned()));
}

#[test]
fn damage_to_wireguard_never_leads_to_clear_text_and_is_repaired() {
    let (mut lab, tenants) = (Lab::new(2), tenants(&[0, 1]));
    apply(&lab, &tenants, Off);
    let guests = lab.guests(&tenants);
    let (a, b) = (&guests["a"], &guests["b"]);
    assert!(is_readable(&lab, a, b));
    apply_order(&lab, 0, order(&lab, 0, &tenants, On)).expect("it is applied");
    assert!(!delivers(b, a, "10.0.0.11"), "clear text from a member is refused");
    apply(&lab, &tenants, On);

    for damage in
        ["ip rule del pref 520", "ip link del scpwg", "ip route flush table 52999", "nft flush ruleset"]
    {
        lab.on_server(0, damage);
        let frames = capture(&lab.switch(), || _ = delivers(a, b, "10.0.0.12"));
        assert!(!has_secret(&frames), "{damage}");
        assert!(apply(&lab, &tenants, On).contains("changed"), "{damage}");
        assert!(!is_readable(&lab, a, b), "{damage}");
    }

    let key = |lab: &Lab| report(lab, 0).and_then(|it| it.key).expect("it has a key");
    let first = key(&lab);
    lab.nodes[0].restart();
    assert_eq!((apply(&lab, &tenants, On), key(&lab)), (String::new(), first), "a new driver keeps the key");
    assert_eq!(lab.on_server(0, "stat -c %a /run/scp/network/wireguard.key"), "600\n");
    lab.on_server(0, "rm /run/scp/network/wireguard.key");
    assert_eq!(apply(&lab, &tenants, On), "");
    assert!(key(&lab) != first && !is_readable(&lab, a, b), "a deleted key is replaced");
}

#[test]
fn tunnels_between_ipv6_servers_are_encrypted_too() {
    let (mut lab, tenants) = (Lab::new(2), tenants(&[0, 1]));
    for node in [0, 1] {
        let address = format!("fd77::{}", node + 1);
        lab.ip(node, &format!("address add {address}/64 dev eth0 nodad"));
        lab.nodes[node].move_to(address.parse().expect("an address"));
    }

    lab.start_ovs(0);
    lab.select_ovs(0, Some(OvsOptions::default()));
    apply(&lab, &tenants, Off);

    let guests = lab.guests(&tenants);
    let (a, b) = (&guests["a"], &guests["b"]);
    assert!(is_readable(&lab, a, b));

    apply(&lab, &tenants, On);
    assert!(!is_readable(&lab, a, b));

    transfer(a, b, "10.0.0.12");
    until("DHCP announces the new MTU", || a.dhcp().contains(&"mtu=1350".to_owned()));
}

#[test]
fn a_node_without_wireguard_sends_no_tenant_bytes_in_an_encrypted_city() {
    let (mut lab, tenants) = (Lab::new(2), tenants(&[0, 1, 1]));
    lab.start_ovs(0);
    lab.select_ovs(0, Some(OvsOptions::default()));
    for node in [0, 1].into_iter().filter(|_| Path::new("/usr/bin/wg").exists()) {
        lab.on_server(node, "mount --bind /bin/false /usr/bin/wg");
    }
    apply(&lab, &tenants, Off);
    let guests = lab.guests(&tenants);
    let (a, b) = (&guests["a"], &guests["b"]);
    assert!(is_readable(&lab, a, b));

    apply(&lab, &tenants, On);
    let is_cut = || assert!(!delivers(a, b, "10.0.0.12") && !delivers(b, a, "10.0.0.11"));
    assert!(!has_secret(&capture(&lab.switch(), is_cut)));
    assert!(delivers(b, &guests["c"], "10.0.0.13"), "guests of one server still reach each other");
    for node in [0, 1] {
        let report = report(&lab, node).expect("it has a desired state");
        assert_eq!((report.key, report.blocks_clear_text), (None, true));
    }
    apply(&lab, &tenants, Off);
    assert!(is_readable(&lab, a, b));
}
