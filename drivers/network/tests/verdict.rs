//! Tests that the kernel's rules pass exactly what the model allows, with random groups and rules and real packets.

mod lab;

use std::{
    cell::Cell,
    collections::BTreeMap,
    io::ErrorKind,
    net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket},
    time::Duration,
};

use lab::{
    Guest, Lab,
    tenants::{Network, Port, Tenants, group, range},
};
use proptest::{
    prelude::*,
    test_runner::{Config, TestRunner},
};
use scp_model::network::{
    node::{NetNumber, Protocol, Rule, Source},
    verdict::{Packet, Payload, allowed_by},
};

/// Number of random cases. Each sends some dozens of packets and waits once.
const CASES: u32 = 16;
/// Timeout for a TCP refusal, which takes a millisecond. It is generous, for a busy machine.
const REFUSED_WITHIN: Duration = Duration::from_millis(300);
/// Senders and their distinct receivers: same bridge, routed, routed to another node, and from another node.
const PAIRS: [(&str, &str); 4] = [("a", "b"), ("b", "c"), ("c", "d"), ("d", "a")];
const SERVERS: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(10, 77, 0, 11)), IpAddr::V4(Ipv4Addr::new(10, 77, 0, 12))];
/// The destination ports that are probed.
const PORTS: [u16; 4] = [10, 11, 12, 13];
/// A UDP port that is always open. A datagram to it marks the end of the probes sent before.
const LAST: u16 = 99;

fn rule() -> impl Strategy<Value = Rule> {
    let ports = (9u16..15, 0u16..3).prop_map(|(first, more)| (first, first + more));
    let protocol = prop_oneof![
        1 => Just(Protocol::Any),
        1 => Just(Protocol::Icmp),
        4 => ports.clone().prop_map(|(first, last)| Protocol::Tcp { first, last }),
        4 => ports.prop_map(|(first, last)| Protocol::Udp { first, last }),
        1 => Just(Protocol::Tcp { first: 12, last: 10 }),
    ];

    let ranges =
        ["0.0.0.0/0", "::/0", "10.0.0.0/24", "10.0.0.8/29", "10.0.1.0/24", "fd53:2::/64", "fd53:1::c/128"];
    let source = prop_oneof![
        (0u8..4).prop_map(|number| Source::Group(group(number))),
        proptest::sample::select(ranges.to_vec()).prop_map(|text| Source::Range(range(text))),
    ];
    (protocol, source).prop_map(|(protocol, from)| Rule { protocol, from })
}

/// A port's firewall rules and security groups.
type Wishes = (Vec<Rule>, Vec<u8>);

fn wishes() -> impl Strategy<Value = Vec<Wishes>> {
    let of_port = (proptest::collection::vec(rule(), 0..4), proptest::collection::vec(0u8..4, 0..3));
    proptest::collection::vec(of_port, 4)
}

type Sockets = BTreeMap<u16, UdpSocket>;

/// Sends TCP and UDP probes to the guest that owns `sockets`, and returns which arrive.
fn arrivals(from: &Guest, to: IpAddr, sockets: &Sockets) -> Vec<(Payload, bool)> {
    let own = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };

    // The TCP ports are closed, so a refusal shows that the packet arrived.
    let is_refused = |port: u16| {
        let found = TcpStream::connect_timeout(&SocketAddr::new(to, port), REFUSED_WITHIN);
        found.expect_err("nobody listens").kind() == ErrorKind::ConnectionRefused
    };

    let sender = from.inside(|| UdpSocket::bind(own).expect("ports are free"));
    for port in PORTS.into_iter().chain([LAST]) {
        sender.send_to(b"a", SocketAddr::new(to, port)).expect("leaves the guest");
    }

    let tcp = std::thread::scope(|scope| {
        let tries = PORTS.map(|port| scope.spawn(move || from.inside(|| is_refused(port))));
        tries.map(|found| found.join().expect("is tried"))
    });
    sockets[&LAST].recv(&mut [0]).expect("the last packet arrives");

    let tcp = PORTS.into_iter().map(Payload::Tcp).zip(tcp);
    let udp = PORTS.into_iter().map(|port| (Payload::Udp(port), sockets[&port].recv(&mut [0]).is_ok()));
    tcp.chain(udp).collect()
}

/// The model's prediction of which probes arrive.
fn verdicts(tenants: &Tenants, from: &str, to: &str, family: usize) -> Vec<(Payload, bool)> {
    let port = tenants.port(to);
    let order = tenants.order(port.node, &SERVERS);
    let router = &order.routers[&NetNumber(1)];
    let here = router.segments.values().flat_map(|segment| &segment.here).find(|here| here.id == port.id());
    let policy = &router.policies[here.expect("it is on that node").policy];
    let from = tenants.addresses(from)[family].parse().expect("an address");
    let payloads = PORTS.into_iter().map(Payload::Tcp).chain(PORTS.into_iter().map(Payload::Udp));
    let verdict = |payload| (payload, allowed_by(policy, &router.groups, Packet { from, payload }).is_some());
    payloads.map(verdict).collect()
}

/// Rules that allow the end marker, which is sent to the port `LAST`.
fn last() -> [Rule; 2] {
    let protocol = Protocol::Udp { first: LAST, last: LAST };
    ["0.0.0.0/0", "::/0"].map(|text| Rule { protocol, from: Source::Range(range(text)) })
}

fn sockets(guest: &Guest) -> Sockets {
    let socket = |port: u16| {
        let socket = guest.inside(|| UdpSocket::bind(("::", port)).expect("the port is free"));
        socket.set_read_timeout(Some(lab::SOON)).expect("a limit above zero");
        socket.set_nonblocking(port != LAST).expect("a socket may wait or not");
        (port, socket)
    };
    PORTS.into_iter().chain([LAST]).map(socket).collect()
}

#[test]
fn random_rules_let_through_exactly_what_the_model_allows() {
    let lab = Lab::new(2);
    let ports = [("a", 0, 101, 11), ("b", 0, 101, 12), ("c", 0, 102, 13), ("d", 1, 101, 14)];
    let tenants = Tenants {
        networks: vec![
            Network::new(1, 101, "10.0.0.0/24", "fd53:1::/64"),
            Network::new(1, 102, "10.0.1.0/24", "fd53:2::/64"),
        ],
        ports: ports.map(|(name, node, network, number)| Port::new(name, node, network, number)).into(),
        ..Tenants::default()
    };

    lab.apply(&tenants);
    let guests = lab.guests(&tenants);
    let sockets: BTreeMap<_, _> = guests.iter().map(|(name, guest)| (*name, sockets(guest))).collect();

    let mut runner = TestRunner::new(Config {
        cases: CASES,
        max_shrink_iters: 20,
        failure_persistence: None,
        ..Config::default()
    });

    let seen = Cell::new((0, 0));
    let tested = runner.run(&wishes(), |wishes| {
        let mut tenants = tenants.clone();
        for (port, (rules, groups)) in tenants.ports.iter_mut().zip(wishes) {
            port.rules = rules.into_iter().chain(last()).collect();
            port.groups = groups;
        }
        lab.apply(&tenants);

        for family in [0, 1] {
            let found = std::thread::scope(|scope| {
                let tries = PAIRS.map(|(from, to)| {
                    let address = tenants.addresses(to)[family].parse().expect("an address");
                    let (guest, sockets) = (&guests[from], &sockets[to]);
                    scope.spawn(move || arrivals(guest, address, sockets))
                });
                tries.map(|found| found.join().expect("is tried"))
            });

            for ((from, to), found) in PAIRS.into_iter().zip(found) {
                let let_in = found.iter().filter(|(_, is_in)| *is_in).count();
                seen.set((seen.get().0 + let_in, seen.get().1 + found.len() - let_in));
                prop_assert_eq!(found, verdicts(&tenants, from, to, family), "{} to {}", from, to);
            }
        }

        Ok(())
    });

    tested.unwrap_or_else(|error| panic!("{error}"));
    assert!(seen.get().0 > 0 && seen.get().1 > 0, "let in and dropped: {seen:?}");
}
