#!/bin/sh
# Applies a DHCP lease. udhcpc sets the variables.
# shellcheck disable=SC2154,SC2086
[ "$1" = bound ] || [ "$1" = renew ] || exit 0
[ -z "$mtu" ] || ip link set "$interface" mtu "$mtu"
ip address replace "$ip/$mask" dev "$interface"
set -- $staticroutes
while [ $# -ge 2 ]; do
    ip route replace "$1" via "$2" dev "$interface"
    shift 2
done
[ "$interface" = eth0 ] || exit 0
[ -z "$router" ] || ip route replace default via "${router%% *}" dev eth0
for server in $dns; do echo "nameserver $server"; done >/etc/resolv.conf
echo "scp-guest: address $ip" >/dev/console
touch /run/leased
