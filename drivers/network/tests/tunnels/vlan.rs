//! External networks on a VLAN. `cargo xtask test tunnels` runs this on a kernel with 802.1Q.

use scp_model::network::node::{Floating, LeadsTo, Uplink};

use crate::{
    lab::{
        Lab, is_served,
        tenants::{Network, Port, Tenants, ipv4, uplink},
    },
    traffic::transfer,
};

#[test]
fn bridged_guests_and_floating_ips_are_on_their_vlan_and_on_no_other() {
    let lab = Lab::new(2);
    let desk = lab.outsider("desk", "10.77.0.99/24");
    desk.ip("link add link eth0 name office up type vlan id 20");
    desk.ip("address add 192.168.8.99/24 dev office");
    let untagged = lab.outsider("untagged", "192.168.8.98/24");
    let shop_ip =
        Floating { address: ipv4("192.168.8.200"), uplink: 0, leads_to: LeadsTo::Port(ipv4("10.0.0.5")) };
    let tenants = Tenants {
        networks: vec![
            Network::new(101, 101, "192.168.8.0/24", "fd53:9::/64"),
            Network::new(1, 103, "10.0.0.0/24", "fd53:1::/64"),
        ],
        ports: vec![
            Port::new("files", 0, 101, 20),
            Port::new("mail", 1, 101, 21),
            Port::new("shop", 0, 103, 5),
        ],
        uplinks: vec![Uplink { vlan: Some(20), ..uplink("192.168.8.0/24") }],
        bridged: [101].into(),
        floating: vec![("shop", shop_ip)],
        ..Tenants::default()
    };
    lab.apply(&tenants);
    let [files, mail] = ["files", "mail"].map(|name| {
        let port = tenants.port(name);
        let guest = lab.guest(port);
        guest.ip("link set eth0 mtu 1500");
        guest.ip(&format!("address add 192.168.8.{}/24 dev eth0", port.number));
        guest.serve(80);
        guest
    });
    let shop = lab.guest(tenants.port("shop"));
    shop.configure(&tenants);
    shop.serve(80);
    for client in [&desk, &mail] {
        is_served(client, "192.168.8.20", "files");
        is_served(client, "192.168.8.200", "shop");
    }
    is_served(&files, "192.168.8.200", "shop");
    assert!(desk.says("busybox ping -c 1 -W 5 -s 1472 192.168.8.20").contains("1 packets received"));
    transfer(&desk, &files, "192.168.8.20");
    assert!(!untagged.pings("192.168.8.20") && !files.pings("192.168.8.98"));
    assert!(!files.says("ip neigh show 192.168.8.98").contains("lladdr"));
    lab.apply(&tenants);

    let port = tenants.port("mail").id();
    lab.nodes[1].run(move |networks| async move { networks.remove_tap(port).await.expect("it goes") });
    lab.apply_to(1, &Tenants::default());
    let links = lab.ip(1, "link");
    assert!(!links.contains("scpv") && !links.contains("PROMISC"), "{links}");
}
