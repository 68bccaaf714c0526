//! Tests for servers migrated from an office: ports on its LAN, shared addresses, and a wrong MTU.

mod lab;

use std::process::{Child, Stdio};

use lab::{
    Guest, Lab, Pings, SOON, exchange, is_served,
    tenants::{Network, Port, Tenants, group, ipv4, range, uplink},
    until,
};
use scp_model::network::node::{Floating, LeadsTo, Protocol, Rule, Source, Uplink};
use scp_servers::{output, run};

const SERVER: &str = "10.77.0.11";
const GATEWAY: &str = "10.77.0.1";

/// Routers 101 and 102 are bridged to the servers' LAN; router 1 is an ordinary one.
fn office(ports: Vec<Port>) -> Tenants {
    let bridged = |number| Network::new(number, number, "10.77.0.0/24", "fd53:9::/64");
    Tenants {
        networks: vec![bridged(101), bridged(102), Network::new(1, 103, "10.0.0.0/24", "fd53:1::/64")],
        ports,
        uplinks: vec![uplink("10.77.0.192/26")],
        bridged: [101, 102].into(),
        ..Tenants::default()
    }
}

/// A guest with the static configuration that it had in the office.
fn moved_in(lab: &Lab, port: &Port, suffix: &str) -> Guest {
    let guest = lab.sandbox(port, suffix);
    lab.wire(&guest, port);
    guest.ip("link set eth0 mtu 1500 addrgenmode none up");
    guest.ip(&format!("address add 10.77.0.{}/24 dev eth0", port.number));
    guest.ip(&format!("route add default via {GATEWAY}"));
    guest.serve(80);
    lab.plug(&guest, port);
    guest
}

fn floating(address: &str, to: &str) -> Floating {
    Floating { address: ipv4(address), uplink: 0, leads_to: LeadsTo::Port(ipv4(to)) }
}

/// Sends 4 MiB each way, and checks them.
fn transfer(client: &Guest, server: &Guest, address: &str) {
    let data: Vec<u8> = (0..4u32 << 20).map(|at| at.to_le_bytes()[1]).collect();
    exchange(client, server, address, &data);
}

/// A process that ends with the test.
struct Daemon {
    child: Child,
    _dir: tempfile::TempDir,
}

impl Daemon {
    /// Starts a daemon in the guest. `DIR` in `words` stands for a directory with the file `conf`.
    fn start(guest: &Guest, words: &str, configuration: &str) -> Self {
        let dir = tempfile::tempdir().expect("there is room");
        std::fs::write(dir.path().join("conf"), configuration).expect("is written");
        let mut command = guest.command(&words.replace("DIR", &dir.path().to_string_lossy()));
        Self { child: command.stdout(Stdio::null()).spawn().expect("it is installed"), _dir: dir }
    }

    fn keepalived(guest: &Guest, address: &str, priority: u8) -> Self {
        let configuration = format!(
            "global_defs {{\nvrrp_version 3\n}}\nvrrp_instance one {{\ninterface eth0\nvirtual_router_id 7\n\
             priority {priority}\nadvert_int 0.5\nvirtual_ipaddress {{\n{address}/24\n}}\n}}\n"
        );
        Self::start(guest, "keepalived -n -P -G -f DIR/conf -p DIR/pid -r DIR/vrrp", &configuration)
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // Use SIGTERM, so that keepalived stops its child process and releases its address.
        let _ = rustix::process::kill_process(
            rustix::process::Pid::from_child(&self.child),
            rustix::process::Signal::TERM,
        );
        let _ = self.child.wait();
    }
}

#[test]
fn a_bridged_guest_is_a_host_of_the_lan_and_the_server_stays_as_it_was() {
    let lab = Lab::new(2);
    let desk = lab.outsider("desk", "10.77.0.99/24");
    desk.serve(80);
    let state =
        || ["-o address show dev eth0", "-o link show dev eth0", "route"].map(|words| lab.ip(0, words));
    until("duplicate address detection has ended", || {
        let addresses = lab.ip(0, "-o address show dev eth0");
        addresses.contains("fe80::") && !addresses.contains("tentative")
    });
    let (before, pings) = (state(), Pings::begin(&desk, SERVER));
    let ports = vec![
        Port::new("files", 0, 101, 20),
        Port::new("mail", 1, 101, 21),
        Port::new("other", 0, 102, 30),
        Port::new("shop", 0, 103, 5),
    ];
    let tenants = Tenants { floating: vec![("shop", floating("10.77.0.200", "10.0.0.5"))], ..office(ports) };
    lab.apply(&tenants);
    let [files, mail, other] = ["files", "mail", "other"].map(|name| moved_in(&lab, tenants.port(name), ""));
    let shop = lab.guest(tenants.port("shop"));
    shop.configure(&tenants);
    shop.serve(80);
    for client in [&desk, &mail, &other, &lab.server(0), &lab.server(1)] {
        is_served(client, "10.77.0.20", "files");
    }
    assert!(desk.says("ip neigh show 10.77.0.20").contains(&tenants.port("files").mac_text()));
    assert_eq!(files.is_seen_as("10.77.0.99", 80).as_deref(), Some("10.77.0.20"));
    is_served(&files, "10.77.0.200", "shop");
    assert!(desk.says("busybox ping -c 1 -W 5 -s 1472 10.77.0.20").contains("1 packets received"));
    transfer(&desk, &files, "10.77.0.20");

    // `scpctl vm ssh` needs no route in the guest, as long as its gateway exists.
    let _gateway = lab.outsider("gateway", "10.77.0.1/24");
    let to = "10.77.0.20:80".parse().expect("an address");
    let number = scp_model::network::node::NetNumber(101);
    let connect = move |networks: scp_network::Networks| async move {
        tokio::time::timeout(SOON, networks.connect(number, to)).await.map(|stream| stream.map(drop))
    };
    assert_eq!(lab.nodes[0].run(connect), Ok(Ok(())));

    lab.apply(&tenants);
    lab.on_server(0, "nft delete table netdev scp");
    lab.on_server(0, "tc qdisc del dev scpl101 ingress");
    let repairs = lab.apply_to(0, &tenants);
    assert!(repairs.contains(&"link scpl101 was changed".into()), "{repairs:?}");
    assert!(repairs.contains(&"rules of the bridged networks were changed".into()), "{repairs:?}");
    is_served(&desk, "10.77.0.20", "files");

    for port in tenants.ports.iter().filter(|port| port.node == 0).map(Port::id) {
        lab.nodes[0].run(move |networks| async move { networks.remove_tap(port).await.expect("it goes") });
    }
    lab.apply_to(0, &Tenants::default());
    assert_eq!((state(), lab.on_server(0, "nft list ruleset").trim()), (before, ""));
    assert!(pings.answers() > 0 && pings.lost() == 0, "the server lost {} pings", pings.lost());
}

#[test]
fn a_bridged_guest_has_its_security_groups_and_only_its_own_addresses() {
    let lab = Lab::new(2);
    let [desk, visitor] =
        [("desk", "10.77.0.99/24"), ("visitor", "10.77.0.98/24")].map(|it| lab.outsider(it.0, it.1));
    let from_desk = Rule { protocol: Protocol::Any, from: Source::Range(range("10.77.0.99")) };
    let tenants = office(vec![Port { rules: vec![from_desk], ..Port::new("files", 0, 101, 20) }]);
    lab.apply(&tenants);
    let files = moved_in(&lab, tenants.port("files"), "");
    is_served(&desk, "10.77.0.20", "files");
    assert_eq!(visitor.asks("10.77.0.20", 80), None);
    assert!(files.pings("10.77.0.98"), "replies pass");

    let listener = files.datagrams(137);
    for (sender, text) in [(&visitor, b"v"), (&desk, b"d")] {
        let socket = sender.datagrams(0);
        socket.set_broadcast(true).and(socket.send_to(text, "10.77.0.255:137")).expect("it is sent");
    }
    let mut first = [0];
    listener.recv(&mut first).expect("a broadcast arrives");
    assert_eq!(&first, b"d", "ingress rules apply to broadcasts");

    for node in 0..2 {
        lab.server(node).serve(8443);
        assert_eq!(files.asks(&lab.nodes[node].address.to_string(), 8443), None);
    }
    assert_eq!(desk.asks(SERVER, 8443).as_deref(), Some("server"));
    files.ip("address add 10.77.0.21/24 dev eth0");
    assert!(files.is_heard_as("10.77.0.20", &desk, "10.77.0.99"));
    assert!(!files.is_heard_as("10.77.0.21", &desk, "10.77.0.99"));
    assert!(!desk.pings("10.77.0.21") && !desk.says("ip neigh show 10.77.0.21").contains("lladdr"));
}

#[test]
fn a_bridged_port_with_the_mac_of_a_gateway_passes_nothing() {
    let lab = Lab::new(1);
    let gateway = lab.outsider("gateway", "10.77.0.1/24");
    let tenants = office(vec![Port::new("files", 0, 101, 20)]);
    gateway.ip(&format!("link set eth0 address {}", tenants.port("files").mac_text()));
    assert!(lab.server(0).pings(GATEWAY));

    let order = tenants.order(0, &[lab.nodes[0].address]);
    let refused = lab.nodes[0].run(move |networks| async move { networks.apply(&order).await });
    assert!(refused.expect_err("it is refused").to_string().contains("belongs to a server or a gateway"));

    let (files, desk) = (moved_in(&lab, tenants.port("files"), ""), lab.outsider("desk", "10.77.0.99/24"));
    assert!(!files.is_heard_as("10.77.0.20", &desk, "10.77.0.99"));
    assert!(lab.server(0).pings(GATEWAY));
}

#[test]
fn a_vlan_that_the_kernel_refuses_is_reported_and_other_floating_ips_work() {
    let lab = Lab::new(1);
    let mut tenants = office(vec![Port::new("shop", 0, 103, 5)]);
    tenants.floating.push(("shop", floating("10.77.0.200", "10.0.0.5")));
    tenants.uplinks.push(Uplink { interface: Some("lo".into()), vlan: Some(20), ..uplink("192.168.8.0/24") });

    let order = tenants.order(0, &[lab.nodes[0].address]);
    let refused = lab.nodes[0].run(move |networks| async move { networks.apply(&order).await });
    let refused = refused.expect_err("no kernel has VLANs on lo").to_string();
    assert!(refused.contains("VLAN 20, which cannot be created on lo"), "{refused}");

    let _guests = lab.guests(&tenants);
    is_served(&lab.outsider("desk", "10.77.0.99/24"), "10.77.0.200", "shop");
}

#[test]
fn the_platforms_dhcp_answers_its_guests_and_never_the_lan() {
    let lab = Lab::new(1);
    let mut tenants = office(vec![Port::new("files", 0, 101, 20), Port::new("spare", 0, 101, 21)]);
    lab.apply(&tenants);
    let files = moved_in(&lab, tenants.port("files"), "");
    // A LAN host gets no lease, even with a MAC that the DHCP server knows.
    let desk = lab.outsider("desk", "10.77.0.99/24");
    desk.ip(&format!("link set eth0 address {}", tenants.port("spare").mac_text()));
    assert!(!desk.dhcp().iter().any(|line| line.starts_with("ip=")));
    desk.ip("route add 169.254.169.254 dev eth0");
    assert!(!desk.pings("169.254.169.254") && !desk.says("ip neigh show 169.254.169.254").contains("lladdr"));

    let own = lab.outsider("gateway", "10.77.0.1/24");
    let configuration = format!(
        "port=0\nno-ping\nleasefile-ro\ndhcp-authoritative\ndhcp-range=10.77.0.0,static\ndomain=office.example\n\
         dhcp-host={},10.77.0.20\n",
        tenants.port("files").mac_text()
    );
    let _office = Daemon::start(&own, "dnsmasq -k --conf-file=DIR/conf --pid-file=DIR/pid", &configuration);
    let lease = files.dhcp();
    for line in
        ["ip=10.77.0.20", "router=10.77.0.1", "mtu=1500", "dns=169.254.169.254", "serverid=169.254.169.254"]
    {
        assert!(lease.contains(&line.into()), "{line} is not in {lease:?}");
    }
    assert!(
        files
            .says("busybox nslookup -type=a spare.tenant_101.internal 169.254.169.254")
            .contains("10.77.0.21")
    );

    tenants.networks[0].options.has_no_dhcp = true;
    lab.apply(&tenants);
    until("the office's server answers", || files.dhcp().contains(&"domain=office.example".into()));
}

#[test]
fn the_lan_learns_where_a_bridged_guest_restarted_though_it_sends_nothing() {
    let lab = Lab::new(2);
    let desk = lab.outsider("desk", "10.77.0.99/24");
    let mut tenants = office(vec![Port::new("files", 0, 101, 20)]);
    lab.apply(&tenants);

    let old = moved_in(&lab, tenants.port("files"), "");
    is_served(&desk, "10.77.0.20", "files");

    // Add a static ARP entry, so that the client reaches the moved guest only if the switch has learned its new location.
    desk.ip(&format!("neigh replace 10.77.0.20 lladdr {} dev eth0", tenants.port("files").mac_text()));
    old.ip("link set eth0 down");
    tenants.port_mut("files").node = 1;
    lab.apply_to(1, &tenants);

    let _new = moved_in(&lab, tenants.port("files"), "2");
    is_served(&desk, "10.77.0.20", "files");
}

#[test]
fn only_the_old_copy_of_a_restarted_guest_loses_the_lan() {
    let lab = Lab::new(2);
    let desk = lab.outsider("desk", "10.77.0.99/24");
    let ports = vec![Port::new("files", 0, 101, 20), Port::new("mail", 0, 101, 21)];
    let stale = Tenants { epoch: 255, ..office(ports) };
    lab.apply(&stale);

    let [old, mail] = ["files", "mail"].map(|name| moved_in(&lab, stale.port(name), ""));
    until("the only copy is connected", || old.pings("10.77.0.99"));

    let mut current = Tenants { epoch: 256, ..stale.clone() };
    current.port_mut("files").node = 1;
    lab.apply_to(1, &current);
    until("the old copy is disconnected", || !old.pings("10.77.0.99"));

    let new = moved_in(&lab, current.port("files"), "2");
    assert_eq!(lab.apply_to(0, &stale), Vec::<String>::new());
    assert!(!old.pings("10.77.0.99"));

    // The new VM must still be reachable. Any frame from its old copy would have made the switch send its
    // traffic to the old node.
    is_served(&desk, "10.77.0.20", "files");
    until("the others are connected", || new.pings("10.77.0.99") && mail.pings("10.77.0.99"));
}

/// Two ports with `address` as an allowed address pair. Their security group allows VRRP between them, and HTTP from anywhere.
fn pair(network: u32, address: &str) -> [Port; 2] {
    let rules = vec![
        Rule { protocol: Protocol::Number(112), from: Source::Group(group(1)) },
        Rule { protocol: Protocol::Tcp { first: 80, last: 80 }, from: Source::Range(range("0.0.0.0/0")) },
        Rule { protocol: Protocol::Tcp { first: 80, last: 80 }, from: Source::Range(range("::/0")) },
    ];

    [Port::new("one", 0, network, 21), Port::new("two", 1, network, 22)].map(|mut port| {
        port.filter.pairs = [(range(address), port.mac())].into();
        Port { groups: vec![1], rules: rules.clone(), ..port }
    })
}

/// Moves the address from `two` to `one` and back. `check` gets the holder's name.
fn fail_over(one: &Guest, two: &Guest, address: &str, check: impl Fn(&str)) {
    let holds = |guest: &Guest| guest.says("ip address show eth0").contains(&format!("{address}/"));
    let _backup = Daemon::keepalived(two, address, 100);
    until("the only one holds the address", || holds(two));
    check("two");

    let master = Daemon::keepalived(one, address, 200);
    until("the backup hears the master", || holds(one) && !holds(two));
    check("one");
    one.ip("link set eth0 down");
    drop(master);
    until("the backup takes over", || holds(two));
    check("two");
}

#[test]
fn keepalived_moves_an_address_and_its_floating_ip_between_servers() {
    let lab = Lab::new(3);
    let mut ports = Vec::from(pair(101, "10.0.0.50"));
    ports.extend([Port::new("near", 2, 101, 23), Port::new("far", 2, 102, 24)]);

    let tenants = Tenants {
        networks: vec![
            Network::new(1, 101, "10.0.0.0/24", "fd53:1::/64"),
            Network::new(1, 102, "10.0.1.0/24", "fd53:2::/64"),
        ],
        ports,
        shared: [ipv4("10.0.0.50")].into(),
        uplinks: vec![uplink("10.77.0.192/26")],
        floating: ["one", "two"].map(|name| (name, floating("10.77.0.200", "10.0.0.50"))).into(),
        ..Tenants::default()
    };
    lab.apply(&tenants);

    let (guests, desk) = (lab.guests(&tenants), lab.outsider("desk", "10.77.0.99/24"));
    is_served(&guests["near"], "fd53:1::15", "one");
    assert!(guests["near"].dhcp().contains(&"ip=10.0.0.23".into()));

    fail_over(&guests["one"], &guests["two"], "10.0.0.50", |holder| {
        // The time limit detects a lost gratuitous ARP, because stale ARP entries stay valid for 15 s or more.
        let mac = tenants.port(holder).mac_text();
        let since = scp_servers::now();
        is_served(&guests["near"], "10.0.0.50", holder);
        is_served(&guests["far"], "10.0.0.50", holder);
        assert!(since.elapsed() < SOON / 3, "{:?}", since.elapsed());
        assert!(lab.in_router(2, 1, "ip neigh show 10.0.0.50").contains(&mac));

        until("the floating IP follows", || {
            lab.apply(&tenants);
            desk.asks("10.77.0.200", 80).as_deref() == Some(holder)
        });
    });
}

#[test]
fn keepalived_moves_an_address_of_the_lan_between_servers() {
    let lab = Lab::new(2);
    let tenants = office(pair(101, "10.77.0.50").into());
    lab.apply(&tenants);
    let [one, two] = ["one", "two"].map(|name| moved_in(&lab, tenants.port(name), ""));
    let desk = lab.outsider("desk", "10.77.0.99/24");
    fail_over(&one, &two, "10.77.0.50", |holder| is_served(&desk, "10.77.0.50", holder));
}

#[test]
fn guests_that_ignore_the_mtu_and_icmp_transfer_large_files() {
    let lab = Lab::new(2);
    let tenants = Tenants {
        networks: vec![
            Network::new(1, 101, "10.0.0.0/24", "fd53:1::/64"),
            Network::new(1, 102, "10.0.1.0/24", "fd53:2::/64"),
        ],
        ports: vec![Port::new("one", 0, 101, 11), Port::new("two", 1, 101, 12), Port::new("far", 1, 102, 13)],
        uplinks: vec![uplink("10.77.0.192/26")],
        floating: vec![("one", floating("10.77.0.200", "10.0.0.11"))],
        ..Tenants::default()
    };
    lab.apply(&tenants);
    let (guests, desk) = (lab.guests(&tenants), lab.outsider("desk", "10.77.0.99/24"));
    let (one, two) = (&guests["one"], &guests["two"]);
    for guest in guests.values().chain([&desk]) {
        // Disable segmentation offload, which a NIC without a paravirtual driver may lack.
        guest.ip("link set eth0 mtu 1500 gso_max_segs 1");

        let rules = "add table inet t ; add chain inet t c { type filter hook input priority 0 ; } ; \
                     add rule inet t c icmp type destination-unreachable drop ; \
                     add rule inet t c icmpv6 type packet-too-big drop";
        run(guest.command("nft").arg(rules)).expect("the guest has a firewall");
        output(
            &mut guest.command("sysctl -w net.ipv6.conf.eth0.accept_ra_mtu=0 net.ipv6.conf.eth0.mtu=1500"),
        )
        .expect("it is set");
    }
    transfer(one, two, "10.0.0.12");
    transfer(one, two, "fd53:1::c");
    transfer(one, &guests["far"], "10.0.1.13");
    transfer(&desk, one, "10.77.0.200");

    // The datagram is as large as a Kerberos ticket, so the guest sends fragments of 1500 bytes.
    let receiver = two.datagrams(88);
    one.datagrams(0).send_to(&[7; 4000], "10.0.0.12:88").expect("it is sent");
    assert_eq!(receiver.recv(&mut [0; 8000]).expect("it arrives"), 4000);
}
