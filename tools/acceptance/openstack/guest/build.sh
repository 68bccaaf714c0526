#!/bin/bash
# Builds the guest of the OpenStack tests from the guest of the other tests: build.sh GUEST.qcow2, in an empty directory.
# The result, cloud.qcow2, has the same kernel and programs, but runs from a writable ext4 partition.
set -euo pipefail
sources=$(dirname "$0")
boot=disk.raw@@1M

qemu-img convert -O raw "$1" disk.raw
mcopy -i $boot ::initrd initrd
mkdir root
zstd -dc initrd | cpio --quiet --extract --directory root

# The initramfs only mounts the root file system.
mkdir -p early/{bin,dev,etc,lib,root}
cp root/bin/busybox early/bin/
cp root/etc/modules early/etc/
cp -r root/lib/modules early/lib/
install "$sources/early.sh" early/init
(cd early && find . | cpio --quiet --create --format=newc --owner=0:0) >initrd
cat >syslinux.cfg <<END
DEFAULT guest
LABEL guest
  KERNEL vmlinuz
  INITRD initrd
  APPEND console=ttyS0,115200 quiet panic=-1 random.trust_cpu=on tsc=unstable no_timer_check mitigations=off cryptomgr.notests
END
mcopy -o -i $boot initrd syslinux.cfg ::

rm root/init
mkdir -p root/{mnt,run,tmp}
ln -s /run root/var/run
for program in /usr/bin/curl /bin/lsblk; do
    for file in $program $(ldd $program | grep -o '/[^ ]*'); do install -D "$file" "root$file"; done
done
install "$sources/start.sh" "$sources/lease.sh" root/etc/
echo '::sysinit:/etc/start.sh' >>root/etc/inittab
# The only user is root, so sudo has nothing to change.
printf '#!/bin/sh\nexec "$@"\n' | install /dev/stdin root/usr/bin/sudo

truncate --size 160M disk.raw
echo 'start=64MiB, type=linux' | sfdisk --quiet --append disk.raw
mke2fs -q -t ext4 -b 4096 -E offset=$((64 << 20)) -d root disk.raw 96M
qemu-img convert -c -O qcow2 disk.raw cloud.qcow2
rm -r root early disk.raw initrd syslinux.cfg
