# Functions of the tables tunnels.txt and wireguard.txt.

# no_wireguard: breaks `wg` on this server only.
no_wireguard() { [ ! -e /usr/bin/wg ] || mount --bind /bin/false /usr/bin/wg; }

# start_ovs: the daemons of Open vSwitch, as their package would start them.
start_ovs() {
    mkdir /run/openvswitch && ovsdb-tool create /run/openvswitch/conf.db &&
        ovsdb-server /run/openvswitch/conf.db --remote=punix:/run/openvswitch/db.sock --pidfile --detach &&
        ovs-vsctl --no-wait init && ovs-vswitchd --pidfile --detach
} >>"$HOME/ovs.log" 2>&1
