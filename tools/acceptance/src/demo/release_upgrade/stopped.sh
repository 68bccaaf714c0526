# The scenes of `demo stopped-upgrade`, which follow "From releases 0.1 to 0.3" in docs/operating/upgrade.md. steps.sh reads this file.

# play_stopped COMMIT SCPD: the release's commit, and the path of its program.
play_stopped() {
    pack "$@"
    scenes found store_data check_refusal stop_and_install check_processes check_data check_changes count_checks
}

# The guest counts its starts on its disk.
store_data() {
    printf '%s\n' '#!/bin/sh' 'echo >>/disk/starts && sync' 'echo "start number $(wc -l </disk/starts)" >/dev/console' >counter.sh
    scpctl image add guest.qcow2 --name guest --wait
    scpctl vm create counter --image guest --flavor tiny --user-data counter.sh

    head -c 2M /dev/urandom >noise.raw
    touch -d '1 hour ago' noise.raw
    scpctl image add noise.raw --wait
    scpctl volume create noise --from-image noise --wait

    scpctl db create ledger --engine postgres --memory 256MiB --storage 1GiB --public | awk '$1 == "password" { print $2 }' >ledger.password
    eventually ledger_address >ledger-address
    eventually ledger -c 'CREATE TABLE IF NOT EXISTS entries AS SELECT generate_series(1, 1000) AS number'

    mkdir -p site && echo hello >site/index.html
    scpctl app push site --name site --memory 128MiB

    eventually has_started 1
    eventually has_noise
    eventually has_entries 1000
}

ledger_address() { json db show ledger | jq -er .public.address; }
has_started() { [ "$(scpctl vm log counter | grep -ao 'start number [0-9]*' | tail -1)" = "start number $1" ]; }
has_noise() { rm -f noise.img && scpctl volume export noise noise.img && cmp noise.img noise.raw; }
has_entries() { [ "$(ledger -c 'SELECT count(*) FROM entries')" = "$1" ]; }

is_refused() { ! on n2 dpkg --install packages/scpd_2.deb &>refusal && grep 'systemctl stop scpd' refusal; }
check_refusal() {
    expect 'the package refuses a running server, and prints the steps' is_refused
    expect 'the release is still installed' has $'scpd\t1' on n2 dpkg-query -W scpd
    eventually status_is '.nodes_up == 3 and .level == 3'
}

stop_and_install() {
    local server
    for server in "${SERVERS[@]}"; do on "$server" systemctl stop scpd; done
    for server in "${SERVERS[@]}"; do on "$server" bash "$0" platform_processes >"$server.old-processes"; done
    for server in "${SERVERS[@]}"; do on "$server" dpkg --install packages/{scpctl,scpd}_2.deb; done
    eventually status_is '.nodes_up == 3 and .level > 4'
}

# On a server: the id and the arguments of each of its processes that runs scpd, also a replaced one.
platform_processes() {
    local process
    for process in /proc/[0-9]*; do
        if [ "$process/ns/uts" -ef /proc/self/ns/uts ] && [[ $(readlink "$process/exe") == /usr/bin/scpd* ]]; then
            echo "${process#/proc/} $(tr '\0' ' ' <"$process/cmdline")"
        fi
    done
}

has_no_old_process() {
    on "$1" bash "$0" platform_processes >"$1.processes" && ! grep -Fxf "$1.old-processes" "$1.processes" >&2
}
check_processes() {
    local server
    expect 'replicas of the release outlived its scpd' grep -q volume-store n{1,2,3}.old-processes
    for server in "${SERVERS[@]}"; do
        expect "no process of the release remains on $server" eventually has_no_old_process "$server"
    done
}

check_data() {
    expect 'the volume has its contents' eventually has_noise
    expect 'the database has its rows' eventually has_entries 1000
    expect 'the VM has kept running' eventually has_started 1
}

restart_counter() { scpctl vm shutdown-timeout counter 30s && scpctl vm stop counter --wait && scpctl vm start counter; }
check_changes() {
    expect 'the database accepts a row' eventually ledger -c 'INSERT INTO entries SELECT 1001 EXCEPT SELECT number FROM entries'
    expect 'it has that row too' eventually has_entries 1001
    expect 'the VM is stopped and started' restart_counter
    expect 'it starts from the disk that it has written' eventually has_started 2
    expect 'the city survives the loss of a server' eventually status_is '.survives >= 1'
}
