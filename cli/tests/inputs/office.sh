# For office.txt.

# office_ssh COMMAND…: on the VM files, straight through the LAN.
office_ssh() { ssh -i me -o ConnectTimeout=30 -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=error root@10.77.0.25 "$@"; }

node_of() { scpctl vm show "$1" --output json | grep -A2 '"node"' | field name; }

# Whether a router of this server sends broadcasts to another server.
floods() { ip -all netns exec bridge fdb show | grep '^00:00:00:00:00:00'; }

# shared_address ADDRESS: whether this server floods, has it as shared, and pins it to no MAC. Its rules and pins are left in a file.
shared_address() {
    floods && ip -all netns exec sh -c 'ip neigh show nud permanent; nft list sets bridge | grep -A2 "set shared"' >pinned &&
        grep -wF "$1" pinned && ! grep -F "$1 dev" pinned
}
