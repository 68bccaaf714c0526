//! Tests that the driver repairs other programs' changes, and leaves a working configuration alone.

mod lab;

use lab::{
    Lab, Pings,
    tenants::{Port, Tenants, ipv4, uplink},
    until,
};
use scp_model::network::node::{Floating, LeadsTo};

fn tenants() -> Tenants {
    let leads_to = LeadsTo::Port(ipv4("10.0.0.11"));
    Tenants {
        uplinks: vec![uplink("10.77.0.0/24")],
        floating: vec![("a", Floating { address: ipv4("10.77.0.200"), uplink: 0, leads_to })],
        ..Tenants::in_one_network(vec![Port::new("a", 0, 101, 11), Port::new("b", 1, 101, 12)])
    }
}

#[test]
fn what_somebody_else_changed_is_repaired_and_told() {
    let (lab, tenants) = (Lab::new(2), tenants());
    let office = lab.outsider("office", "10.77.0.99/24");
    lab.apply(&tenants);

    let guests = lab.guests(&tenants);
    let works = || {
        guests["b"].asks("10.0.0.11", 80).is_some()
            && guests["a"].asks("10.77.0.11", 443).is_none()
            && office.asks("10.77.0.200", 80).is_some()
    };

    lab.server(0).serve(443);
    assert!(works());

    let pid = |of: &str| {
        let path = lab.servers.servers[0].path(&format!("/run/scp/network/dns/{of}/pid")).expect("is on");
        std::fs::read_to_string(path).expect("dnsmasq runs").trim().to_string()
    };

    let kill = |of| format!("kill -9 {}", pid(of));
    let broken = [
        ("nft flush ruleset", "rules were changed"),
        ("nft flush chain inet scp forward", "rules were changed"),
        ("ip link del br101", "link br101 was gone"),
        ("ip link del vx101", "link vx101 was gone"),
        ("ip link del ext", "link ext was gone"),
        ("ip link set br101 down", "link br101 was changed"),
        ("ip address del 10.0.0.1/24 dev br101", "address 10.0.0.1/24 dev br101 was gone"),
        ("ip route del default", "route default was gone"),
        ("ip neigh flush dev br101 nud permanent", "neighbour 10.0.0.12 dev br101 was gone"),
        ("sysctl -qw net.ipv4.ip_forward=0", "setting ipv4/ip_forward was changed"),
        ("ip netns del scp-router-1", "the name of namespace scp-router-1 was gone"),
        (&kill("1"), "dnsmasq had ended"),
        (&kill("node"), "the resolver had ended"),
    ];

    for (command, told) in broken {
        lab.in_router(0, 1, command);
        if let Some(pid) = command.strip_prefix("kill -9 ") {
            // Wait for dnsmasq to exit, or the driver would report it as unresponsive instead of ended.
            let stat = || std::fs::read_to_string(format!("/proc/{pid}/stat")).ok();
            until("dnsmasq has ended", || stat().is_none_or(|stat| stat.contains(") Z ")));
        }

        let repairs = lab.apply_to(0, &tenants);
        assert!(repairs.iter().any(|repair| repair == told), "{command}: {repairs:?}");

        until(&format!("all works after `{command}`"), works);
        assert_eq!(lab.apply_to(0, &tenants), Vec::<String>::new(), "{command}: once is enough");
    }

    let broken = [
        ("nft flush ruleset", "rules of the node were changed"),
        ("ip neigh del proxy 10.77.0.200 dev eth0", "neighbour proxy 10.77.0.200 dev eth0 was gone"),
        ("ip route flush table 53000", "route 10.77.0.200 table 53000 was gone"),
        ("ip rule del pref 530", "rule pref 530 lookup 53000 was gone"),
        ("ip link set scpr1 down", "link scpr1 was changed"),
    ];

    for (command, told) in broken {
        lab.on_server(0, command);
        let repairs = lab.apply_to(0, &tenants);
        assert!(repairs.iter().any(|repair| repair == told), "{command}: {repairs:?}");
        until(&format!("all works after `{command}`"), works);
    }
}

#[test]
fn a_new_process_takes_over_and_no_packet_is_lost() {
    let (mut lab, mut tenants) = (Lab::new(2), tenants());
    let office = lab.outsider("office", "10.77.0.99/24");
    lab.apply(&tenants);
    let guests = lab.guests(&tenants);
    let pings = [Pings::begin(&guests["a"], "10.0.0.12"), Pings::begin(&office, "10.77.0.200")];

    for _ in 0..5 {
        lab.nodes[0].restart();
        lab.apply(&tenants);
        // Also change the rules while the pings run.
        tenants.port_mut("a").rules.rotate_left(1);
        tenants.port_mut("a").groups.push(1);
        lab.apply(&tenants);
    }

    for pings in pings {
        let before = pings.answers();
        until("pings are answered", || pings.answers() > before);
        assert_eq!(pings.lost(), 0, "of {}", pings.answers());
    }
}

#[test]
fn a_dnsmasq_that_hangs_is_replaced() {
    let (lab, tenants) = (Lab::new(2), tenants());
    lab.apply(&tenants);

    let guests = lab.guests(&tenants);
    let pid = |of: &str| {
        let path = lab.servers.servers[0].path(&format!("/run/scp/network/dns/{of}/pid")).expect("is on");
        std::fs::read_to_string(path).expect("dnsmasq runs").trim().to_string()
    };

    // Release 0.3 does not write the supervisor's pid file, and leaves a stale one if it restarts dnsmasq after a rollback.
    let before = ["1", "node"].map(pid);
    let dir = lab.servers.servers[0].path("/run/scp/network/dns").expect("is on");
    std::fs::remove_file(dir.join("1/dnsmasq.pid")).expect("dnsmasq is supervised");
    std::fs::write(dir.join("node/dnsmasq.pid"), format!("{} 1", before[1])).expect("is writable");
    lab.apply(&tenants);
    assert_eq!(["1", "node"].map(pid), before, "both are adopted");

    for (of, reported) in [("1", "dnsmasq did not answer"), ("node", "the resolver did not answer")] {
        let hung = pid(of);
        lab.on_server(0, &format!("kill -STOP {hung}"));
        let started = scp_servers::now();
        assert_eq!(lab.apply_to(0, &tenants), [reported]);
        // Leave room for the up to five seconds that pass in production between the hang and the next reconciliation.
        assert!(started.elapsed().as_secs() < 10, "{:?}", started.elapsed());
        assert_ne!(pid(of), hung);
        lab.apply(&tenants);
    }

    assert!(guests["a"].dhcp().contains(&"ip=10.0.0.11".into()));
}

#[test]
fn ordinary_creates_and_deletes_are_not_reported_as_repairs() {
    let (lab, full) = (Lab::new(2), tenants());
    let private = Tenants { floating: vec![], ..full.clone() };
    let mut elsewhere = full.clone();
    elsewhere.networks[0].router = 2;

    let none = Tenants::default();
    // Each call asserts that nothing was repaired.
    for tenants in [&full, &private, &full, &none, &full, &elsewhere, &none, &private] {
        lab.apply(tenants);
    }

    // A router outlives its last port while the guest still has its tap.
    let _guests = lab.guests(&private);
    for tenants in [&full, &none, &full] {
        lab.apply(tenants);
    }
}
