//! Benchmarks of tenant networks, on servers that share one machine.
//!
//! # What is measured
//! - **Throughput** of one TCP connection: between guests of two servers, with bridge, rules and each back end; and between
//!   the two servers over plain VXLAN. The runs alternate; results are medians, also of the ratios between adjacent runs. Open
//!   vSwitch uses its userspace datapath unless the module `openvswitch` is loaded, and the names of its measures say so.
//! - **Rules** of 10,000 ports on one server: changing a security group that all ports have, and reloading all rules after an
//!   external deletion. The time runs from the request to its completion, and includes all other checks of that pass; results
//!   are medians.

#[path = "../tests/lab/mod.rs"]
mod lab;

use std::{
    collections::BTreeMap,
    io::{Read, Write},
    net::{IpAddr, Ipv4Addr, TcpListener, TcpStream},
    time::Duration,
};

use lab::{
    Guest, Lab,
    tenants::{Port, Tenants, range},
};
use scp_model::{
    Name, ResourceId, VmId,
    network::node::{
        LocalPort, NetNumber, NodeNetwork, Policy, Protocol, Router, Rule, Segment, Source, Subnet,
    },
};
use scp_network::OvsOptions;
use scp_servers::now;
use serde_json::json;

/// Number of runs of each measurement. The median is reported.
const TURNS: usize = 7;
/// Duration of one transfer: long enough for TCP to reach full speed.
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

/// A guest on each of the lab's two servers.
fn guests(lab: &Lab) -> BTreeMap<&'static str, Guest> {
    let tenants = Tenants::in_one_network(vec![Port::new("a1", 0, 101, 11), Port::new("a2", 1, 101, 12)]);
    lab.apply(&tenants);
    lab.guests(&tenants)
}

fn throughput() {
    let (lab, mut ovs_city) = (Lab::new(2), Lab::new(2));
    for (node, other) in [(0, 1), (1, 0)] {
        let [own, other] = [node, other].map(|node| lab.nodes[node].address);
        lab.ip(node, &format!("link add plain type vxlan id 9999 local {own} remote {other} dstport 4789"));
        lab.ip(node, &format!("address add 192.168.250.{}/24 dev plain", node + 1));
        lab.ip(node, "link set plain mtu 1450 up");
        ovs_city.start_ovs(node);
        ovs_city.select_ovs(node, Some(OvsOptions::default()));
    }

    let (of_kernel, of_ovs) = (guests(&lab), guests(&ovs_city));
    let turn = |_| {
        [
            send(&lab.server(0), &lab.server(1), "192.168.250.2"),
            send(&of_kernel["a1"], &of_kernel["a2"], "10.0.0.12"),
            send(&of_ovs["a1"], &of_ovs["a2"], "10.0.0.12"),
        ]
    };

    let turns: Vec<[Sent; 3]> = (0..TURNS).map(turn).collect();
    let middle = |of: fn(&[Sent; 3]) -> f64| median(turns.iter().map(of).collect());
    print("plain_vxlan", middle(|it| it[0].gbit_per_s), "Gbit/s");
    print("guest_to_guest", middle(|it| it[1].gbit_per_s), "Gbit/s");
    print("guest_beside_plain", middle(|it| it[1].gbit_per_s / it[0].gbit_per_s), "times plain VXLAN");

    let per_cpu = middle(|it| it[1].gbit_per_cpu_s / it[0].gbit_per_cpu_s);
    print("guest_per_cpu_second_beside_plain", per_cpu, "times plain VXLAN");

    let ovs = if lab::ovs::is_userspace() { "ovs_userspace" } else { "ovs" };
    print(&format!("{ovs}_guest_to_guest"), middle(|it| it[2].gbit_per_s), "Gbit/s");
    let beside = middle(|it| it[2].gbit_per_s / it[0].gbit_per_s);
    print(&format!("{ovs}_guest_beside_plain"), beside, "times plain VXLAN");
}

struct Sent {
    gbit_per_s: f64,
    /// Gigabits per CPU second of sender and receiver, on whose threads the kernel forwards and filters.
    gbit_per_cpu_s: f64,
}

fn thread_cpu_s() -> f64 {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux counts it");
    stat.split(' ').next().and_then(|it| it.parse::<f64>().ok()).expect("it begins with nanoseconds") / 1e9
}

/// Measures the TCP throughput from one guest to another, until all data has arrived.
fn send(from: &Guest, to: &Guest, address: &str) -> Sent {
    let listener = to.inside(|| TcpListener::bind("0.0.0.0:0")).expect("a port is free");
    let port = listener.local_addr().expect("it is bound").port();
    let receiver = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().expect("somebody comes");
        let (mut buffer, mut bytes) = (vec![0; 1 << 18], 0);
        loop {
            match stream.read(&mut buffer).expect("the connection holds") {
                0 => return (bytes, thread_cpu_s()),
                some => bytes += some,
            }
        }
    });

    let mut stream = from.inside(|| TcpStream::connect((address, port))).expect("the other one answers");
    let (buffer, begun, cpu_before_s) = (vec![0; 1 << 18], now(), thread_cpu_s());
    while begun.elapsed() < SENT_FOR {
        stream.write_all(&buffer).expect("the connection holds");
    }
    drop(stream);

    let (bytes, receiver_cpu_s) = receiver.join().expect("the receiver counts to the end");
    let (gbit, cpu_s) = (bytes as f64 * 8.0 / 1e9, thread_cpu_s() - cpu_before_s + receiver_cpu_s);
    Sent { gbit_per_s: gbit / begun.elapsed().as_secs_f64(), gbit_per_cpu_s: gbit / cpu_s }
}

fn rules() {
    let lab = Lab::new(1);
    let seconds = |first| {
        let (order, begun) = (order(first), now());
        let done = lab.nodes[0].run(move |networks| async move { networks.apply(&order).await });
        let repairs = done.expect("the order can be carried out");
        (begun.elapsed().as_secs_f64(), repairs.len())
    };
    seconds(1);

    let changed = (0..TURNS).map(|turn| seconds(2 + turn as u16 % 2).0).collect();
    print("rules_of_10000_ports_changed", median(changed) * 1e3, "ms");

    let loaded = (0..TURNS).map(|_| {
        lab.in_router(0, 1, "nft flush ruleset");
        let (seconds, repairs) = seconds(1);
        assert!(repairs > 0, "somebody deleted all rules");
        seconds
    });
    print("rules_of_10000_ports_loaded", median(loaded.collect()) * 1e3, "ms");
}

/// The desired state of a server whose ports all have a security group that allows the TCP port `first`.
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
