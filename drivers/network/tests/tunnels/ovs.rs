//! The whole driver with Open vSwitch on the first server, and the kernel's VXLAN on the second.

use std::{collections::BTreeMap, time::Duration};

use scp_model::network::tunnel::TunnelEncryption::Off;
use scp_network::OvsOptions;

use crate::{
    lab::{Guest, Lab, tenants::Tenants, until},
    traffic::{SECRET, apply, apply_order, capture, delivers, has_secret, order, tenants, transfer},
};

type Guests = BTreeMap<&'static str, Guest>;

fn start() -> (Lab, Tenants, Guests) {
    let (mut lab, tenants) = (Lab::new(2), tenants(&[0, 1]));
    lab.start_ovs(0);
    lab.select_ovs(0, Some(OvsOptions::default()));
    lab.apply(&tenants);
    let guests = lab.guests(&tenants);
    until("the guests reach each other", || works(&guests));
    (lab, tenants, guests)
}

fn works(guests: &Guests) -> bool {
    delivers(&guests["a"], &guests["b"], "10.0.0.12") && delivers(&guests["b"], &guests["a"], "10.0.0.11")
}

#[test]
fn ovs_works_with_kernel_vxlan_and_repairs_its_flows_after_a_restart() {
    let (mut lab, tenants, guests) = start();
    transfer(&guests["a"], &guests["b"], "10.0.0.12");
    lab.nodes[0].restart();
    assert_eq!([(); 2].map(|()| apply(&lab, &tenants, Off)), ["", ""], "a new driver adopts the bridge");

    lab.crash_ovs(0);
    until("the flows are lost", || !works(&guests));
    assert!(apply(&lab, &tenants, Off).contains("Open vSwitch had restarted"));
    until("the flows are back", || works(&guests));

    for (damage, repair) in [
        ("ovs-vsctl del-br scp-tunnels", "bridge scp-tunnels"),
        ("ip link del scpt101", "link vx101 was gone"),
    ] {
        lab.on_server(0, damage);
        let repairs = apply(&lab, &tenants, Off);
        assert!(repairs.contains(repair), "{damage}: {repairs}");
        until(damage, || works(&guests));
    }
    assert_eq!(apply(&lab, &tenants, Off), "");
}

#[test]
fn a_round_waits_only_once_for_a_hung_ovs() {
    let (lab, tenants, guests) = start();
    let pid = lab.on_server(0, "cat /run/openvswitch/ovs-vswitchd.pid");
    lab.on_server(0, &format!("kill -STOP {}", pid.trim()));

    let started = scp_servers::now();
    let outcome = apply_order(&lab, 0, order(&lab, 0, &tenants, Off));
    let waited = started.elapsed();
    lab.on_server(0, &format!("kill -CONT {}", pid.trim()));
    assert!(outcome.expect_err("it hangs").contains("lacks an Open vSwitch that runs and answers"));
    assert!(waited < Duration::from_secs(30), "{waited:?}");

    apply(&lab, &tenants, Off);
    until("traffic passes again", || works(&guests));
}

#[test]
fn a_server_changes_its_back_end_under_running_guests() {
    let (mut lab, tenants, guests) = start();
    lab.select_ovs(0, None);
    apply(&lab, &tenants, Off);
    assert!(!lab.on_server(0, "ovs-vsctl list-br").contains("scp-tunnels"));
    until("the kernel carries the traffic", || works(&guests));

    lab.select_ovs(0, Some(OvsOptions::default()));
    // Retry, because the first attempt fails while the kernel's VXLAN devices still hold the UDP port.
    until("Open vSwitch takes over", || apply_order(&lab, 0, order(&lab, 0, &tenants, Off)).is_ok());
    assert_eq!(lab.in_router(0, 1, "ip link show type vxlan"), "");
    until("Open vSwitch carries the traffic", || works(&guests));
}

#[test]
fn ovs_accepts_vxlan_from_members_only() {
    let (lab, tenants, guests) = start();
    let stranger = lab.outsider("stranger", "10.77.0.99/24");
    for words in [
        "link add vx type vxlan id 101 remote 10.77.0.11 dstport 4789",
        "address add 10.0.0.99/24 dev vx",
        "link set vx up",
        &format!("neigh add 10.0.0.11 dev vx lladdr {}", tenants.port("a").mac_text()),
    ] {
        stranger.ip(words);
    }

    assert!(!delivers(&stranger, &guests["a"], "10.0.0.11"));
    let mut joined = order(&lab, 0, &tenants, Off);
    joined.members.insert([10, 77, 0, 99].into());
    assert_eq!(apply_order(&lab, 0, joined).as_deref(), Ok(""));
    until("a member is accepted", || delivers(&stranger, &guests["a"], "10.0.0.11"));
}

#[test]
fn ovs_mirrors_and_samples_tunnel_traffic_as_configured() {
    let (mut lab, tenants, guests) = start();
    let (probe, collector) = (lab.cable(0, "eth2", "probe", "192.0.2.9/24"), lab.server(0).datagrams(0));
    let is_mirrored = || has_secret(&capture(&probe, || until("traffic passes", || works(&guests))));
    let sflow = Some(([127, 0, 0, 1], collector.local_addr().expect("it is bound").port()).into());

    lab.ip(0, "address add 192.0.2.1/24 dev eth2");
    lab.select_ovs(0, Some(OvsOptions { mirror: Some("eth2".into()), sflow }));
    let refusal = apply_order(&lab, 0, order(&lab, 0, &tenants, Off)).expect_err("the interface is in use");
    assert!(refusal.contains("nothing is mirrored to interface eth2: it has an address"), "{refusal}");
    assert!(!is_mirrored() && probe.pings("192.0.2.1"));

    lab.ip(0, "address del 192.0.2.1/24 dev eth2");
    assert_eq!(apply(&lab, &tenants, Off), "");
    until("the probe gets a copy", is_mirrored);
    let (sender, _receiver) = (guests["a"].datagrams(0), guests["b"].datagrams(7));
    collector.set_read_timeout(Some(Duration::from_millis(200))).expect("above zero");
    until("the collector gets a sample", || {
        (0..200).for_each(|_| drop(sender.send_to(SECRET, "10.0.0.12:7")));
        let mut datagram = [0; 2000];
        // An sFlow datagram begins with its version.
        collector.recv(&mut datagram).is_ok() && datagram.starts_with(&[0, 0, 0, 5]) && has_secret(&datagram)
    });

    lab.select_ovs(0, Some(OvsOptions::default()));
    apply(&lab, &tenants, Off);
    until("the copies end", || !is_mirrored());
    assert_eq!(lab.on_server(0, "ovs-vsctl list sflow"), "");
}
