//! Tests of packet filtering and anti-spoofing.

mod lab;

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    time::Duration,
};

use lab::{
    Lab,
    tenants::{Network, Port, Tenants, group, range},
    until,
};
use scp_model::network::node::{Protocol, Rule, Source};

fn network() -> Vec<Network> {
    vec![Network::new(1, 101, "10.0.0.0/24", "fd53:1::/64")]
}

fn port(name: &'static str, node: usize, number: u8) -> Port {
    Port { rules: vec![], ..Port::new(name, node, 101, number) }
}

fn tcp(first: u16, last: u16, from: Source) -> Rule {
    Rule { protocol: Protocol::Tcp { first, last }, from }
}

#[test]
fn only_what_a_rule_allows_comes_in_and_answers_always_do() {
    let lab = Lab::new(2);
    let web = Port { groups: vec![1], ..port("web", 0, 11) };
    let db = Port { rules: vec![tcp(80, 80, Source::Group(group(1)))], ..port("db", 1, 12) };
    let ping = [Rule { protocol: Protocol::Icmp, from: Source::Range(range("10.0.0.11/32")) }];
    let other = Port { rules: ping.into(), ..port("other", 1, 13) };
    let mut tenants = Tenants { networks: network(), ports: vec![web, db, other], ..Tenants::default() };
    lab.apply(&tenants);
    let guests = lab.guests(&tenants);
    for (from, to, is_allowed) in
        [("web", "db", true), ("other", "db", false), ("db", "web", false), ("web", "other", false)]
    {
        for address in tenants.addresses(to) {
            assert_eq!(guests[from].asks(&address, 80).is_some(), is_allowed, "{from} asks {address}");
        }
    }
    assert!(guests["web"].pings("10.0.0.13") && !guests["db"].pings("10.0.0.13"));

    // Change only the members of a security group.
    tenants.port_mut("web").groups = vec![];
    tenants.port_mut("other").groups = vec![1];
    lab.apply(&tenants);
    assert_eq!(guests["web"].asks("10.0.0.12", 80), None);
    assert_eq!(guests["other"].asks("10.0.0.12", 80).as_deref(), Some("db"));
}

/// Both ends of an open connection, for checking whether data still passes.
struct Talk(TcpStream, TcpStream);

impl Talk {
    fn arrives(&mut self) -> bool {
        self.0.write_all(b"a").expect("there is room for a byte");
        self.1.set_read_timeout(Some(Duration::from_millis(500))).expect("a limit above zero");
        self.1.read_exact(&mut [0]).is_ok()
    }
}

#[test]
fn a_rule_that_goes_cuts_what_it_allowed_and_no_other_connection() {
    let lab = Lab::new(1);
    let from_a = Source::Range(range("10.0.0.11/32"));
    let both = vec![tcp(5000, 5000, from_a), tcp(5001, 5009, from_a)];
    let ports = vec![port("a", 0, 11), Port { rules: both, ..port("b", 0, 12) }];
    let mut tenants = Tenants { networks: network(), ports, ..Tenants::default() };
    lab.apply(&tenants);

    let guests = lab.guests(&tenants);
    let mut talks = [5000, 5001].map(|port| {
        let address = SocketAddr::from(([10, 0, 0, 12], port));
        let listener = guests["b"].inside(|| TcpListener::bind(address).expect("the port is free"));
        let stream = guests["a"].inside(|| TcpStream::connect_timeout(&address, lab::SOON));
        Talk(stream.expect("is allowed"), listener.accept().expect("it is there").0)
    });
    assert!(talks[0].arrives() && talks[1].arrives());

    tenants.port_mut("b").rules.remove(0);
    lab.apply(&tenants);
    assert!(!talks[0].arrives(), "its rule is gone");
    assert!(talks[1].arrives(), "its rule is there");
}

#[test]
fn a_guest_speaks_with_its_own_addresses_only() {
    let lab = Lab::new(1);
    let open = |name, number| Port::new(name, 0, 101, number);
    let ports = vec![open("a", 11), open("b", 12), open("c", 13)];
    let tenants = Tenants { networks: network(), ports, ..Tenants::default() };
    lab.apply(&tenants);
    let guests = lab.guests(&tenants);
    let (a, b) = (&guests["a"], &guests["b"]);
    assert!(b.pings("10.0.0.11") && b.pings("fd53:1::b"));

    // Guest a spoofs the addresses of c. With c down, only the rules keep b from accepting that.
    guests["c"].ip("link set eth0 down");
    a.ip("address add 10.0.0.13/32 dev eth0");
    a.ip("address add fd53:1::d/128 dev eth0 nodad");
    for (own, stolen, to) in
        [("10.0.0.11", "10.0.0.13", "10.0.0.12"), ("fd53:1::b", "fd53:1::d", "fd53:1::c")]
    {
        assert!(!b.pings(stolen), "b believes that {stolen} is a's");
        assert!(a.is_heard_as(own, b, to) && !a.is_heard_as(stolen, b, to), "a passes for {stolen}");
    }

    // Guest a spoofs the MAC of c.
    a.ip(&format!("link set eth0 address {}", tenants.port("c").mac_text()));
    assert!(!a.is_heard_as("10.0.0.11", b, "10.0.0.12") && !a.pings("10.0.0.1"));
}

#[test]
fn guests_reach_no_server_and_none_of_the_servers_subnets() {
    let lab = Lab::new(2);
    let office = lab.outsider("office", "10.77.0.99/24");
    office.serve(80);
    let ports = vec![Port::new("a", 0, 101, 11)];
    let mut tenants = Tenants { networks: network(), ports, ..Tenants::default() };
    lab.apply(&tenants);
    let guests = lab.guests(&tenants);
    lab.server(0).serve(443);
    lab.server(1).serve(443);
    assert_eq!(office.asks("10.77.0.11", 443).as_deref(), Some("server"));
    let servers = ["10.77.0.11", "10.77.0.12", "100.64.0.9"];
    for address in servers {
        assert_eq!(guests["a"].asks(address, 443), None, "{address}");
    }
    assert_eq!(guests["a"].asks("10.77.0.99", 80), None);

    tenants.uplinks = vec![lab::tenants::uplink("10.77.0.0/24")];
    tenants.uplinks[0].reaches_servers = true;
    lab.apply(&tenants);
    for (address, port) in [("10.77.0.11", 443), ("10.77.0.12", 443), ("10.77.0.99", 80)] {
        assert!(guests["a"].asks(address, port).is_some(), "{address}");
    }
    assert_eq!(guests["a"].asks("100.64.0.9", 443), None);
}

#[test]
fn answers_of_guests_that_play_the_router_are_not_heard() {
    let lab = Lab::new(1);
    let ports = vec![Port::new("rogue", 0, 101, 11), Port::new("victim", 0, 101, 12)];
    let tenants = Tenants { networks: network(), ports, ..Tenants::default() };
    lab.apply(&tenants);

    let guests = lab.guests(&tenants);
    guests["rogue"].ip("address add fd66::1/64 dev eth0 nodad");

    let words = "dnsmasq --keep-in-foreground --port=0 --no-ping --leasefile-ro --conf-file=/dev/null --pid-file= \
                 --dhcp-range=10.0.0.50,10.0.0.60 --enable-ra --dhcp-range=fd66::,ra-only --ra-param=eth0,4,1800";
    let mut rogue = guests["rogue"].command(&words.split_whitespace().collect::<Vec<_>>().join(" "));
    let mut rogue = rogue.spawn().expect("dnsmasq is installed");

    // Kill the router's DHCP server, so that only the rogue one can answer.
    lab.in_router(0, 1, "pkill -9 -F /run/scp/network/dns/1/pid");

    let address =
        || guests["victim"].dhcp().iter().find_map(|told| Some(told.strip_prefix("ip=")?.to_string()));
    let has_rogue_route = || guests["victim"].says("ip -6 address show dev eth0").contains("fd66:");
    assert_eq!((address(), has_rogue_route()), (None, false));

    // Control case: without the rules, the rogue server's replies arrive.
    lab.in_router(0, 1, "nft flush ruleset");
    assert!(address().is_some_and(|address| address.starts_with("10.0.0.5")));

    until("the rogue announces itself", has_rogue_route);
    rogue.kill().and_then(|()| rogue.wait()).expect("ends");
}

#[test]
fn tunnels_are_taken_from_members_only() {
    let lab = Lab::new(2);
    let office = lab.outsider("office", "10.77.0.99/24");
    let tenants =
        Tenants { networks: network(), ports: vec![Port::new("a", 0, 101, 11)], ..Tenants::default() };
    lab.apply(&tenants);

    let (guests, mac) = (lab.guests(&tenants), tenants.port("a").mac_text());
    let member = lab.server(1);
    for (sender, is_heard) in [(&office, false), (&member, true)] {
        sender.ip("link add tunnel type vxlan id 101 remote 10.77.0.11 dstport 4789");
        sender.ip("address add 10.0.0.66/24 dev tunnel");
        sender.ip("link set tunnel up");
        sender.ip(&format!("neigh add 10.0.0.11 dev tunnel lladdr {mac}"));
        assert_eq!(sender.is_heard_as("10.0.0.66", &guests["a"], "10.0.0.11"), is_heard, "{}", sender.name);
    }
}
