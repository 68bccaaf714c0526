//! Tests of a router's services for guests: DHCP, DNS and outbound access.

mod lab;

use std::{
    net::{Ipv6Addr, SocketAddrV6, UdpSocket},
    time::Duration,
};

use lab::{
    Guest, Lab,
    tenants::{Port, Tenants},
    until,
};
use scp_servers::run;

/// One network, with a guest on each of two nodes.
fn tenants() -> Tenants {
    // The second guest is named `1h`, which dnsmasq could parse as a lease time.
    Tenants::in_one_network(vec![Port::new("web", 0, 101, 11), Port::new("1h", 1, 101, 12)])
}

/// The address that DHCPv6 offers the guest.
fn dhcp6(guest: &Guest, mac: [u8; 6]) -> Option<Ipv6Addr> {
    const SOLICIT: u8 = 1;
    let client = [&[0, 1, 0, 10, 0, 3, 0, 1], &mac[..]].concat();

    // The option IA_NA with id 1, without an address or preferred times.
    let address = [0, 3, 0, 12, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0];
    let message = [&[SOLICIT, 1, 2, 3], &client[..], &address].concat();
    let answer = guest.inside(|| {
        let index = std::fs::read_to_string("/proc/thread-self/net/if_inet6").expect("the guest has IPv6");
        let line = index.lines().find(|line| line.ends_with("eth0")).expect("eth0 is up");
        let index =
            u32::from_str_radix(line.split(' ').nth(1).expect("a number"), 16).expect("of hex digits");
        let socket = UdpSocket::bind("[::]:546").expect("no other client runs");
        socket.set_read_timeout(Some(Duration::from_secs(2))).expect("a limit above zero");

        let servers = SocketAddrV6::new("ff02::1:2".parse().expect("an address"), 547, 0, index);
        let mut answer = [0; 512];
        socket.send_to(&message, servers).ok()?;
        let length = socket.recv(&mut answer).ok()?;
        Some(answer[..length].to_vec())
    })?;

    // Find option 5 (IA Address) with length 24. Its data begins with the address.
    let at = answer.windows(4).position(|bytes| bytes == [0, 5, 0, 24])?;
    let bytes: [u8; 16] = answer.get(at + 4..at + 20)?.try_into().ok()?;
    Some(bytes.into())
}

#[test]
fn a_guest_gets_its_addresses_its_name_and_the_width_of_its_network() {
    let (lab, mut tenants) = (Lab::new(2), tenants());
    lab.apply(&tenants);

    let ports = tenants.ports.clone();
    for (port, address, last) in [(&ports[0], "10.0.0.11", 0xb), (&ports[1], "10.0.0.12", 0xc)] {
        let guest = lab.guest(port);
        let told = guest.dhcp();
        for line in [
            format!("ip={address}"),
            format!("hostname={}", port.name),
            "mask=24".into(),
            "router=10.0.0.1".into(),
            "dns=10.0.0.1".into(),
            "domain=tenant_1.internal".into(),
            "mtu=1450".into(),
        ] {
            assert!(told.contains(&line), "{line} is not in {told:#?}");
        }

        let offered = Ipv6Addr::new(0xfd53, 1, 0, 0, 0, 0, 0, last);
        until("DHCPv6 offers the port's address", || dhcp6(&guest, port.mac()) == Some(offered));
        until("the router announces itself", || guest.says("ip -6 route").contains("default via fe80::1"));
        assert!(guest.says("sysctl net.ipv6.conf.eth0.mtu").contains("1450"));
        assert!(!guest.says("ip -6 address show dev eth0").contains("fd53"), "it gives itself no address");
    }

    // An address that moves to another port is leased to that port immediately.
    tenants.ports[0].number = 13;
    tenants.ports.push(Port::new("new", 0, 101, 11));
    lab.apply(&tenants);

    let told = lab.guest(tenants.port("new")).dhcp();
    assert!(told.contains(&"ip=10.0.0.11".into()), "{told:#?}");

    // An address is also leased to its new port immediately if no port had it in between.
    tenants.ports.pop();
    lab.apply(&tenants);
    tenants.ports.push(Port::new("later", 0, 101, 11));
    lab.apply(&tenants);

    let lease = lab.guest(tenants.port("later")).dhcp();
    assert!(lease.contains(&"ip=10.0.0.11".into()), "{lease:#?}");
}

#[test]
fn names_are_found_with_and_without_their_domain_and_backwards() {
    let (mut lab, tenants) = (Lab::new(2), tenants());
    // The server's own resolver is on a loopback address, as systemd's is.
    let server = &mut lab.servers.servers[0];
    let own = server.disks().join("resolv.conf");
    std::fs::write(&own, "nameserver 127.0.0.53\n").expect("is written");
    run(server.command("mount").expect("is on").arg("--bind").arg(&own).arg("/etc/resolv.conf"))
        .expect("is root's");

    let mut resolver = server.command("dnsmasq").expect("is on");
    let words = "--keep-in-foreground --no-resolv --no-hosts --bind-interfaces --listen-address=127.0.0.53 \
                 --address=/example.org/203.0.113.7 --conf-file=/dev/null --pid-file=";
    server.spawn("resolver", resolver.args(words.split_whitespace())).expect("starts");
    lab.apply(&tenants);

    let guests = lab.guests(&tenants);
    let asks = |name: &str, answer: &str| {
        let said = || guests["web"].says(&format!("busybox nslookup {name} 10.0.0.1"));
        until(&format!("{name} is {answer}; {}", said()), || said().contains(answer));
    };

    asks("1h", "10.0.0.12");
    asks("1h.tenant_1.internal", "10.0.0.12");
    asks("1h.tenant_1.internal", "fd53:1::c");
    asks("10.0.0.12", "1h.tenant_1.internal");
    asks("www.example.org", "203.0.113.7");
    asks("nobody.tenant_1.internal", "NXDOMAIN");
}
