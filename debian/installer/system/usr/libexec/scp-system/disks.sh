# shellcheck shell=bash
# The layout of a system disk: 1 holds GRUB for BIOS, 2 is the EFI partition, 3 is the root or a member of its mirror.

# partition DISK NUMBER: prints the partition's device.
partition() { if [[ $1 = *[0-9] ]]; then echo "$1p$2"; else echo "$1$2"; fi; }

# erase_and_partition DISK ROOT_MIB linux|raid
erase_and_partition() {
    # Partitions come first: an old RAID signature at the end of one would otherwise remain.
    lsblk --noheadings --list --paths --output NAME "$1" | tac | xargs -n 1 wipefs --quiet --all
    sfdisk --quiet --lock --wipe always --wipe-partitions always "$1" <<END
label: gpt
size=1MiB, type=21686148-6449-6E6F-744E-656564454649, name=scp-bios
size=512MiB, type=uefi, name=scp-efi
size=$2MiB, type=$3, name=scp-system
END
    udevadm wait --settle --timeout=180 "$(partition "$1" 2)" "$(partition "$1" 3)"
    mkfs.fat -F 32 -s 1 "$(partition "$1" 2)" >/dev/null
}
