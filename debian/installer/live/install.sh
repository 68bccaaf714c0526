#!/bin/bash
# install.sh FILES plain|hash DISK...: erases the disks, and installs the medium's system with the files of that directory.
# Root's password is on standard input.
set -euo pipefail
files=$1 form=$2 disks=("${@:3}") medium=/run/live/medium/scp array=/dev/md0
IFS= read -r password
in_target() { chroot /target "$@"; }
release() {
    if mountpoint -q /target; then umount --recursive /target; fi
    if [ -e $array ]; then udevadm settle && mdadm --stop $array; fi
}
trap release EXIT

echo "2/5 Partitioning ${disks[*]}"
# 1 GiB holds the boot partitions, and leaves a margin for a slightly smaller replacement disk.
size_mib=$(($(blockdev --getsize64 "${disks[@]}" | sort -n | head -n 1) / 1048576 - 1024))
# shellcheck source=/dev/null
. /usr/libexec/scp-system/disks.sh
type=linux members=()
[ ${#disks[@]} = 1 ] || type=raid
for disk in "${disks[@]}"; do
    erase_and_partition "$disk" "$size_mib" $type
    members+=("$(partition "$disk" 3)")
done
root=${members[0]}
if [ $type = raid ]; then
    root=$array
    # A new RAID 1 needs no resync: the file system reads only blocks that it has written to both disks.
    # With the home host "any", the prebuilt initramfs assembles the array without knowing its UUID.
    mdadm --quiet --create $array --run --level=1 --raid-devices=2 --metadata=1.2 --bitmap=internal --assume-clean \
        --homehost=any --name=0 "${members[@]}"
fi
mkfs.ext4 -q -F "$root"
udevadm trigger --settle "$root"
uuid=$(blkid --probe --output value --match-tag UUID "$root")
mount --mkdir -t ext4 "$root" /target

echo "3/5 Copying the system"
# A serial console reports no width, which would hide the progress bar.
[ "$(stty -F /dev/tty size)" != "0 0" ] || stty -F /dev/tty rows 24 cols 80
unsquashfs -quiet -force -dest /target $medium/filesystem.squashfs

echo "4/5 Configuring the server, and generating its keys"
for dir in dev proc sys run; do mount --rbind /$dir /target/$dir; done
cp -r "$files/." /target
echo "UUID=$uuid / ext4 errors=remount-ro 0 1" >/target/etc/fstab
[ $type != raid ] || mdadm --detail --brief $array >>/target/etc/mdadm/mdadm.conf
options=()
[ "$form" = plain ] || options=(--encrypted)
in_target chpasswd "${options[@]}" <<<"root:$password"
systemd-id128 new >/target/etc/machine-id
in_target ssh-keygen -A >/dev/null
(umask 077 && echo "InitiatorName=iqn.1993-08.org.debian:01:$(systemd-id128 new)" >/target/etc/iscsi/initiatorname.iscsi)
# setupcon keeps the image's US keymap if that is newer than the settings, as it seems to be when the server's clock is behind.
rm -f /target/etc/console-setup/cached_*.kmap.gz
in_target setupcon --save-only

echo "5/5 Installing the boot loader"
in_target scp-boot-disks register
in_target update-grub
grep -q "root=UUID=$uuid" /target/boot/grub/grub.cfg || { echo "GRUB has not found the new system."; exit 1; }
# The medium's menu starts a system that has this file, so it is written last.
sync --file-system /target
touch /target/boot/grub/scp-installed
umount --recursive /target
echo "The installation is complete."
