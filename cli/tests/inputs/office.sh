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

# moved_in_image FILE: the guest of $FOREIGN_OVA, with moved-in.sh, this machine's keepalived, and a web server's 100 MiB.
moved_in_image() {
    mkdir -p www/cgi-bin added/etc && head -c 1M /dev/urandom >www/block && cp moved-in.sh added || return
    printf '#!/bin/sh\necho\nfor n in $(seq 100); do echo $n && cat ../block; done\n' >www/cgi-bin/large && chmod +x www/cgi-bin/large
    printf '::once:/bin/sh /moved-in.sh\n' >added/etc/inittab
    # Debian 13's keepalived does not start without the file of its build options.
    tar -chf software.tar www /usr/sbin/keepalived $(dpkg -L keepalived | grep config-opts) $(ldd /usr/sbin/keepalived | grep -o '/[^ ]*') &&
        tar -xf "$FOREIGN_OVA" && qemu-img convert registry-disk1.vmdk "$1" && mcopy -i "$1@@1M" ::initrd . &&
        (cd added && find . | cpio --quiet --create --format=newc | gzip) >>initrd &&
        mcopy -o -i "$1@@1M" initrd software.tar :: && finished "$1"
}

# move_in NAME NUMBER SERVER: a VM of that image on that server.
move_in() {
    local others=$(printf '%s\n' n1 n2 n3 | grep -v "$3")
    for it in $others; do scpctl node cordon "$it" || return; done
    scpctl vm create "$1" --image moved-in --flavor roomy --disk-bus sata --nic-model e1000e --replicas 3 --allow tcp:80 \
        --network default --network lan --address "10.200.0.$2,192.168.8.$2" --wait || return
    for it in $others; do scpctl node uncordon "$it" || return; done
}

# master_is NUMBER: for this desktop and for the VM third, at both shared addresses and at the floating IP.
master_is() {
    for it in {,'192.168.8.23/cgi-bin/get?'}{10.77.0.201,192.168.8.25} '192.168.8.23/cgi-bin/get?10.200.0.50'; do
        [ "$(curl -sm 2 "http://$it")" = "$1" ] || return
    done
}

signal_vm() { kill "-$1" "$(cat /run/libvirt/qemu/scp-"$(scpctl vm show "$2" --output json | field id)"*.pid)"; }

# is_large_file: whether standard input is the digest of the 100 MiB.
is_large_file() { grep -Fx "$(cd www/cgi-bin && ./large | tail -c +2 | md5sum)"; }

# fetches NUMBER ADDRESS: whether that VM gets the 100 MiB from there intact.
fetches() { curl -sS "http://192.168.8.$1/cgi-bin/digest?$2" | is_large_file; }
