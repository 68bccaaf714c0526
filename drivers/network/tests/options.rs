//! Tests of egress rules, address pairs, static routes and the options of subnets, with real packets.

mod lab;

use lab::{
    Lab,
    tenants::{Network, Port, Tenants, group, range},
    until,
};
use scp_model::network::{
    node::{Policy, Protocol, Rule, Source},
    options::StaticRoute,
    rule::IpFamily,
};

fn networks() -> Vec<Network> {
    vec![
        Network::new(1, 101, "10.0.0.0/24", "fd53:1::/64"),
        Network::new(1, 102, "10.0.1.0/24", "fd53:2::/64"),
    ]
}

fn tcp(port: u16, from: Source) -> Rule {
    Rule { protocol: Protocol::Tcp { first: port, last: port }, from }
}

fn route(to: &str, via: &str) -> StaticRoute {
    StaticRoute { to: range(to), via: via.parse().expect(via) }
}

#[test]
fn a_guest_starts_only_what_its_egress_rules_allow_and_always_answers() {
    let lab = Lab::new(2);
    let mut app = Port::new("app", 0, 101, 11);
    let ping = Rule {
        protocol: Protocol::IcmpType { kind: 8, code: None },
        from: Source::Range(range("10.0.0.12")),
    };
    let gre = Rule { protocol: Protocol::Number(47), from: Source::Range(range("::/0")) };
    app.filter.egress =
        Some(Policy { rules: [tcp(80, Source::GroupIn(group(1), IpFamily::V4)), ping, gre].into() });
    let ports =
        vec![app, Port::new("near", 0, 101, 12), Port { groups: vec![1], ..Port::new("far", 1, 102, 13) }];
    let mut tenants = Tenants { networks: networks(), ports, ..Tenants::default() };
    lab.apply(&tenants);
    let guests = lab.guests(&tenants);
    let app = &guests["app"];
    assert_eq!(app.asks("10.0.1.13", 80).as_deref(), Some("far"));
    assert!(app.pings("10.0.0.12") && app.dhcp().contains(&"ip=10.0.0.11".into()));
    assert_eq!((app.asks("fd53:2::d", 80), app.asks("10.0.0.12", 80)), (None, None));
    for (client, address) in [("near", "10.0.0.11"), ("far", "10.0.0.11"), ("far", "fd53:1::b")] {
        assert_eq!(guests[client].asks(address, 80).as_deref(), Some("app"), "{client} to {address}");
    }

    tenants.port_mut("app").filter.egress = None;
    lab.apply(&tenants);
    assert_eq!(app.asks("10.0.0.12", 80).as_deref(), Some("near"));
}

#[test]
fn address_pairs_and_routes_reach_a_guest_under_its_ingress_rules() {
    let lab = Lab::new(2);
    let mut vpn = Port { rules: vec![tcp(80, Source::Group(group(1)))], ..Port::new("vpn", 1, 101, 12) };
    vpn.filter.pairs =
        ["10.0.0.50", "10.9.0.0/16", "fd53:9::/64"].map(|text| (range(text), vpn.mac())).into();
    let ports = vec![Port { groups: vec![1], ..Port::new("app", 0, 101, 11) }, vpn];
    let routes = vec![route("10.9.0.0/16", "10.0.0.12"), route("fd53:9::/64", "fd53:1::c")];
    let mut tenants = Tenants { networks: networks(), ports, routes, ..Tenants::default() };
    lab.apply(&tenants);
    let guests = lab.guests(&tenants);
    let (app, vpn) = (&guests["app"], &guests["vpn"]);
    for address in ["10.0.0.50/32", "10.9.0.7/32", "fd53:9::7/128 nodad", "10.0.0.51/32"] {
        vpn.ip(&format!("address add dev eth0 {address}"));
    }
    for address in ["10.0.0.50", "10.9.0.7", "fd53:9::7"] {
        // Retry, because the kernel takes a moment to start answering for a new IPv6 address.
        until(&format!("vpn answers at {address}"), || app.asks(address, 80).as_deref() == Some("vpn"));
    }
    assert!(!app.pings("10.9.0.7"), "no rule admits a ping");
    assert!(
        vpn.says("busybox ping -c 1 -W 5 -I 10.9.0.7 10.0.0.11").contains("1 packets received"),
        "a reply passes"
    );
    assert!(!vpn.is_heard_as("10.0.0.51", app, "10.0.0.11"), "no pair has this address");
    // Only the deleted route must be repaired, which shows that the driver recognises the other routes that it wrote.
    lab.in_router(0, 1, "ip route del 10.9.0.0/16");
    assert_eq!(lab.apply_to(0, &tenants), ["route 10.9.0.0/16 metric 530 was gone"]);

    tenants.routes.clear();
    lab.apply(&tenants);
    assert!(!lab.in_router(0, 1, "ip -6 route").contains("fd53:9::"));
}

#[test]
fn a_pair_never_includes_the_gateway_or_the_outside() {
    let lab = Lab::new(1);
    let mut wide = Port::new("wide", 0, 101, 12);
    wide.filter.pairs = ["10.0.0.0/24", "fd53:1::/64"].map(|text| (range(text), wide.mac())).into();

    let tenants = Tenants {
        networks: networks(),
        ports: vec![Port::new("app", 0, 101, 11), wide],
        ..Tenants::default()
    };
    lab.apply(&tenants);

    let guests = lab.guests(&tenants);
    let (app, wide) = (&guests["app"], &guests["wide"]);
    wide.ip("address add fd53:1::60/128 dev eth0 nodad");

    // Retry, because the kernel takes a moment to start answering for a new IPv6 address.
    until("the pair answers", || app.asks("fd53:1::60", 80).as_deref() == Some("wide"));
    // Add a static ARP entry, so that the test packets are sent even if the guest's ARP request would be
    // dropped for its source address.
    wide.ip(&format!("neigh replace 10.0.0.11 lladdr {} dev eth0", tenants.port("app").mac_text()));

    for (address, is_heard) in [("10.0.0.60", true), ("10.0.0.1", false), ("198.51.100.7", false)] {
        wide.ip(&format!("address add {address}/32 dev eth0"));
        assert_eq!(wide.is_heard_as(address, app, "10.0.0.11"), is_heard, "{address}");
    }
}

#[test]
fn only_a_port_with_any_mac_is_reached_at_another_one() {
    let lab = Lab::new(1);
    let mut open = Port::new("open", 0, 101, 12);
    open.filter.pairs = ["10.0.0.0/24", "fd53:1::/64"].map(|text| (range(text), open.mac())).into();
    let ports = vec![Port::new("app", 0, 101, 11), open];
    let mut tenants = Tenants { networks: networks(), ports, ..Tenants::default() };
    lab.apply(&tenants);
    let guests = lab.guests(&tenants);
    let (app, open) = (&guests["app"], &guests["open"]);
    let neighbour = format!("neigh replace 10.0.0.11 lladdr {} dev eth0", tenants.port("app").mac_text());
    open.ip("link set dev eth0 address 02:00:00:00:00:99");
    open.ip(&neighbour);
    assert!(!open.is_heard_as("10.0.0.12", app, "10.0.0.11"));

    tenants.port_mut("open").filter.has_any_mac = true;
    lab.apply(&tenants);
    assert_eq!(app.asks("10.0.0.12", 80).as_deref(), Some("open"));
    open.ip("link set dev eth0 address 02:53:43:00:00:01");
    open.ip(&neighbour);
    assert!(!open.is_heard_as("10.0.0.12", app, "10.0.0.11"), "that MAC is the gateway's");
}

#[test]
fn a_router_without_a_routed_subnet_forwards_nothing_from_a_pair() {
    let lab = Lab::new(1);
    let [mut vpn, mut far] = [Port::new("vpn", 0, 101, 11), Port::new("far", 0, 102, 12)];
    vpn.filter.pairs = [(range("10.8.0.0/16"), vpn.mac())].into();
    far.filter.pairs = [(range("10.9.0.0/16"), far.mac())].into();
    let routes = vec![route("10.8.0.0/16", "10.0.0.11"), route("10.9.0.0/16", "10.0.1.12")];
    let mut tenants = Tenants { networks: networks(), ports: vec![vpn, far], routes, ..Tenants::default() };
    lab.apply(&tenants);
    let guests = lab.guests(&tenants);
    let (vpn, far) = (&guests["vpn"], &guests["far"]);
    vpn.ip("address add 10.8.0.7/32 dev eth0");
    far.ip("address add 10.9.0.7/32 dev eth0");
    assert!(vpn.is_heard_as("10.8.0.7", far, "10.9.0.7"));

    tenants.networks.iter_mut().for_each(|network| network.is_routed = false);
    lab.apply(&tenants);
    assert!(!vpn.is_heard_as("10.8.0.7", far, "10.9.0.7"));
}

#[test]
fn an_unrouted_subnet_keeps_its_own_traffic_and_a_disabled_port_has_none() {
    let lab = Lab::new(1);
    let ports =
        vec![Port::new("one", 0, 101, 11), Port::new("two", 0, 101, 12), Port::new("far", 0, 102, 13)];
    let mut tenants = Tenants { networks: networks(), ports, ..Tenants::default() };
    lab.apply(&tenants);
    let guests = lab.guests(&tenants);
    let one = &guests["one"];
    assert!(one.pings("10.0.1.13"));

    tenants.networks[0].is_routed = false;
    lab.apply(&tenants);
    assert!(one.pings("10.0.0.12") && one.pings("10.0.0.1"));
    assert!(!one.is_heard_as("10.0.0.11", &guests["far"], "10.0.1.13"));
    assert!(!guests["far"].is_heard_as("10.0.1.13", one, "10.0.0.11"));

    tenants.port_mut("two").filter.is_disabled = true;
    lab.apply(&tenants);
    assert!(!one.is_heard_as("10.0.0.11", &guests["two"], "10.0.0.12"));
}

#[test]
fn dhcp_gives_the_dns_servers_and_routes_of_the_subnet() {
    let lab = Lab::new(1);
    let ports = vec![Port::new("one", 0, 101, 11), Port::new("two", 0, 102, 12)];
    let mut tenants = Tenants { networks: networks(), ports, ..Tenants::default() };
    tenants.networks[0].options.dns_servers = vec![[10, 0, 0, 53].into(), [10, 0, 0, 54].into()];
    tenants.networks[0].options.routes = vec![route("10.9.0.0/16", "10.0.0.12")];
    tenants.networks[1].options.has_no_gateway = true;
    lab.apply(&tenants);
    let guests = lab.guests(&tenants);
    let lease = guests["one"].dhcp();
    let routes = "staticroutes=10.9.0.0/16 10.0.0.12 169.254.169.254/32 10.0.0.1 0.0.0.0/0 10.0.0.1";
    assert!(lease.contains(&"dns=10.0.0.53 10.0.0.54".into()) && lease.contains(&routes.into()), "{lease:?}");
    let lease = guests["two"].dhcp();
    assert!(lease.contains(&"ip=10.0.1.12".into()), "{lease:?}");
    assert!(!lease.iter().any(|line| line.starts_with("router=") || line.contains("0.0.0.0/0")), "{lease:?}");

    tenants.networks[1].options.has_no_dhcp = true;
    lab.apply(&tenants);
    assert!(!guests["two"].dhcp().iter().any(|line| line.starts_with("ip=")));
}
