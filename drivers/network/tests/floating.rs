//! Tests of floating IPs on the servers' own network, as in a town hall with a single LAN.

mod lab;

use std::{
    io::{ErrorKind, Read, Write},
    net::{IpAddr, TcpListener, TcpStream},
    time::Duration,
};

use lab::{
    Guest, Lab, Pings,
    tenants::{Port, Tenants, ipv4, range, uplink},
    until,
};
use scp_model::network::node::{
    Floating, Forward, ForwardProtocol, LeadsTo, NetNumber, Protocol, Rule, Source, Uplink,
};
use scp_network::{namespace::Namespace, router_namespace};

const ADDRESS: &str = "10.77.0.200";
/// The inner address of a service, such as a database.
const SERVICE: &str = "10.0.0.9";
const ROUTER: NetNumber = NetNumber(1);
/// Number of times that the floating IP moves between guests.
const MOVES: usize = 15;
/// An address beyond the servers' gateway.
const OUTSIDE: &str = "203.0.113.5";

/// Builds a lab of three nodes, two of them with a guest, and a gateway to an outside network.
fn town() -> (Lab, Tenants, Guest) {
    let lab = Lab::new(3);
    let world = lab.outsider("world", "10.77.0.1/24");
    world.ip(&format!("address add {OUTSIDE}/32 dev lo"));
    world.serve(80);

    for node in 0..3 {
        lab.ip(node, "route add default via 10.77.0.1");
    }

    let uplink = Uplink { gateway: Some(ipv4("10.77.0.1")), ..uplink("10.77.0.0/24") };
    let tenants = Tenants {
        uplinks: vec![uplink],
        ..Tenants::in_one_network(vec![Port::new("a1", 0, 101, 11), Port::new("a2", 1, 101, 12)])
    };
    (lab, tenants, world)
}

fn floating(leads_to: LeadsTo) -> Floating {
    Floating { address: ipv4(ADDRESS), uplink: 0, leads_to }
}

fn to_port(tenants: &Tenants, port: &'static str) -> (&'static str, Floating) {
    let [address, _] = tenants.addresses(port);
    (port, floating(LeadsTo::Port(ipv4(&address))))
}

#[test]
fn a_floating_address_leads_to_its_port_and_follows_it_to_another_node() {
    let (lab, mut tenants, world) = town();
    let office = lab.outsider("office", "10.77.0.99/24");
    lab.apply(&tenants);
    let guests = lab.guests(&tenants);
    assert_eq!(guests["a1"].is_seen_as(OUTSIDE, 80).as_deref(), Some("10.77.0.11"), "as its server");
    assert_eq!(office.asks(ADDRESS, 80), None);

    tenants.floating = vec![to_port(&tenants, "a1")];
    lab.apply(&tenants);
    for outsider in [&office, &world] {
        assert_eq!(outsider.asks(ADDRESS, 80).as_deref(), Some("a1"), "{} asks", outsider.name);
    }
    assert_eq!(guests["a1"].is_seen_as(OUTSIDE, 80).as_deref(), Some(ADDRESS));
    for guest in guests.values() {
        assert_eq!(guest.asks(ADDRESS, 80).as_deref(), Some("a1"), "{} reaches it too", guest.name);
    }
    assert_eq!(guests["a1"].is_seen_as(ADDRESS, 80).as_deref(), Some(ADDRESS));

    tenants.floating = vec![to_port(&tenants, "a2")];
    for node in [1, 0] {
        lab.apply_to(node, &tenants);
        assert_eq!(office.asks(ADDRESS, 80).as_deref(), Some("a2"), "the office has heard of it");
    }
    tenants.floating = vec![];
    lab.apply_to(1, &tenants);
    assert_eq!(office.asks(ADDRESS, 80), None);
}

#[test]
fn who_speaks_with_a_floating_address_goes_on_after_every_move() {
    let (lab, mut tenants, _world) = town();
    tenants.ports.push(Port::new("a3", 1, 101, 13));

    let office = lab.outsider("office", "10.77.0.99/24");
    tenants.floating = vec![to_port(&tenants, "a1")];
    lab.apply(&tenants);

    let guests = lab.guests(&tenants);
    let pings = Pings::begin(&office, ADDRESS);
    // Move the address to the other node, to another guest there, and back.
    for (port, nodes) in [("a2", [1, 0]), ("a3", [0, 1]), ("a1", [0, 1])].into_iter().cycle().take(MOVES) {
        tenants.floating = vec![to_port(&tenants, port)];
        for node in nodes {
            lab.apply_to(node, &tenants);
        }
        assert_eq!(office.asks(ADDRESS, 80).as_deref(), Some(port));

        for guest in guests.values() {
            assert_eq!(guest.asks(ADDRESS, 80).as_deref(), Some(port), "{} asks", guest.name);
        }

        let before = pings.answers();
        until(&format!("{port} answers pings"), || pings.answers() > before + 1);
    }
}

/// Three port forwards: the first to a1, the second to a2, and the third to a2 by UDP.
fn forwards(tenants: &Tenants) -> Vec<Floating> {
    let forward = |port, name, (protocol, to_port)| {
        let [to, _] = tenants.addresses(name);
        Forward { protocol, port, to: ipv4(&to), to_port }
    };

    let (tcp, udp) = (ForwardProtocol::Tcp, ForwardProtocol::Udp);
    let forwards =
        vec![forward(8001, "a1", (tcp, 80)), forward(8002, "a2", (tcp, 80)), forward(53, "a2", (udp, 5300))];
    vec![floating(LeadsTo::Forwards(forwards))]
}

#[test]
fn forwarded_ports_lead_to_guests_of_all_nodes_who_see_their_clients() {
    let (lab, mut tenants, world) = town();
    let office = lab.outsider("office", "10.77.0.99/24");
    let of_office = Source::Range(range("10.77.0.99/32"));
    tenants.port_mut("a2").rules = vec![Rule { protocol: Protocol::Any, from: of_office }];

    // Use each node in turn as the entrance, which answers for the floating IP and forwards its ports. Node 2 has no guest.
    let mut guests = None;
    for entrance in [0, 1, 2, 0] {
        tenants.forwarded = Some((entrance, forwards(&tenants)));
        [entrance, 0, 1, 2].iter().for_each(|node| drop(lab.apply_to(*node, &tenants)));

        let guests = guests.get_or_insert_with(|| lab.guests(&tenants));
        for (port, name) in [(8001, "a1"), (8002, "a2")] {
            assert_eq!(office.asks(ADDRESS, port).as_deref(), Some(name), "by node {entrance}");
            assert_eq!(office.is_seen_as(ADDRESS, port).as_deref(), Some("10.77.0.99"));
        }
        assert_eq!(world.asks(ADDRESS, 8001).as_deref(), Some("a1"), "by node {entrance}");
        assert_eq!(world.asks(ADDRESS, 8002), None, "a2 lets in the office only");

        for port in [80, 8003] {
            assert_eq!(office.asks(ADDRESS, port), None, "{port} is not forwarded");
        }

        for guest in guests.values() {
            assert_eq!(guest.asks(ADDRESS, 8001).as_deref(), Some("a1"), "{} by {entrance}", guest.name);
            assert_eq!(guest.is_seen_as(OUTSIDE, 80), Some(lab.nodes[place(guest)].address.to_string()));
        }

        let (server, client) = (guests["a2"].datagrams(5300), office.datagrams(0));
        client.send_to(b"ask", (ADDRESS, 53)).expect("leaves the office");
        let (_, from) = server.recv_from(&mut [0; 8]).expect("arrives");
        server.send_to(b"answer", from).expect("leaves the guest");

        let (_, answered) = client.recv_from(&mut [0; 8]).expect("is answered");
        assert_eq!(
            (from.ip().to_string(), answered.to_string()),
            ("10.77.0.99".into(), format!("{ADDRESS}:53"))
        );
    }

    assert_eq!(lab.apply_to(1, &tenants), Vec::<String>::new(), "nothing is repaired that nobody changed");
}

/// The index of the guest's node.
fn place(guest: &Guest) -> usize {
    usize::from(guest.name == "a2")
}

#[test]
fn who_listens_at_a_forwarded_port_hears_on_whichever_node_forwards_it() {
    let (lab, mut tenants, _world) = town();
    let office = lab.outsider("office", "10.77.0.99/24");
    tenants.forwarded = Some((2, forwards(&tenants)));
    lab.apply(&tenants);

    let guests: Vec<_> = ["a1", "a2"].map(|name| lab.guest(tenants.port(name))).into();
    for guest in &guests {
        guest.configure(&tenants);
        guest.stream(80);
    }

    let mut streams = [8001, 8002].map(|port| office.listen(ADDRESS, port));
    let mut before = 2;
    for entrance in [0, 1, 0, 2, 1, 2] {
        tenants.forwarded = Some((entrance, forwards(&tenants)));

        // The node that forwarded the ports before gets the new desired state last, like a partitioned server.
        let other = 3 - entrance - before;
        [entrance, other, before].iter().for_each(|node| drop(lab.apply_to(*node, &tenants)));

        for stream in &mut streams {
            // Read the data that was in flight, and then data that came through the new entrance.
            stream.read_exact(&mut [0; 100]).unwrap_or_else(|error| panic!("by node {entrance}: {error}"));
        }

        for (guest, port) in guests.iter().flat_map(|guest| [(guest, 8001), (guest, 8002)]) {
            let heard = guest.listen(ADDRESS, port).read_exact(&mut [0; 3]);
            assert!(heard.is_ok(), "{} listens at {port} by node {entrance}", guest.name);
        }
        before = entrance;
    }
}

fn with_service_on(node: usize, tenants: &Tenants) -> Tenants {
    let forward = Forward { protocol: ForwardProtocol::Tcp, port: 5432, to: ipv4(SERVICE), to_port: 5432 };
    Tenants { service: Some((node, floating(LeadsTo::Forwards(vec![forward])))), ..tenants.clone() }
}

fn service_listener(lab: &Lab, node: usize) -> TcpListener {
    lab.nodes[node].run(|_| async {
        let router = Namespace::open(&router_namespace(ROUTER)).expect("the node has the router");
        router.run(|| TcpListener::bind((SERVICE, 5432))).expect("root may enter").expect("the port is free")
    })
}

/// Returns the client's end of a new connection, and the listener's.
fn connect(client: &Guest, address: &str, listener: &TcpListener) -> [TcpStream; 2] {
    let client = client.listen(address, 5432);
    listener.set_nonblocking(true).expect("it is a socket");
    let mut accepted = None;
    until("the expected node accepts", || {
        accepted = listener.accept().ok();
        accepted.is_some()
    });

    let (server, _) = accepted.expect("it has accepted");
    server.set_read_timeout(client.read_timeout().expect("has one")).expect("is above zero");
    [client, server]
}

fn exchange(ends: &[TcpStream; 2]) {
    for (mut from, mut to) in [(&ends[0], &ends[1]), (&ends[1], &ends[0])] {
        from.write_all(&[7; 9000]).expect("the connection is open");
        to.read_exact(&mut [0; 9000]).expect("the data arrives");
    }
}

#[test]
fn connections_to_a_service_survive_the_moves_of_its_address() {
    let (mut lab, tenants, world) = town();
    lab.apply(&with_service_on(0, &tenants));
    let listeners = [0, 1, 2].map(|node| service_listener(&lab, node));
    let mut connections = vec![connect(&world, ADDRESS, &listeners[0])];

    // `nodes` is the order in which the nodes learn of a move, with the former holder first or last.
    for (holder, nodes) in [(1, [0, 1, 2]), (0, [0, 2, 1]), (2, [2, 0, 1]), (1, [2, 1, 0])] {
        for node in nodes {
            assert_eq!(lab.apply_to(node, &with_service_on(holder, &tenants)), Vec::<String>::new());
            connections.iter().for_each(exchange);
        }
        world.ip("neigh flush all");
        connections.push(connect(&world, ADDRESS, &listeners[holder]));
    }

    // New processes continue the handover, also when they are due to check the former holders.
    lab.nodes.iter_mut().for_each(lab::Node::restart);
    scp_servers::pause(Duration::from_secs(6));
    lab.apply(&with_service_on(1, &tenants));
    connections.iter().for_each(exchange);

    lab.apply(&tenants);
    for node in 0..3 {
        assert!(!lab.on_server(node, "nft list tables").contains("netdev"));
        assert_eq!(lab.ip(node, "neigh show proxy"), "");
    }
}

#[test]
fn a_migrated_guest_that_waits_for_its_old_node_is_reset() {
    let (lab, tenants, _world) = town();
    let mut tenants = with_service_on(2, &tenants);
    lab.apply(&tenants);
    let guest = lab.guest(tenants.port("a1"));
    guest.configure(&tenants);
    let [client, _service] = connect(&guest, SERVICE, &service_listener(&lab, 0));

    // A load balancer connects from the router.
    let member = guest.inside(|| TcpListener::bind(("0.0.0.0", 80))).expect("the port is free");
    let address = IpAddr::from(ipv4(&tenants.addresses("a1")[0]));
    let _balancer = lab.nodes[0].run(|networks| async move {
        networks.connect(ROUTER, (address, 80).into()).await.expect("it listens").into_std()
    });
    let (server, _) = member.accept().expect("it has connected");
    server.set_read_timeout(client.read_timeout().expect("has one")).expect("is above zero");

    let tracked = lab.nodes[0].run(|networks| async move { networks.tracked(ROUTER, vec![address]).await });
    let tracked = tracked.expect("conntrack is installed");
    tenants.port_mut("a1").node = 1;
    lab.apply(&tenants);
    guest.ip("link del eth0");
    lab.boot(&guest, tenants.port("a1"));
    guest.configure(&tenants);
    lab.nodes[1].run(|networks| async move {
        networks.track(ROUTER, tracked.clone()).await.expect("they are inserted");
        networks.reset_local(ROUTER, tracked).await.expect("segments are sent");
    });

    for mut end in [client, server] {
        assert_eq!(end.read(&mut [0]).map_err(|error| error.kind()), Err(ErrorKind::ConnectionReset));
    }
}

#[test]
fn a_node_with_an_old_order_gives_way_to_the_one_that_has_the_address_now() {
    let (lab, mut tenants, _world) = town();
    let office = lab.outsider("office", "10.77.0.99/24");
    let old = Tenants { floating: vec![to_port(&tenants, "a1")], ..tenants.clone() };
    lab.apply(&old);
    let _guests = lab.guests(&tenants);
    let answers = |node| lab.ip(node, "neigh show proxy").contains(ADDRESS);
    assert!(answers(0));

    tenants.floating = vec![to_port(&tenants, "a2")];
    lab.apply_to(1, &tenants);
    until("the old node gives way", || !answers(0));
    lab.apply_to(0, &old);
    assert!(!answers(0), "the order is as old as before");
    assert_eq!(office.asks(ADDRESS, 80).as_deref(), Some("a2"));

    tenants.floating = vec![];
    lab.apply_to(1, &tenants);
    lab.apply_to(0, &old);
    assert!(answers(0), "nobody else has it any more");
    assert_eq!(office.asks(ADDRESS, 80).as_deref(), Some("a1"));
}

#[test]
fn a_server_that_comes_back_takes_its_addresses_unless_another_has_them() {
    let (mut lab, mut tenants, _world) = town();
    let office = lab.outsider("office", "10.77.0.99/24");
    let old = Tenants { floating: vec![to_port(&tenants, "a1")], ..tenants.clone() };
    lab.apply(&old);
    let guests = lab.guests(&old);
    assert_eq!(office.asks(ADDRESS, 80).as_deref(), Some("a1"));

    // No other node has the address, so the desired state from before the power cut suffices to claim it.
    lab.lose_power(0);
    assert_eq!(office.asks(ADDRESS, 80), None);
    lab.apply_to(0, &old);
    lab.boot(&guests["a1"], old.port("a1"));
    guests["a1"].configure(&old);
    until("the guest answers again", || office.asks(ADDRESS, 80).as_deref() == Some("a1"));

    lab.lose_power(0);
    tenants.floating = vec![to_port(&tenants, "a2")];
    lab.apply_to(1, &tenants);
    lab.apply_to(0, &old);
    assert_eq!(office.asks(ADDRESS, 80).as_deref(), Some("a2"), "it was given away meanwhile");
}

#[test]
fn answers_leave_by_the_gateway_of_their_uplink() {
    let (lab, mut tenants, world) = town();
    // Enable strict reverse path filtering, as some distributions do.
    lab.on_server(0, "sysctl -qw net.ipv4.conf.all.rp_filter=1");
    let provider = lab.cable(0, "eth1", "provider", "198.51.100.1/24");
    provider.ip("address add 203.0.113.9/32 dev lo");
    provider.serve(80);
    tenants.uplinks.push(Uplink {
        gateway: Some(ipv4("198.51.100.1")),
        interface: Some("eth1".into()),
        ..uplink("198.51.100.0/24")
    });
    let [address, _] = tenants.addresses("a1");
    let floating =
        Floating { address: ipv4("198.51.100.50"), uplink: 1, leads_to: LeadsTo::Port(ipv4(&address)) };
    tenants.floating = vec![("a1", floating)];
    lab.apply(&tenants);
    let guests = lab.guests(&tenants);
    assert_eq!(provider.asks("198.51.100.50", 80).as_deref(), Some("a1"));
    assert_eq!(guests["a1"].is_seen_as("203.0.113.9", 80).as_deref(), Some("198.51.100.50"));
    assert_eq!(guests["a1"].asks(OUTSIDE, 80), None, "that is behind the servers' own gateway");
    assert_eq!(guests["a2"].asks(OUTSIDE, 80).as_deref(), Some("world"));

    // On a server where forwarding was off, the driver must enable it only for guests' packets.
    lab.ip(0, "address add 198.51.100.2/24 dev eth1");
    world.ip("route add 198.51.100.0/24 via 10.77.0.11");
    provider.ip("route add 10.77.0.0/24 via 198.51.100.2");
    lab.apply(&tenants);
    assert!(!world.pings("198.51.100.1"), "the server passes on what is not for guests");
    lab.on_server(0, "sysctl -qw net.ipv4.ip_forward=1");
    lab.apply(&tenants);
    assert!(world.pings("198.51.100.1"), "somebody wants it to");
}
