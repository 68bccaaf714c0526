# For fairness.txt.

# small_system_disk SIZE: before scpd starts.
small_system_disk() { mke2fs -q -t ext4 -m 0 ~/system.img "$1" >/dev/null && mkdir -p /var/lib/scp && mount -o loop,noinit_itable ~/system.img /var/lib/scp; }

# has_free MIB: whether the system disk has that much free space.
has_free() { local mib && mib=$(df --output=avail -m /var/lib/scp | tail -1) && echo "free $mib MiB" && ((mib >= $1)); }

# as_greedy WORDS…: scpctl, as a member of the project greedy.
as_greedy() { as_user greedy.token --project greedy "$@"; }

# noise FILE MIB: a disk that neither compresses nor has holes.
noise() { head -c "${2}M" /dev/urandom >"$1" && printf '\0\0' | dd of="$1" bs=1 seek=510 conv=notrunc status=none && finished "$1"; }

# put_package OPTIONS…: uploads small.raw as that member, with curl. It replaces its shell, so that its pid is known.
put_package() {
    exec curl -sS --cacert ca.pem -H "Authorization: Bearer $(cat greedy.token)" -T small.raw "$@" \
        "https://10.77.0.11:8443/v1/packages/$(cat /proc/sys/kernel/random/uuid)?name=slow&project=greedy"
}

# beside_trickles COMMAND…: runs it while that project has more uploads of 10 KiB/s than it may.
beside_trickles() {
    local pids=() status
    for _ in $(seq 13); do
        put_package --limit-rate 10k >>trickles 2>&1 &
        pids+=($!)
    done
    soon has_text overloaded cat trickles && "$@"
    status=$?
    kill "${pids[@]}" 2>/dev/null
    return $status
}

# push_page TEXT: a new release of the default project's application.
push_page() { mkdir -p quiet && echo "$1" >quiet/index.html && scpctl app push quiet --instances 1 --shared '' && page "$1" https://quiet.apps.internal/; }

# file_of PROJECT PATTERN: the id of the first file whose row matches.
file_of() { scpctl project files "$1" | grep -m1 -- "$2" | awk '{ print $NF }'; }
