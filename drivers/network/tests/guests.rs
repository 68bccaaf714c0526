//! Tests of guests on two nodes, with real networking.

mod lab;

use std::net::SocketAddr;

use lab::{
    Lab,
    tenants::{Network, Port, Tenants},
    until,
};
use scp_model::network::node::NetNumber;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Two tenants with the same range on one node.
fn two_tenants() -> Tenants {
    let network = |router, number| Network::new(router, number, "10.0.0.0/24", "fd53:1::/64");
    Tenants {
        networks: vec![network(1, 101), network(2, 201)],
        ports: vec![Port::new("a", 0, 101, 11), Port::new("b", 0, 201, 11)],
        ..Tenants::default()
    }
}

#[test]
fn a_guest_that_asks_for_metadata_is_known_by_its_port() {
    let (lab, tenants) = (Lab::new(1), two_tenants());
    let mut visits = lab.nodes[0].run(|networks| async move { networks.metadata().expect("is taken once") });
    assert!(lab.nodes[0].run(|networks| async move { networks.metadata() }).is_none());

    lab.apply(&tenants);
    let guests = lab.guests(&tenants);
    lab.nodes[0].run(|_| async move {
        tokio::spawn(async move {
            while let Some((mut stream, port, _)) = visits.recv().await {
                stream.write_all(port.to_string().as_bytes()).await.expect("the guest waits");
            }
        });
    });

    for port in &tenants.ports {
        let answer = guests[port.name].asks("169.254.169.254", 80);
        assert_eq!(answer, Some(port.id().to_string()), "{}", port.name);
    }
}

#[test]
fn a_guest_is_reached_from_its_gateway_and_what_goes_through_its_port_is_counted() {
    let (lab, mut tenants) = (Lab::new(1), two_tenants());
    tenants.port_mut("b").rules = vec![];
    lab.apply(&tenants);

    let guests = lab.guests(&tenants);
    for (router, name) in [(1, "a"), (2, "b")] {
        let answer = lab.nodes[0].run(move |networks| async move {
            let guest = SocketAddr::from(([10, 0, 0, 11], 80));
            let mut stream = networks.connect(NetNumber(router), guest).await.expect("the guest listens");
            let mut answer = String::new();
            stream.read_to_string(&mut answer).await.expect("the guest answers");
            answer
        });
        assert_eq!(answer, format!("{name} to 10.0.0.1"));
    }

    let counted =
        || lab.nodes[0].run(|networks| async move { networks.counters().await.expect("can be counted") });
    let (port, before) = (tenants.port("a").id(), counted());
    assert!(guests["a"].says("busybox ping -c 1 -s 1000 10.0.0.1").contains("1 packets received"));

    let after = counted();
    assert!(after[&port].sent_bytes >= before[&port].sent_bytes + 1000, "{before:?} {after:?}");
    assert!(after[&port].received_bytes >= before[&port].received_bytes + 1000, "{before:?} {after:?}");
}

#[test]
fn a_guest_that_is_started_again_finds_its_tap_and_one_that_is_gone_leaves_none() {
    let (lab, mut tenants) = (Lab::new(1), two_tenants());
    lab.apply(&tenants);

    let port = tenants.port("a").clone();
    let (id, tap) = (port.id(), scp_network::tap(port.id()));
    let is_home = || lab.ip(0, "-o link").contains(&tap);
    let is_behind = || lab.in_router(0, 1, "ip -o link").contains(&tap);
    for _ in 0..2 {
        lab.nodes[0].run(move |networks| async move { networks.prepare(id).await }).expect("is ordered");
        assert!(is_home() && !is_behind());
        lab.nodes[0].run(move |networks| async move { networks.plug(id).await }).expect("is ordered");
        assert!(is_behind() && !is_home());
    }

    // Remove two unused taps from the desired state. The second is prepared for a guest that never starts.
    let other = tenants.port("b").id();
    lab.nodes[0].run(move |networks| async move { networks.prepare(other).await }).expect("is ordered");

    let other = scp_network::tap(other);
    assert!(lab.ip(0, "-o link").contains(&other));

    tenants.ports.remove(1);
    tenants.ports.remove(0);
    lab.apply(&tenants);
    until("the router goes when its last tap is gone", || {
        lab.apply(&tenants);
        !lab.on_server(0, "ip netns").contains("scp-router-1")
    });
    assert!(!lab.ip(0, "-o link").contains(&other));

    for _ in 0..2 {
        lab.nodes[0]
            .run(move |networks| async move { networks.remove_tap(id).await })
            .expect("it may be gone");
    }

    assert!(lab.nodes[0].run(move |networks| async move { networks.prepare(id).await }).is_err());
}

#[test]
fn guests_run_on_when_their_network_gets_a_router_and_when_it_loses_it() {
    let (mut lab, mut tenants) = (Lab::new(2), two_tenants());
    // Each network has its own router, with the network's number.
    tenants.networks = [(101, "10.0.1.0/24", "fd53:1::/64"), (102, "10.0.2.0/24", "fd53:2::/64")]
        .map(|(number, range4, range6)| Network::new(number, number, range4, range6))
        .into();
    tenants.ports = vec![Port::new("a", 0, 101, 11), Port::new("b", 0, 102, 12), Port::new("c", 1, 102, 13)];
    lab.apply(&tenants);

    let guests = lab.guests(&tenants);
    let reaches = |from: &str, to: &str| {
        guests[from].asks(&tenants.addresses(to)[0], 80).is_some()
            && guests[from].asks(&tenants.addresses(to)[1], 80).is_some()
    };
    assert!(reaches("b", "c") && !reaches("a", "b"));

    let (mut joined, alone) = (tenants.clone(), tenants.clone());
    joined.networks.iter_mut().for_each(|network| network.router = 17);
    lab.apply(&joined);
    assert!(reaches("b", "c") && reaches("a", "b") && reaches("c", "a"));

    // Repeat with a restarted driver, which does not know the previous state.
    lab.nodes[0].restart();
    lab.apply(&alone);
    assert!(reaches("b", "c") && !reaches("a", "b") && !reaches("c", "a"));
    assert_eq!(lab.on_server(0, "ip netns").matches("scp-router-").count(), 2);
}

#[test]
fn a_server_that_runs_these_tests_lacks_nothing() {
    let lab = Lab::new(1);
    assert_eq!(lab.nodes[0].run(|networks| async move { networks.missing().await }), []);
}

#[test]
fn guests_of_a_network_reach_each_other_across_nodes_and_no_other_tenant() {
    let lab = Lab::new(2);
    let tenants = Tenants {
        networks: vec![
            Network::new(1, 101, "10.0.0.0/24", "fd53:1::/64"),
            Network::new(1, 102, "10.0.1.0/24", "fd53:2::/64"),
            Network::new(2, 201, "10.0.0.0/24", "fd53:1::/64"),
        ],
        ports: vec![
            Port::new("a1", 0, 101, 11),
            Port::new("a2", 1, 101, 12),
            Port::new("a3", 1, 102, 13),
            Port::new("b1", 0, 201, 11),
            Port::new("b2", 1, 201, 12),
        ],
        ..Tenants::default()
    };
    lab.apply(&tenants);

    let guests = lab.guests(&tenants);
    for (from, to, who) in
        [("a1", "a2", "a2"), ("a2", "a1", "a1"), ("a1", "a3", "a3"), ("a3", "a1", "a1"), ("b1", "a2", "b2")]
    {
        for address in tenants.addresses(to) {
            assert_eq!(guests[from].asks(&address, 80).as_deref(), Some(who), "{from} asks {address}");
        }
    }

    // Applying the same desired state again repairs nothing.
    lab.apply(&tenants);
}

#[test]
fn a_server_without_networks_is_left_alone_also_when_it_had_some() {
    let (lab, tenants) = (Lab::new(1), two_tenants());
    let none = Tenants::default();

    let seen = || {
        let rules = lab.server(0).says("nft list ruleset");
        let links = lab
            .ip(0, "-br link")
            .lines()
            .map(|line| line.split(['@', ' ']).next().map(str::to_string))
            .collect();
        let links: Vec<_> = links;
        (rules, links, lab.ip(0, "rule"), lab.servers.servers[0].pids().expect("/proc is readable").len())
    };

    let before = seen();
    lab.apply(&none);
    assert_eq!(seen(), before);

    lab.apply(&tenants);
    assert_ne!(seen(), before);

    lab.apply(&none);
    assert_eq!(seen(), before);
}
