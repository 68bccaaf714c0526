//! Tests of the boundary between guests and servers: allowances, platform ports, tunnels and connection limits.

mod lab;

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    time::Duration,
};

use lab::{
    Guest, Lab, SOON,
    tenants::{Network, Port, Tenants, ipv4, range, uplink},
};
use scp_model::network::{
    egress::{Allowance, Perimeter, Step},
    node::{Floating, LeadsTo, Protocol},
    verdict::Payload,
};

/// Two projects with one guest each, on the first server.
fn two_projects() -> Tenants {
    let network = |router, number| Network::new(router, number, "10.0.0.0/24", "fd53:1::/64");
    Tenants {
        networks: vec![network(1, 101), network(2, 201)],
        ports: vec![Port::new("a", 0, 101, 11), Port::new("b", 0, 201, 11)],
        uplinks: vec![uplink("10.77.0.0/24")],
        ..Tenants::default()
    }
}

const LDAP: Protocol = Protocol::Tcp { first: 389, last: 389 };

/// Those of the targets that a guest of the first server reaches. Asserts that the model predicts each of them.
fn reached(lab: &Lab, tenants: &Tenants, guest: &Guest) -> Vec<String> {
    let servers: Vec<_> = lab.nodes.iter().map(|node| node.address).collect();
    let interfaces =
        lab.nodes[0].run(|networks| async move { networks.interfaces().await.expect("ip works") });
    let perimeter = Perimeter::new(&tenants.order(0, &servers), servers[0], &interfaces);
    let router = tenants.network(tenants.port(&guest.name)).router;
    let allowed = tenants.allowed.get(&router).cloned().unwrap_or_default();

    let addresses = ["10.77.0.11", "10.77.0.12", "10.77.0.99", "100.64.0.9"];
    let targets = addresses.into_iter().flat_map(|peer| PORTS.map(|port| (peer, port)));
    std::thread::scope(|scope| {
        let tried: Vec<_> =
            targets.map(|(peer, port)| (peer, port, scope.spawn(move || guest.asks(peer, port)))).collect();
        let mut reached = Vec::new();
        for (peer, port, answer) in tried {
            let step = perimeter.judge(&allowed, ipv4(peer), Payload::Tcp(port));
            let is_reached = answer.join().expect("no panic").is_some();
            assert_eq!(
                is_reached,
                step.is_none_or(Step::accepts),
                "{} to {peer}:{port}: {step:?}",
                guest.name
            );
            reached.extend(is_reached.then(|| format!("{}:{port}", &peer[8..])));
        }

        reached
    })
}

const PORTS: [u16; 3] = [389, 7600, 8443];

#[test]
fn guests_reach_what_the_model_allows_their_project_and_never_the_platforms_ports() {
    let (lab, mut tenants) = (Lab::new(2), two_projects());
    let office = lab.outsider("office", "10.77.0.99/24");
    for peer in [&office, &lab.server(0), &lab.server(1)] {
        PORTS.into_iter().for_each(|port| peer.serve(port));
    }
    tenants.allowed.insert(1, [Allowance { to: range("10.77.0.99"), protocol: LDAP }].into());
    lab.apply(&tenants);
    let guests = lab.guests(&tenants);
    assert_eq!(reached(&lab, &tenants, &guests["a"]), ["99:389"]);
    assert_eq!(reached(&lab, &tenants, &guests["b"]), [""; 0]);

    let all_but_the_platform = ["11:389", "12:389", "99:389", "99:7600", "99:8443"];
    tenants.allowed.insert(1, [Allowance { to: range("0.0.0.0/0"), protocol: Protocol::Any }].into());
    lab.apply(&tenants);
    assert_eq!(reached(&lab, &tenants, &guests["a"]), all_but_the_platform);

    tenants.uplinks[0].reaches_servers = true;
    lab.apply(&tenants);
    assert_eq!(reached(&lab, &tenants, &guests["b"]), all_but_the_platform);
}

#[test]
fn revoking_an_allowance_cuts_its_connections() {
    let (lab, mut tenants) = (Lab::new(1), two_projects());
    let office = lab.outsider("office", "10.77.0.99/24");
    let listener = office.inside(|| TcpListener::bind("10.77.0.99:389")).expect("the port is free");
    tenants.allowed.insert(1, [Allowance { to: range("10.77.0.99"), protocol: LDAP }].into());
    lab.apply(&tenants);

    let guests = lab.guests(&tenants);
    let mut client = guests["a"].listen("10.77.0.99", 389);
    let (mut server, _) = listener.accept().expect("the guest connected");
    let mut arrives_within = |limit| {
        server.set_read_timeout(Some(limit)).expect("a limit above zero");
        client.write_all(b".").and_then(|()| server.read_exact(&mut [0])).is_ok()
    };
    assert!(arrives_within(SOON));

    tenants.allowed.clear();
    lab.apply(&tenants);
    assert!(!arrives_within(Duration::from_millis(500)));
}

#[test]
fn tunnels_are_accepted_at_the_mesh_address_only_and_are_not_tracked() {
    let (lab, tenants) = (Lab::new(2), two_projects());
    lab.ip(0, "address add 10.77.0.111/24 dev eth0");
    lab.apply(&tenants);

    let (guests, mac) = (lab.guests(&tenants), tenants.port("a").mac_text());
    let member = lab.server(1);
    for (remote, is_heard) in [("10.77.0.111", false), ("10.77.0.11", true)] {
        member.ip(&format!("link add tunnel type vxlan id 101 remote {remote} dstport 4789"));
        member.ip("address add 10.0.0.66/24 dev tunnel");
        member.ip("link set tunnel up");
        member.ip(&format!("neigh add 10.0.0.11 dev tunnel lladdr {mac}"));
        assert_eq!(member.is_heard_as("10.0.0.66", &guests["a"], "10.0.0.11"), is_heard, "at {remote}");
        member.ip("link del tunnel");
    }

    let tracked = lab.server(0).says("conntrack -L -p udp --dport 4789");
    assert!(tracked.contains(" 0 flow entries"), "{tracked}");
}

/// Opens connections until one fails, at most 60.
fn connections(from: &Guest, to: &str) -> Vec<TcpStream> {
    let to: SocketAddr = to.parse().expect("an address");
    let connect = |_| TcpStream::connect_timeout(&to, Duration::from_millis(700)).ok();
    from.inside(|| (0..60).map_while(connect).collect())
}

#[test]
fn a_project_has_a_bounded_share_of_the_connection_table_in_each_direction() {
    let (lab, mut tenants) = (Lab::new(1), two_projects());
    let office = lab.outsider("office", "10.77.0.99/24");
    let leads_to = LeadsTo::Port(ipv4("10.0.0.11"));
    tenants.floating = vec![("a", Floating { address: ipv4("10.77.0.200"), uplink: 0, leads_to })];
    tenants.uplinks[0].reaches_servers = true;
    tenants.connections_max = Some(20);
    lab.apply(&tenants);
    let guests = lab.guests(&tenants);
    let listen = |peer: &Guest| peer.inside(|| TcpListener::bind("0.0.0.0:389")).expect("the port is free");
    let (outside, _inside) = (listen(&office), listen(&guests["a"]));

    let mut outbound = connections(&guests["a"], "10.77.0.99:389");
    assert_eq!(outbound.len(), 20);
    assert_eq!(connections(&guests["b"], "10.77.0.99:389").len(), 20, "another project has its own share");
    assert_eq!(connections(&office, "10.77.0.200:389").len(), 20);
    // The changed connection counters must not be reported as changed rules, and connections within the limit must keep working.
    lab.apply(&tenants);
    let (mut first, _) = outside.accept().expect("the guest connected");
    first.set_read_timeout(Some(SOON)).expect("a limit above zero");
    outbound[0].write_all(b".").and_then(|()| first.read_exact(&mut [0])).expect("it is still open");
}
