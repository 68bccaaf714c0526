#!/bin/sh
# The first process of the guest on the installation CD, and of what that installs. It prints what it finds.
export PATH=/bin:/sbin:/usr/bin:/usr/sbin HOME=/root

say() { echo "scp-guest: $*" >/dev/console; }

mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs devtmpfs /dev
mkdir -p /cd
while read -r module; do modprobe -q "$module"; done </etc/modules
until [ -b /dev/sda ]; do sleep 0.1; done

if grep -q from=cd /proc/cmdline; then
    until mount -t iso9660 -o ro /dev/sr0 /cd 2>/dev/null; do sleep 0.2; done
    if findfs LABEL=SCPGUEST >/dev/null 2>&1; then
        say "rescue system"
    else
        # The rest of the disk is unused, and emulated SATA is slow.
        dd if=/cd/disk.raw of=/dev/sda bs=1M count=24 conv=fsync 2>/dev/null && say "installed"
    fi
    umount /cd
else
    say "booted from $(findfs LABEL=SCPGUEST)"
fi

# Each boot leaves a UEFI variable behind.
variables=/sys/firmware/efi/efivars
if mount -t efivarfs efivarfs $variables 2>/dev/null; then
    found=$(ls $variables | grep -c ^Scp)
    printf '\7\0\0\0yes' >"$variables/Scp$found-0c1e5f0a-7d1b-4c55-9a0e-5c9d3b1f2a77"
    say "secure boot $(cat $variables/SecureBoot-* | tail -c 1 | od -An -tu1 | tr -d " "), variables of $found boots"
fi

# tpm LENGTH COMMAND HANDLES PARAMETERS: in hexadecimal, with the owner's empty password. Prints the response.
tpm() { { echo "8002 000000$1 00000$2 40000001 $3 00000009 40000009 0000 00 0000 $4" | tr -d ' ' | xxd -r -p >&3; cat <&3; } 3<>/dev/tpm0; }

# Each boot replaces 8 bytes in the TPM's memory: NV_DefineSpace, NV_Read, NV_Write.
if [ -c /dev/tpm0 ]; then
    tpm 2d 12a "" "0000 000e 01000001 000b 00020002 0000 0008" >/dev/null
    found=$(tpm 23 14e 01000001 "0008 0000" | tail -c +17 | head -c 8)
    number=${found#tpm-key}
    tpm 2b 137 01000001 "0008 $(printf 'tpm-key%d' $((number + 1)) | xxd -p) 0000" >/dev/null
    say "the TPM has ${found:-nothing}"
fi

ip link set eth0 up
printf '#!/bin/sh\n[ "$1" != bound ] || echo "scp-guest: address $ip" >/dev/console\n' >/etc/udhcpc.sh
chmod 755 /etc/udhcpc.sh
udhcpc -i eth0 -b -t 3 -A 2 -s /etc/udhcpc.sh >/dev/null 2>&1 &

# The label of the CD, whenever it changes.
while sleep 1; do
    label=$(dd if=/dev/sr0 bs=8 skip=4101 count=1 2>/dev/null | tr -d ' ')
    [ "$label" = "$known" ] || say "CD ${label:-ejected}"
    known=$label
done &

acpid -f -l /dev/null -c /etc/acpi >/dev/null 2>&1 &
say "ready after $(cut -d' ' -f1 /proc/uptime) s"
exec init
