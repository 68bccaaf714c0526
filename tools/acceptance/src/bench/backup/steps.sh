# `steps.sh measure MIB` runs on the city's only server, and prints one JSON object for each measure.

PATIENCE_S=300
. "$(dirname "$0")/../../demo/prelude.sh"
. "$REPOSITORY/tools/acceptance/src/demo/disaster/volume.sh"

# A failed run shows its figures so far.
note() { echo "{\"$1\": $2}" | tee -a raw; }

# Each process of the server, with its processor seconds and the bytes that it has read from disk. Both include its ended children.
usage() {
    local pid stat io
    for pid in $(pgrep --ns $$ --nslist net); do
        { read -r stat <"/proc/$pid/stat" && mapfile -t io <"/proc/$pid/io"; } 2>/dev/null || continue
        set -- ${stat##*)}
        echo "$pid $((${12} + ${13} + ${14} + ${15}))e-2 ${io[4]#* }"
    done
}
# used COLUMN: since the file `usage` was written.
used() { usage | awk -v at="$1" 'NR == FNR { before[$1] = $at; next } { sum += $at - before[$1] } END { printf "%.2f", sum }' usage -; }

# timed NAME COMMAND…: until its writes are durable.
timed() {
    sync
    find . /var/lib/scp/volumes -type f -size +1M -exec dd if={} iflag=nocache count=0 status=none \; 2>/dev/null || true
    usage >usage
    local start=${EPOCHREALTIME/[.,]/}
    "${@:2}"
    sync
    note "$1" "$((${EPOCHREALTIME/[.,]/} - start))e-6"
    note "cpu_$1" "$(used 2)"
    note "$1_read" "$(used 3)"
}

plain_restic() { RESTIC_PASSWORD=plain restic --quiet --repo plain/repository --cache-dir plain/cache "$@"; }
measure_restic() {
    mkdir plain
    truncate -s "${MIB}M" plain/disk
    python3 "$VOLUME_PY" write plain/disk "$MIB"
    plain_restic init --repository-version 2
    timed first_s_restic plain_restic backup plain/disk
    python3 "$VOLUME_PY" change plain/disk "$MIB"
    timed changed_s_restic plain_restic backup plain/disk
    rm plain/disk
    timed restore_s_restic plain_restic restore latest --target plain/restored
    rm -r plain
}

of_scpd() { awk -v field="$1:" '$1 == field { print $2 }' "/proc/$SCPD/status"; }

# The new volume is due when the target resumes, so `run --wait` could add a second run. Frequent starts of scpctl would slow the
# backup, so they begin only when the state, the last item, has a new snapshot.
first_backup() {
    local end=$((SECONDS + PATIENCE_S + MIB)) next
    touch resumed
    scpctl backup target set nas --resume
    until json backup target show nas >target && grep -q '"pending": 0' target; do
        ((SECONDS < end)) && grep -q '"failed": 0' target || { cat target && return 1; }
        next=$((SECONDS + 30))
        while sleep 0.2 && ((SECONDS < next)) && [[ ! nas/city/snapshots -nt resumed ]]; do :; done
    done
}

measure_both() {
    SCPD=$(pgrep --oldest --ns $$ --nslist net -x scpd)
    scpctl settings set --background-rate 100000
    mkdir nas
    scpctl backup target add nas "$PWD/nas" --wait >/dev/null
    settle
    scpctl backup target set nas --pause
    scpctl volume create data --size "${MIB}MiB" --replicas 1
    # The new volume is due at the next scheduled run.
    local due=$((EPOCHSECONDS / 60 * 60 + 60))
    in_volume write data "$MIB"
    measure_restic
    while ((EPOCHSECONDS <= due)); do sleep 1; done
    TZ=UTC scpctl backup target set nas --at "$(date -ud "@$due" +%H:%M)"
    echo 5 >"/proc/$SCPD/clear_refs"
    note rss_kib "$(of_scpd VmRSS)"
    note code_kib "$(of_scpd RssFile)"
    timed first_s first_backup
    settle
    timed unchanged_s scpctl backup target run nas --wait
    in_volume change data "$MIB"
    settle
    timed changed_s scpctl backup target run nas --wait
    settle
    note backup_peak_kib "$(of_scpd VmHWM)"
    timed restore_s scpctl restore volume data --as restored
    note peak_kib "$(of_scpd VmHWM)"
    note later_code_kib "$(of_scpd RssFile)"
    [ "$(in_volume compare restored "$MIB")" = true ]
    timed snapshot_s scpctl volume snapshot data instant
}

# The daily check and the weekly prune follow the first run, and are not measured.
settle() {
    local quiet_since=$SECONDS end=$((SECONDS + PATIENCE_S + MIB))
    while ((SECONDS < quiet_since + 8)); do
        ((SECONDS < end))
        if pgrep --ns $$ --nslist net -x restic >/dev/null; then quiet_since=$SECONDS; fi
        sleep 0.2
    done
}

report() {
    jq -sc --argjson mib "$MIB" 'add
        | def measure($name; $value; $unit): {name: "\($name)_\($mib)mib", value: (($value * 1000 | round) / 1000), unit: $unit};
          def at_least($goal): . + {goal: $goal, met: (.value >= $goal)};
          def at_most($goal): . + {goal: $goal, met: (.value <= $goal)};
        if .first_s_read < $mib * 1048576 then error("the count of bytes read misses the first backup") else . end
        | (measure("first_backup"; .first_s_restic / .first_s; "times restic") | at_least(0.8)),
          (measure("changed_backup"; .changed_s_restic / .changed_s; "times restic") | at_least(10)),
          (measure("restore"; .restore_s_restic / .restore_s; "times restic") | at_least(0.8)),
          (measure("changed_read"; .changed_s_read / $mib / 1048576 * 100; "%") | at_most(3)),
          (measure("snapshot"; .snapshot_s; "s") | at_most(1)),
          (measure("scpd_growth"; (.peak_kib - .rss_kib) / 1024; "MiB") | at_most(64)),
          measure("scpd_growth_before_restore"; (.backup_peak_kib - .rss_kib) / 1024; "MiB"),
          measure("scpd_growth_by_code"; (.later_code_kib - .code_kib) / 1024; "MiB"),
          (to_entries[] | select(.key | test("_s(_restic)?$")) | measure(.key; .value; "s"))' raw
}

measure() {
    MIB=$1
    (($(df --output=avail -m . | tail -n 1) > 3 * MIB + 2048)) || { echo "$PWD needs $((3 * MIB + 2048)) MiB of free space" >&2 && return 1; }
    measure_both >&2
    report
}

"$@"
