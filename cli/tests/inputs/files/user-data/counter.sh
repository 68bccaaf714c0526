#!/bin/sh
# Writes a counter to the boot disk and then to the second disk, and appends lines to a file that it never syncs.
say() { echo "$*" >/dev/console; }
get() { dd if="$1" bs=512 skip="$2" count=1 2>/dev/null | tr -d '\0'; }
put() { echo "$3" | dd of="$1" bs=512 seek="$2" conv=sync,notrunc,fsync 2>/dev/null; }
until [ -b /dev/vdc ]; do sleep 0.2; done
n=$(get /dev/vda 140000)
say "found ${n:-nothing} $(get /dev/vdc 20000) on the disks"
echo 0 >/proc/sys/vm/dirty_writeback_centisecs
# Only the first start has a guest agent.
[ -n "$n" ] || { mke2fs /dev/vdc 8192 && qemu-ga -d -p /dev/vport*p1 -t /run -f /run/qemu-ga.pid; }
mkdir /data && mount -t ext4 /dev/vdc /data
while n=$((n + 1)); do put /dev/vda 140000 $n && put /dev/vdc 20000 $n; usleep 20000; done &
while line=$((line + 1)); do echo $line >>/data/lines && say "line $line"; usleep 300000; done &
