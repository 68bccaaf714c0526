#!/bin/bash
# image.sh PACKAGE...: builds debian.qcow2 in the current directory. It is Debian 12 with cloud-init, like the official cloud image,
# and has these packages too, because the test servers reach no mirror. Run it with `unshare --mount`.
set -euo pipefail

BOOT_MIB=96
ROOT_MIB=2560

packages=("$@" systemd-sysv udev dbus linux-image-cloud-amd64 cloud-init cloud-guest-utils ifupdown netbase openssh-server sudo
    e2fsprogs libnss-myhostname)
mmdebstrap --mode=root --variant=minbase --format=directory --include="${packages[*]}" \
    --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' bookworm root

# Each example enables the services that it needs. The others would only slow down an emulated guest.
chroot root systemctl disable apache2 mariadb tomcat10 apt-daily.timer apt-daily-upgrade.timer phpsessionclean.timer e2scrub_reap
echo 'datasource_list: [NoCloud]' >root/etc/cloud/cloud.cfg.d/90-datasource.cfg
echo 'ssh_genkeytypes: [ed25519]' >root/etc/cloud/cloud.cfg.d/90-ssh.cfg
echo '/dev/vda2 / ext4 defaults 0 1' >root/etc/fstab
rm root/etc/ssh/ssh_host_*
: >root/etc/resolv.conf
: >root/etc/hostname

# A FAT partition with the boot loader and the kernel, and the root file system.
truncate --size $((1 + BOOT_MIB + ROOT_MIB))M disk
printf '%s\n' "1MiB,${BOOT_MIB}MiB,e,*" ',,L' | sfdisk --quiet disk
dd if=/usr/lib/syslinux/mbr/mbr.bin of=disk conv=notrunc status=none
mkfs.fat -F 16 --offset 2048 disk $((BOOT_MIB * 1024))
printf '%s\n' 'SERIAL 0 115200' 'DEFAULT debian' 'LABEL debian' 'KERNEL vmlinuz' 'INITRD initrd' \
    'APPEND root=/dev/vda2 console=ttyS0,115200 quiet random.trust_cpu=on tsc=unstable systemd.default_timeout_start_sec=600' >syslinux.cfg
mcopy -i disk@@1M root/vmlinuz ::vmlinuz
mcopy -i disk@@1M root/initrd.img ::initrd
mcopy -i disk@@1M syslinux.cfg ::syslinux.cfg
syslinux --offset $((1 << 20)) --install disk
mke2fs -q -F -t ext4 -d root -E offset=$(((1 + BOOT_MIB) << 20)) disk ${ROOT_MIB}M

qemu-img convert -c -O qcow2 disk unfinished
mv unfinished debian.qcow2
rm -r --one-file-system root disk syslinux.cfg
