//! Benchmarks of tenant networks, on servers that share one machine.
//!
//! # What is measured
//! - **Throughput** of one TCP connection: between guests of two servers, with bridge, rules and VXLAN; and between the two
//!   servers over plain VXLAN. The runs alternate; results are medians.
//! - **Rules** of 10,000 ports on one server: changing a security group that all ports have, and reloading all rules after an
//!   external deletion. The time runs from the request to its completion, and includes all other checks of that pass; results
//!   are medians.

#[path = "../tests/city/mod.rs"]
mod city;

use std::{
    io::{Read, Write},
    net::{IpAddr, Ipv4Addr, TcpListener, TcpStream},
    time::Duration,
};

use city::{
    City, Guest,
    tenants::{Network, Port, Tenants, range},
};
use scp_model::{
    Name, ResourceId, VmId,
    network::node::{
        LocalPort, NetNumber, NodeNetwork, Policy, Protocol, Router, Rule, Segment, Source, Subnet,
    },
};
use scp_servers::now;
use serde_json::json;

/// Of each measure; the middle one counts.
const TURNS: usize = 7;
/// Long enough for TCP to find its speed.
const SENT_FOR: Duration = Duration::from_secs(2);
const PORTS: u16 = 10_000;

fn main() {
    throughput();
    rules();
}

fn print(name: &str, value: f64, unit: &str) {
    println!("{}", json!({ "name": name, "value": value, "unit": unit }));
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

fn throughput() {
    let city = City::new(2);
    let tenants = Tenants {
        networks: vec![Network::new(1, 101, "10.0.0.0/24", "fd53:1::/64")],
        ports: vec![Port::new("a1", 0, 101, 11), Port::new("a2", 1, 101, 12)],
        ..Tenants::default()
    };
    city.apply(&tenants);
    let guests = city.guests(&tenants);
    for (node, other) in [(0, 1), (1, 0)] {
        let [own, other] = [node, other].map(|node| city.nodes[node].address);
        city.ip(node, &format!("link add plain type vxlan id 9999 local {own} remote {other} dstport 4789"));
        city.ip(node, &format!("address add 192.168.250.{}/24 dev plain", node + 1));
        city.ip(node, "link set plain mtu 1450 up");
    }
    let (mut of_guests, mut plain) = (Vec::new(), Vec::new());
    for _ in 0..TURNS {
        of_guests.push(gbit_per_s(&guests["a1"], &guests["a2"], "10.0.0.12"));
        plain.push(gbit_per_s(&city.server(0), &city.server(1), "192.168.250.2"));
    }
    let (of_guests, plain) = (median(of_guests), median(plain));
    print("guest_to_guest", of_guests, "Gbit/s");
    print("plain_vxlan", plain, "Gbit/s");
    print("guest_beside_plain", of_guests / plain, "times plain VXLAN");
}

/// How fast one sends to the other, until all has arrived.
fn gbit_per_s(from: &Guest, to: &Guest, address: &str) -> f64 {
    let listener = to.inside(|| TcpListener::bind("0.0.0.0:0")).expect("a port is free");
    let port = listener.local_addr().expect("it is bound").port();
    let receiver = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("somebody comes");
        let (mut buffer, mut bytes) = (vec![0; 1 << 18], 0);
        loop {
            match stream.read(&mut buffer).expect("the connection holds") {
                0 => return bytes,
                some => bytes += some,
            }
        }
    });
    let mut stream = from.inside(|| TcpStream::connect((address, port))).expect("the other one answers");
    let (buffer, begun) = (vec![0; 1 << 18], now());
    while begun.elapsed() < SENT_FOR {
        stream.write_all(&buffer).expect("the connection holds");
    }
    drop(stream);
    let bytes = receiver.join().expect("the receiver counts to the end");
    bytes as f64 * 8.0 / begun.elapsed().as_secs_f64() / 1e9
}

fn rules() {
    let city = City::new(1);
    let seconds = |first| {
        let (order, begun) = (order(first), now());
        let done = city.nodes[0].run(move |networks| async move { networks.apply(&order).await });
        let repairs = done.expect("the order can be carried out");
        (begun.elapsed().as_secs_f64(), repairs.len())
    };
    seconds(1);
    let changed = (0..TURNS).map(|turn| seconds(2 + turn as u16 % 2).0).collect();
    print("rules_of_10000_ports_changed", median(changed) * 1e3, "ms");
    let loaded = (0..TURNS).map(|_| {
        city.in_router(0, 1, "nft flush ruleset");
        let (seconds, repairs) = seconds(1);
        assert!(repairs > 0, "somebody deleted all rules");
        seconds
    });
    print("rules_of_10000_ports_loaded", median(loaded.collect()) * 1e3, "ms");
}

/// A server on which all ports have a group that lets in that TCP port.
fn order(first: u16) -> NodeNetwork {
    let rule =
        Rule { protocol: Protocol::Tcp { first, last: first }, from: Source::Range(range("0.0.0.0/0")) };
    let port = |number: u16| {
        let [high, low] = number.to_be_bytes();
        LocalPort {
            id: ResourceId::from_u128(number.into()),
            vm: Some(VmId::from_u128(number.into())),
            mac: [2, 0, 0, 0, high, low],
            addresses: vec![IpAddr::V4(Ipv4Addr::new(10, 0, high, low))],
            hostname: Name::new(format!("vm-{number}")).expect("a name"),
            policy: 0,
            filter: Default::default(),
        }
    };
    let gateway = IpAddr::V4(Ipv4Addr::new(10, 0, 255, 1));
    let segment = Segment {
        subnets: vec![Subnet::new(range("10.0.0.0/16"), gateway)],
        here: (1..=PORTS).map(port).collect(),
        ..Segment::default()
    };
    let router = Router {
        segments: [(NetNumber(101), segment)].into(),
        domain: "large.internal".into(),
        policies: vec![Policy { rules: [rule].into() }],
        ..Router::default()
    };
    NodeNetwork { routers: [(NetNumber(1), router)].into(), ..NodeNetwork::default() }
}
