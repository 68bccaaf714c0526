# For hardware.txt.

# guest_cd FILE: an ISO image whose boot sector is that of guest_disk, and prints "cd".
guest_cd() {
    mkdir -p cd && guest_disk cd.raw && head -c 512 cd.raw | LC_ALL=C sed 's/up\r$/cd\r/' >cd/boot.bin &&
        xorrisofs -quiet -V OTHER -b boot.bin -no-emul-boot -boot-load-size 1 -o "$1" cd && finished "$1"
}

# last_boot VM TEXT: whether the guest of guest_disk or guest_cd printed that when it last started.
last_boot() { scpctl vm log "$1" | grep -E '^(up|cd)' | tail -n 1 | grep "$2"; }

# logged VM TEXT: waits until the guest has printed that.
logged() { until scpctl vm log "$1" 2>/dev/null | grep -aq -- "$2"; do sleep 1; done; }

domain() { virsh dumpxml "$(virsh list --name)"; }
node_of_vm() { scpctl vm show "$1" | awk '$1 == "node" { print $2 }'; }
# tpms_made: how many new TPMs this server has set up. It fails if there is none.
tpms_made() { cat /var/log/swtpm/libvirt/qemu/*.log | grep -c 'Starting vTPM manufacturing'; }
tpm_has() { grep -rqaF "$1" /var/lib/libvirt/swtpm; }
has_2023_cas() { grep -aq 'Windows UEFI CA 2023' /run/scp/console/*.vars.fd; }
has_variables_in_memory() { ls /run/scp/console/*.vars.fd && ! ls /var/lib/libvirt/qemu/nvram/*; }

# lose_server: this server's guests end without warning, and it is cut off.
lose_server() { power_off && kill -9 $(cat /run/libvirt/qemu/scp-*.pid); }
