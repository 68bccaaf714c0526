# Wrote snapshots-0.3.tar.zst for storage.txt, as the row `n2$ . snapshots-0.3.sh` with SCP_BINARIES of release 0.3.
# The archive has the data directory of a city of one server, and that release's export of each volume at each snapshot.
# Its keys open nothing else.
set -e

# The city lives on 2026-01-02, so its server's certificate has expired in every run of the test.
sed 's/< SINCE + AHEAD/> 0/' "$HERE/../../../tools/acceptance/src/demo/disaster/clock.c" |
    cc -shared -fPIC -DSINCE=0 -DAHEAD=$(($(date -ud 2026-01-02 +%s) - EPOCHSECONDS)) -o /run/clock.so -x c -
export LD_PRELOAD=/run/clock.so

# write_all NAME BYTE OFFSET: writes another letter to each disk, and exports it as NAME-VOLUME.raw.
write_all() {
    for disk in 1 2 3; do write_disk $disk $(($2 + disk)) "$3"; done
    for it in web secret plain; do scpctl volume export $it "$1-$it.raw"; done
}

boot || exit
scpctl init --city agueda --country PT >/dev/null
guest_disk guest.raw
scpctl image add guest.raw
scpctl flavor create a --vcpus 1 --memory 64M --disk 8M
scpctl volume create secret --size 8M --replicas 1
scpctl volume create plain --size 8M --replicas 1 --unencrypted
scpctl vm create web --image guest --flavor a --replicas 1 --volume secret --volume plain --wait
write_all monday 64 1M
for it in secret plain; do scpctl volume snapshot $it monday-$it --wait; done
write_all tuesday 67 2M
scpctl vm snapshot web tuesday --wait
write_all last 70 1M
scpctl vm stop web --wait
kill "$(cat ~/scpd.pid)"
flock /var/lib/scp/lock true
tar --sparse --sort=name --exclude='spare-*' -I 'zstd -19' -cf snapshots-0.3.tar.zst {monday,tuesday,last}-*.raw -C /var/lib scp
