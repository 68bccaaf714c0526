#!/bin/bash
# base.sh DIR PACKAGES: installs Debian 13 with the platform's dependencies in DIR/root. build.sh caches the result.
# apt's sources are mmdebstrap's defaults, so the servers get Debian's public mirrors and none of this machine's settings.
set -euo pipefail
packages=(
    systemd-sysv systemd-resolved systemd-timesyncd libpam-systemd libnss-myhostname dbus udev apparmor login logrotate
    linux-image-amd64 initramfs-tools busybox mdadm lvm2 thin-provisioning-tools open-iscsi
    # Without grub-pc and grub-efi-amd64, which exclude each other and know one EFI partition: scp-boot-disks installs GRUB.
    grub2-common grub-pc-bin grub-efi-amd64-bin grub-efi-amd64-signed shim-signed efibootmgr dosfstools fdisk
    amd64-microcode intel-microcode firmware-linux-free firmware-bnx2 firmware-bnx2x firmware-qlogic firmware-realtek
    firmware-intel-misc firmware-misc-nonfree
    openssh-server console-setup kbd bash-completion curl ethtool iputils-ping jq less libvirt-clients nano netbase pciutils procps
    # The installer's own needs.
    live-boot openssl python3 squashfs-tools whiptail
)
# shellcheck disable=SC2016 # mmdebstrap passes the root to each hook.
INITRD=No mmdebstrap --mode=root --variant=minbase --format=directory --components=main,non-free-firmware \
    --dpkgopt=force-unsafe-io --include="${packages[*]} $2" \
    --essential-hook='mkdir -p "$1/etc/postgresql-common/createcluster.d"' \
    --essential-hook='echo "create_main_cluster = false" >"$1/etc/postgresql-common/createcluster.d/scp.conf"' \
    trixie "$1/root"
