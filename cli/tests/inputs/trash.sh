# For trash.txt. Its VM runs on n1.

# write_disk NUMBER BYTE OFFSET: 512 times that byte, through the guest's own device.
write_disk() {
    local domain && domain=$(virsh list --name)
    local alias && alias=$(virsh dumpxml "$domain" | sed -n "/<disk .*'network'/,/<.disk>/s/.*alias name='\(.*\)'.*/\1/p" | sed -n "$1p")
    virsh qemu-monitor-command --hmp "$domain" "qemu-io -d /machine/peripheral/$alias/virtio-backend \"write -P $2 $3 512\""
}

# letters VOLUME: the first bytes of its second and third MiB.
letters() {
    rm -f exported && scpctl volume export "$1" exported --quiet || return
    echo "$1 has $(for mib in 1 2; do dd if=exported bs=1 skip="${mib}M" count=2 status=none; done | tr -d '\0') ."
}

# numbers DATABASE NAME: the rows of its table, as the user and with the password that it was created with.
numbers() {
    case $1 in
        pg) PGPASSWORD=$(cat pg.password) scpctl db connect "$2" -- -qAtc "${3:-SELECT n FROM t ORDER BY n}" ;;
        my) MYSQL_PWD=$(cat my.password) scpctl db connect "$2" -- -BNe "${3:-SELECT n FROM t ORDER BY n}" ;;
    esac | xargs
    return "${PIPESTATUS[0]}"
}

# Whether this server runs no storage daemon and has no database mounted.
is_dormant() {
    local file
    for file in /run/scp/volumes/*/copy.pid; do
        [ -s "$file" ] && [ -d "/proc/$(cut -d' ' -f1 "$file")" ] && return 1
    done
    ! grep -q ' /run/scp/databases/.*/data ' /proc/mounts
}

# A size that each server can give once, and not twice.
most_of_a_disk() { echo "$(scpctl node show n1 --output json | jq '.offered.disk_mib * 0.6 | floor')MiB"; }

# connect_as_guest VM SHARE: holds a connection from the VM's address to the share, as its NFS client would. A boot sector has none.
connect_as_guest() {
    local from && from=$(scpctl vm show "$1" --output json | jq -r '.addresses[0]')
    local to && to=$(scpctl share show "$2" --output json | jq -r .share.address)
    local router && router=$(ip netns list | grep -om1 '^scp-router-[0-9]*')
    ip -n "$router" address add "$from/32" dev lo && ip -n "$router" link set lo up || return
    ip netns exec "$router" python3 -c "
import socket, time
held = socket.create_connection(('$to', 2049), source_address=('$from', 0))
time.sleep(20)" >/dev/null 2>&1 &
}
