#!/bin/sh
# The first process of a guest that was installed on another hypervisor: no virtio drivers, no cloud-init.
export PATH=/bin:/sbin:/usr/bin:/usr/sbin HOME=/root

say() { echo "scp-guest: $*" >/dev/console; }

mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs devtmpfs /dev
mkdir -p /disk
hostname registry
while read -r module; do modprobe -q "$module" || say "module $module does not load"; done </etc/modules

until mount -t vfat -o sync LABEL=SCPGUEST /disk 2>/dev/null; do sleep 1; done
say "note: $(cat /disk/note 2>/dev/null)"

ip link set eth0 up
printf '#!/bin/sh\n[ "$1" != bound ] || echo "scp-guest: address $ip $(cat /sys/class/net/eth0/address)" >/dev/console\n' >/etc/udhcpc.sh
chmod 755 /etc/udhcpc.sh
udhcpc -i eth0 -b -t 3 -A 2 -s /etc/udhcpc.sh >/dev/null 2>&1 &

# Each event of the tablet is a line of six numbers. The last two are its kind (3: horizontal position) and its value.
until tablet=$(grep -l Tablet /sys/class/input/event*/device/name); do sleep 1; done
od -An -v -w24 -td4 "/dev/input/$(echo "$tablet" | cut -d/ -f5)" >/dev/console &

acpid -f -l /dev/null -c /etc/acpi >/dev/null 2>&1 &
say "ready: $(hostname) after $(cut -d' ' -f1 /proc/uptime) s"
exec init
