#!/bin/busybox sh
# shellcheck shell=dash
# The initramfs of the guest: loads the drivers and switches to the root disk.
busybox mkdir /proc
busybox mount -t proc proc /proc
mount -t devtmpfs devtmpfs /dev
for module in virtio_pci virtio_blk virtio_net virtio_rng ext4 button evdev; do modprobe -q $module; done
mount -t ext4 /dev/vda2 /root
mount --move /dev /root/dev
exec switch_root /root /sbin/init
