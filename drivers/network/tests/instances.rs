//! Ports of application instances: veth pairs that are plugged without being prepared, and vanish with their sandboxes.

mod lab;

use std::{
    io::{self, Write},
    net::TcpListener,
};

use lab::{
    Lab,
    tenants::{Port, Tenants, group},
    until,
};
use scp_model::network::node::{Protocol, Rule, Source};
use tokio::io::AsyncWriteExt;

fn instance(name: &'static str, node: usize, number: u8) -> Port {
    Port { is_instance: true, ..Port::new(name, node, 101, number) }
}

#[test]
fn an_instance_has_the_network_of_a_vm_but_no_metadata() {
    let lab = Lab::new(2);
    let mut tenants = Tenants::in_one_network(vec![
        instance("a", 0, 11),
        instance("b", 1, 12),
        Port::new("vm", 0, 101, 13),
    ]);
    tenants.port_mut("a").groups = vec![1];
    tenants.port_mut("b").rules = vec![Rule { protocol: Protocol::Any, from: Source::Group(group(1)) }];
    let world = lab.outsider("world", "10.77.0.1/24");
    world.ip("address add 203.0.113.5/32 dev lo");
    world.serve(80);
    lab.ip(0, "route add default via 10.77.0.1");
    lab.apply(&tenants);
    let guests = lab.guests(&tenants);
    let a = &guests["a"];
    assert_eq!(a.asks("10.0.0.12", 80).as_deref(), Some("b"));
    assert_eq!(guests["vm"].asks("10.0.0.12", 80), None, "it is not in the group");
    assert_eq!(a.is_seen_as("203.0.113.5", 80).as_deref(), Some("10.77.0.11"));
    until("names are found", || {
        a.says("busybox nslookup b.tenant_1.internal 10.0.0.1").contains("10.0.0.12")
    });
    a.ip("address add 10.0.0.77/24 dev eth0");
    assert!(a.is_heard_as("10.0.0.11", &guests["vm"], "10.0.0.13"));
    assert!(!a.is_heard_as("10.0.0.77", &guests["vm"], "10.0.0.13"));

    // Full frames and offloaded segments cross the tunnel.
    assert!(a.says("busybox ping -c 1 -s 1422 10.0.0.12").contains("1 packets received"));
    let listener = guests["b"].inside(|| TcpListener::bind("0.0.0.0:81")).expect("the port is free");
    let text = "0123456789".repeat(400_000);
    std::thread::scope(|scope| {
        let stream = a.listen("10.0.0.12", 81);
        scope.spawn(|| listener.accept().expect("it came").0.write_all(text.as_bytes()));
        assert!(io::read_to_string(stream).expect("all arrives") == text);
    });

    lab.nodes[0].run(|networks| async move {
        let mut visits = networks.metadata().expect("is taken once");
        tokio::spawn(async move {
            while let Some((mut stream, ..)) = visits.recv().await {
                stream.write_all(b"metadata").await.expect("the guest waits");
            }
        });
    });
    assert_eq!(guests["vm"].asks("169.254.169.254", 80).as_deref(), Some("metadata"));
    assert_eq!(a.asks("169.254.169.254", 80).unwrap_or_default(), "");
}

#[test]
fn a_link_waits_to_be_plugged_and_the_next_sandbox_of_its_port_replaces_it() {
    let (lab, mut tenants) =
        (Lab::new(1), Tenants::in_one_network(vec![instance("a", 0, 11), instance("b", 0, 12)]));
    lab.apply(&tenants);
    let b = lab.guest(tenants.port("b"));
    b.configure(&tenants);
    let start = |suffix: &str, tenants: &Tenants, is_repaired_between: bool| {
        let (port, sandbox) = (tenants.port("a"), lab.sandbox(tenants.port("a"), suffix));
        lab.wire(&sandbox, port);

        if is_repaired_between {
            lab.apply(tenants);
        }
        lab.plug(&sandbox, port);
        sandbox.configure(tenants);
        sandbox.serve(80);
        assert_eq!(b.asks("10.0.0.11", 80).as_deref(), Some("a"), "sandbox {suffix}");

        lab.apply(tenants);
        sandbox
    };
    start("1", &tenants, true).ip("link del eth0");
    start("2", &tenants, false);
    // The third sandbox starts while the second one's link still exists.
    start("3", &tenants, false).ip("link del eth0");
    lab.apply(&tenants);
    let last = start("4", &tenants, false);

    // The network gets a router: one link moves with it, and the other has vanished unnoticed.
    last.ip("link del eth0");
    tenants.networks[0].router = 2;
    lab.apply(&tenants);
    let last = start("5", &tenants, false);
    let id = tenants.port("a").id();
    for _ in 0..2 {
        lab.nodes[0]
            .run(move |networks| async move { networks.remove_tap(id).await })
            .expect("it may be gone");
    }
    assert!(!last.says("ip link").contains("eth0"));
    lab.apply(&tenants);
}

#[test]
fn links_that_vanish_during_an_order_are_no_failure_and_no_repair() {
    const NAMES: [&str; 8] = ["a", "b", "c", "d", "e", "f", "g", "h"];

    let lab = Lab::new(1);
    let ports: Vec<_> = NAMES.into_iter().zip(11..).map(|(name, number)| instance(name, 0, number)).collect();
    let (all, one) = (Tenants::in_one_network(ports.clone()), Tenants::in_one_network(ports[..1].to_vec()));
    lab.apply(&all);

    let sandboxes: Vec<_> = ports.iter().map(|port| lab.guest(port)).collect();
    std::thread::scope(|scope| {
        let ending = scope.spawn(|| {
            for sandbox in &sandboxes {
                // Pause, or all links would be gone before the driver has read any.
                scp_servers::pause(std::time::Duration::from_millis(70));
                sandbox.ip("link del eth0");
            }
        });

        while !ending.is_finished() {
            lab.apply(&one);
            lab.apply(&all);
        }
    });

    lab.apply(&Tenants::default());
    assert!(!lab.on_server(0, "ip netns").contains("scp-router-1"));
}
