# For the VM web, which runs files/user-data/counter.sh and has the second disk data.

field() { grep -m1 "\"$1\"" | cut -d'"' -f4; }
volume_id() { scpctl volume show "$1" --output json | field id; }
stored_file() { find /var/lib/scp -name "$(scpctl image show "$1" --output json | field digest).img" 2>/dev/null | grep -m1 .; }
# Publishing gives a snapshot a file, and leaves it in the replicas.
give_file() { scpctl image set "$1" --public --wait && scpctl image set "$1" --public=false && eventually stored_file "$1"; }
image_file() { ls "$1.raw" 2>/dev/null || stored_file "$1" || { give_file "$1" >/dev/null && stored_file "$1"; }; }
sector() { dd if="$(image_file "$1")" bs=512 skip="$2" count=1 status=none | tr -d '\0'; }
counters() { echo "$(sector "$1-web" 140000) $(sector "$1-data" 20000)"; }

# fits SNAPSHOT: the boot disk's counter is the other disk's, or one ahead.
fits() { local a b && read -r a b < <(counters "$1") && echo "counters $a $b" && [ "$b" -gt 0 ] && [[ $((a - b)) == [01] ]]; }

# The last line that the guest has written to its file system; from the log's file, because scpd may be dead.
last_line() { cat /var/lib/scp/compute/vms/*/*/console.log | grep -ao '^line [0-9]*' | tail -n 1 | cut -d' ' -f2; }
has_more_than() { [ "$(last_line)" -gt "$1" ]; }
writes() { eventually has_more_than $(($(last_line) + 1)); }
has_line() { debugfs -R 'cat /lines' "$(image_file "$1-data")" 2>/dev/null | grep -x "$2"; }

# flip_written_block VOLUME SECTOR: overwrites a counter in this server's replica, whose data starts at 65 MiB.
flip_written_block() {
    local file && file=$(echo "/var/lib/scp/volumes/$(volume_id "$1")"/*/disk.raw)
    head -c 512 /dev/urandom | dd of="$file" bs=512 seek=$((65 * 2048 + $2)) conv=notrunc,fsync status=none
}

# crash_and_damage SECTOR: ends the boot disk's processes while scpd is down. A restart would also remove the head's socket.
crash_and_damage() {
    local run file && run=/run/scp/volumes/$(cat web.id) && file=$(echo "/var/lib/scp/volumes/$(cat web.id)"/*/disk.raw)
    signal KILL "$run/copy.pid" && { signal KILL "$run/head.pid" 2>/dev/null; rm -f "$run/head.sock"; } &&
        head -c 512 /dev/urandom | dd of="$file" bs=512 seek=$((65 * 2048 + $1)) conv=notrunc,fsync status=none
}
in_sync_since() { scpctl volume show web --output json | grep '"since"'; }
# Whether a replica has been stale since web.since was written, and is in sync again. Just after a crash both still count as in sync.
was_resynced() { local now && now=$(in_sync_since) && [ "$now" != "$(cat web.since)" ] && shows '2 of 2' volume show web; }
# is_undamaged IMAGE: copies this server's replica.
is_undamaged() { scpctl image create "$1" --from-volume web && [ -z "$(sector "$1" 140008)$(sector "$1" 140016)" ] && scpctl image delete "$1"; }

# slow_replica SECONDS: the replica of data cannot be frozen meanwhile.
slow_replica() { flock "/run/scp/volumes/$(volume_id data)/lock" sleep "$1" >/dev/null 2>&1 & }

# halfway SNAPSHOT: begins one, and returns while the guest is frozen and the heads hold its writes.
halfway() {
    eventually eval "! compgen -G '/run/scp/console/*.frozen'"
    slow_replica 5
    scpctl vm snapshot web "$1" --timeout 1 >"$1.out" 2>&1 &
    eventually compgen -G '/run/scp/console/*.frozen' && sleep 1.5 && compgen -G '/run/scp/console/*.frozen' >/dev/null
}
freezer() { pgrep --ns $$ --nslist net -f '^scpd guest-freeze'; }

# starts_from SNAPSHOT TIMES: the guest starts, and has found that snapshot's counters so often.
starts_from() {
    scpctl vm start web --wait && eventually eval "test \$(scpctl vm log web | grep -c 'found $(counters "$1") on') = $2"
}
