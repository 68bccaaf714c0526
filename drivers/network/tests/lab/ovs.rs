//! Open vSwitch on a test server: with the kernel's datapath if its module is loaded, and otherwise in userspace.

use std::path::Path;

use scp_network::OvsOptions;

use super::{Lab, until};

const VSWITCHD: &str = "ovs-vswitchd --pidfile --detach --log-file=/run/openvswitch/log";

pub fn is_userspace() -> bool {
    !Path::new("/sys/module/openvswitch").exists()
}

impl Lab {
    /// Starts the daemons, as their package would.
    pub fn start_ovs(&self, node: usize) {
        for command in [
            "mkdir /run/openvswitch",
            "ovsdb-tool create /run/openvswitch/conf.db",
            "ovsdb-server /run/openvswitch/conf.db --remote=punix:/run/openvswitch/db.sock --pidfile --detach",
            "ovs-vsctl --no-wait init",
            VSWITCHD,
        ] {
            self.on_server(node, command);
        }

        if is_userspace() {
            self.move_address_to_bridge(node);
        }
    }

    /// The userspace datapath sends tunnel packets through a bridge of its own that has the server's address.
    fn move_address_to_bridge(&self, node: usize) {
        let address = self.nodes[node].address;
        self.on_server(
            node,
            "ovs-vsctl add-br br-phy -- set bridge br-phy datapath_type=netdev -- add-port br-phy eth0",
        );

        for words in [
            "address flush dev eth0",
            "link set eth0 arp off",
            &format!("address add {address}/24 dev br-phy"),
            "link set br-phy up",
        ] {
            self.ip(node, words);
        }

        // Turn off offloading at the switch, so that frames have checksums and fit the MTU, as on a real cable.
        self.switch().says(&format!("ethtool -K n{} tx off", node + 1));
        self.greet_servers(node);
    }

    /// Pings all servers, because the userspace datapath drops tunnel packets until it has seen their destination's ARP reply.
    fn greet_servers(&self, node: usize) {
        self.ip(node, "neigh flush all");
        for other in self.nodes.iter().map(|it| it.address.to_string()) {
            until("the servers reach each other", || self.server(node).pings(&other));
        }
    }

    /// Restarts the server's driver with this back end.
    pub fn select_ovs(&mut self, node: usize, options: Option<OvsOptions>) {
        self.nodes[node].config.ovs = options;
        self.nodes[node].restart();
    }

    /// Kills `ovs-vswitchd` and starts it again, which loses its flows.
    pub fn crash_ovs(&self, node: usize) {
        let pid = self.on_server(node, "cat /run/openvswitch/ovs-vswitchd.pid");
        self.on_server(node, &format!("kill -9 {}", pid.trim()));

        // Retry the start, because the killed daemon holds the lock on its pid file until its last thread exits.
        let server = &self.servers.servers[node];
        until("ovs-vswitchd starts again", || {
            let mut words = VSWITCHD.split(' ');
            let command = server.command(words.next().expect("a program"));
            scp_servers::run(command.expect("the server is on").args(words)).is_ok()
        });
        self.greet_servers(node);
    }
}
