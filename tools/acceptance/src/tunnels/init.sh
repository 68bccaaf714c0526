#!/bin/sh
# The first process of the guest: makes the host's files its root, with changes in memory, and runs the kernel's `job`.
set -e
mount -t proc proc /proc
while read -r module; do modprobe "$module"; done </etc/modules
mkdir /host /changes /new
mount -t 9p -o ro,trans=virtio,version=9p2000.L,cache=loose,msize=512000 host /host
mount -t tmpfs tmpfs /changes
mkdir /changes/upper /changes/work
mount -t overlay -o lowerdir=/host,upperdir=/changes/upper,workdir=/changes/work overlay /new
mount -t proc proc /new/proc
mount -t sysfs sysfs /new/sys
mount -t devtmpfs devtmpfs /new/dev
ln -s /proc/self/fd /new/dev/fd
ln -s fd/0 /new/dev/stdin
mount -t tmpfs -o mode=755 tmpfs /new/run
mount -t tmpfs tmpfs /new/tmp
mkdir -p /new/usr/lib/modules /new/var/tmp/scp-servers
# The tests would take the host's running servers for leftovers of their own.
mount -t tmpfs tmpfs /new/var/tmp/scp-servers
# shellcheck disable=SC2154 # The kernel passes its unknown parameters as variables.
mount --bind "/new$modules" /new/usr/lib/modules
export PATH=/usr/sbin:/usr/bin
# shellcheck disable=SC2154
exec /bin/busybox switch_root /new /bin/sh -c \
    "busybox ip link set lo up; modprobe -a br_netfilter tun; sh $job; busybox poweroff -f"
