#!/bin/bash
# Runs inside the base system. Removes whatever identifies it or the build machine, and builds an initramfs for any hardware:
# one for the medium in /live, and one for the servers.
set -euo pipefail
rm -f /etc/ssh/ssh_host_* /etc/ssl/private/* /etc/ssl/certs/ssl-cert-snakeoil.pem /etc/hostname /etc/mailname /etc/hostid \
    /var/lib/systemd/{random-seed,credential.secret} /etc/{apt/apt.conf.d,dpkg/dpkg.cfg.d}/*mmdebstrap /etc/lvm/{archive,backup}/*
find /etc/ssl/certs -xtype l -delete
: >/etc/machine-id
ln -sf /etc/machine-id /var/lib/dbus/machine-id
echo GenerateName=yes >/etc/iscsi/initiatorname.iscsi
sed -i '/^ARRAY/d' /etc/mdadm/mdadm.conf
sed -i 's/ \[[^]]*\]//' /etc/apt/sources.list
echo 'RESET make-ssl-cert/hostname' | debconf-communicate >/dev/null
# Some mainboards share one SMBIOS UUID, and libvirt refuses to migrate between equal ones.
echo 'host_uuid_source = "machine-id"' >>/etc/libvirt/libvirtd.conf
ln -sf ../run/systemd/resolve/resolv.conf /etc/resolv.conf
echo LANG=C.UTF-8 >/etc/locale.conf
install -d -m 700 /root/.ssh
systemctl --quiet enable systemd-networkd

printf 'RESUME=none\nFSTYPE=ext4\n' >/etc/initramfs-tools/conf.d/scp
echo AMD64UCODE_INITRAMFS=early >>/etc/default/amd64-microcode
printf 'IUCODE_TOOL_INITRAMFS=early\nIUCODE_TOOL_SCANCPUS=no\n' >>/etc/default/intel-microcode
echo efivarfs >>/etc/initramfs-tools/modules
kernel=$(linux-version list)
mkdir /live
cp "/boot/vmlinuz-$kernel" /live/vmlinuz
# The medium activates no array or volume group: that would write to disks, and keep them busy.
mv /usr/share/initramfs-tools/hooks/{iscsi,lvm2,mdadm} /run
mkinitramfs -o /live/initrd.img "$kernel"
mv /run/{iscsi,lvm2,mdadm} /usr/share/initramfs-tools/hooks
dpkg --purge live-boot live-boot-initramfs-tools
[ -e "/boot/initrd.img-$kernel" ] || update-initramfs -c -k "$kernel"
