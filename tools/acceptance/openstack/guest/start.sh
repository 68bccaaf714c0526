#!/bin/sh
# Starts the guest: DHCP on each card, then host name, SSH key and user data from the city's metadata service, then SSH.
export PATH=/bin:/sbin:/usr/bin:/usr/sbin HOME=/root

mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t tmpfs tmpfs /run
mkdir -p /dev/pts /etc/dropbear /root/.ssh
mount -t devpts devpts /dev/pts
acpid -f -l /dev/null -c /etc/acpi >/dev/null 2>&1 &
# Clients of the console's log expect some lines.
dmesg | head -n 20

ip link set lo up
for card in /sys/class/net/eth*; do
    card=${card##*/}
    ip link set "$card" up
    udhcpc -f -i "$card" -T 1 -A 1 -O mtu -O staticroutes -p "/run/udhcpc.$card.pid" -s /etc/lease.sh >/dev/null 2>&1 &
done

metadata() { wget -q -O - "http://169.254.169.254/latest/$1" 2>/dev/null; }

configure() {
    until [ -e /run/leased ] && name=$(metadata meta-data/local-hostname); do sleep 1; done
    hostname "$name"
    metadata meta-data/public-keys/0/openssh-key >/root/.ssh/authorized_keys
    dropbearkey -t ed25519 -f /run/host.key >/dev/null 2>&1
    dropbear -s -r /run/host.key
    if metadata user-data >/run/user-data && head -c 2 /run/user-data | grep -q '^#!'; then sh /run/user-data; fi
    echo "scp-guest: ready: $name after $(cut -d' ' -f1 /proc/uptime) s"
}

# In the background, so that the power button and the console's login work without a network.
configure >/dev/console 2>&1 &
