#!/bin/bash
# build.sh CACHE ISO DEB...: builds the installation medium for `cargo xtask iso`.
#
#   base.sh (cached) ─ generalize.sh (cached) ─ the platform and system/ ─▶ filesystem.squashfs: the installed system
#                                                                  live/ ─▶ installer.squashfs: on top of it, only on the medium
#
# An installation unpacks the first file, so it needs no network and runs no dpkg. live/main.py is the installer.
set -euo pipefail
# The mounts end with the namespace, so no later removal of a directory can follow one.
[ $$ = 1 ] || exec unshare --mount --uts --pid --fork --kill-child --mount-proc "$0" "$@"
umask 022
hostname localhost
mkdir -p "$1"
here=$(dirname "$(realpath "$0")") cache=$(realpath "$1") iso=$2 debs=("${@:3}")
work=$cache/work
root=$work/root tree=$work/tree
# The base is rebuilt at this age, for Debian's security updates.
BASE_DAYS_MAX=7

digest() { sha256sum | cut -c -12; }
inside() { env -i PATH=/usr/sbin:/usr/bin LANG=C.UTF-8 DEBIAN_FRONTEND=noninteractive SYSTEMD_OFFLINE=1 chroot "$root" "$@"; }
# Modes do not depend on the umask of the checkout.
copy() { cp -rT "$1" "$2" && chmod -R u=rwX,go=rX "$2"; }

# mount_root LOWER LAYER: the root sees none of this machine's disks.
mount_root() {
    mkdir -p "$2"/{root,work}
    mount -t overlay overlay -o "lowerdir=$1,upperdir=$2/root,workdir=$2/work" "$root"
    mount -t proc proc "$root/proc"
    mount --bind /dev/null "$root/proc/partitions"
    mount -t tmpfs tmpfs "$root/run"
}

build_cached_layers() {
    local deb needed
    needed=$(for deb in "${debs[@]}"; do dpkg-deb --field "$deb" Depends && dpkg-deb --field "$deb" Recommends; done |
        tr , '\n' | awk '$1 && $1 != "scpctl" { print $1 }' | LC_ALL=C sort -u | xargs)
    base=$cache/base-$(cat "$here/base.sh" - <<<"$needed" | digest)
    if [ -z "$(find "$base/finished" -mtime -$BASE_DAYS_MAX 2>/dev/null)" ]; then
        rm -rf "$cache"/base-*
        mkdir "$base"
        "$here/base.sh" "$base" "$needed"
        touch "$base/finished"
    fi
    generic=$base/generic-$(digest <"$here/generalize.sh")
    if [ ! -e "$generic/finished" ]; then
        rm -rf "$base"/generic-*
        mount_root "$base/root" "$generic"
        inside bash -c "$(cat "$here/generalize.sh")"
        mv "$root/live" "$generic"
        umount --recursive "$root"
        touch "$generic/finished"
    fi
}

install_platform() {
    copy "$here/system" "$work/system"
    echo "Version: $(dpkg-deb --field "${debs[0]}" Version)" >>"$work/system/DEBIAN/control"
    dpkg-deb --root-owner-group --build "$work/system" "$root/run/system.deb"
    cp "${debs[@]}" "$root/run"
    printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$root/usr/sbin/policy-rc.d"
    inside sh -c 'dpkg --force-unsafe-io --install /run/*.deb'
    # These services were enabled before the platform's preset existed.
    sed -n 's/^disable //p' "$here/../50-scpd.preset" | inside xargs systemctl --quiet preset
    inside systemctl --quiet enable scp-login-screen
    mkdir -p "$root/etc/issue.d"
    ln -s /run/scp-login-screen/issue "$root/etc/issue.d/scp.issue"
    rm -f "$root/usr/sbin/policy-rc.d" "$root"/var/cache/debconf/*-old
    find "$root/var/log" -type f -exec truncate --size 0 {} +
    if [ -s "$root/etc/machine-id" ] || grep -rlE -e '^-----BEGIN .*PRIVATE KEY' "$root"/{etc,root,var}; then
        echo "All servers would share a machine ID, or the keys above. Remove them in $here/generalize.sh." >&2
        exit 1
    fi
}

add_boot_loaders() {
    local efi=$tree/EFI/BOOT
    mkdir -p "$tree"/{EFI/debian,boot/grub} "$efi"
    cp -r "$here/grub.cfg" "$root/usr/lib/grub/i386-pc" "$tree/boot/grub"
    inside grub-mkimage -O i386-pc-eltorito -p /boot/grub biosdisk iso9660 >"$tree/boot/grub/bios.img"
    cp "$root/usr/lib/shim/shimx64.efi.signed" "$efi/BOOTX64.EFI"
    cp "$root/usr/lib/shim/mmx64.efi.signed" "$efi/mmx64.efi"
    # This is the signed GRUB for disks: the one for CDs cannot read a mirror, so it would miss an installed server.
    cp "$root/usr/lib/grub/x86_64-efi-signed/grubx64.efi.signed" "$efi/grubx64.efi"
    printf 'search --file --set=root /scp/installer.squashfs\nconfigfile /boot/grub/grub.cfg\n' >"$tree/EFI/debian/grub.cfg"
    mkfs.fat -C "$work/efi.img" 8192 >/dev/null
    mcopy -s -i "$work/efi.img" "$tree/EFI" ::
}

add_file_systems() {
    local live=$work/live rules
    mkdir -p "$live"/{usr/lib,etc/systemd/system,etc/udev/rules.d}
    copy "$here/live" "$live/usr/lib/scp-installer"
    mv "$live/usr/lib/scp-installer/scp-installer.service" "$live/etc/systemd/system"
    for rules in 64-md-raid-assembly 69-lvm; do ln -s /dev/null "$live/etc/udev/rules.d/$rules.rules"; done
    # udev starts mdmonitor for a new mirror, and its timers would start the rest of the system during the installation.
    ln -s /dev/null "$live/etc/systemd/system/mdmonitor.service"
    cp -r "$generic/live" "$tree/scp"
    umount --recursive "$root/proc" "$root/run"
    mksquashfs "$live" "$tree/scp/installer.squashfs" -quiet -no-progress
    mksquashfs "$root" "$tree/scp/filesystem.squashfs" -quiet -no-progress -comp zstd -Xcompression-level 3
    (cd "$tree/scp" && md5sum ./*.squashfs >md5sum.txt)
}

exec 9>"$cache/lock"
flock --nonblock 9 || { echo "Another build uses $cache. Repeat this one when it has ended." >&2 && exit 1; }
rm -rf "$work" "$iso.new"
mkdir -p "$root"
build_cached_layers
mount_root "$generic/root:$base/root" "$work/platform"
install_platform
add_boot_loaders
add_file_systems
xorriso -report_about SORRY -as mkisofs -r -J -V SCP-INSTALL -o "$iso.new" -partition_offset 16 \
    -b boot/grub/bios.img -no-emul-boot -boot-load-size 4 -boot-info-table \
    --grub2-boot-info --grub2-mbr "$root/usr/lib/grub/i386-pc/boot_hybrid.img" -append_partition 2 0xef "$work/efi.img" \
    -eltorito-alt-boot -e --interval:appended_partition_2:all:: -no-emul-boot "$tree"
mv "$iso.new" "$iso"
umount "$root"
rm -rf "$work"
