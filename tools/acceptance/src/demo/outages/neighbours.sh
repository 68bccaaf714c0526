# Rui, a member of the project `greedy`, takes all the slots and disk space that he gets. Ana's project must not notice.

# What the filler leaves of each system disk: `status` does not warn yet.
FREE_MIB=1700
# More than a server has slots for uploads, and than the city has for dumps.
UPLOADS=17
EXPORTS=25
BUILDS=6
TASKS=6
# A push or an export that takes longer has failed.
NEIGHBOUR_PATIENCE_S=180

# as USER ADDRESS WORD…: scpctl from the town hall, through the server at that address.
as() {
    SCP_CONFIG=none.toml SCP_TOKEN=$(<"$1.token") SCP_NODE=$2 SCP_CA=city.pem timeout "${LIMIT_S:-$PATIENCE_S}" scpctl --quiet "${@:3}"
}
rui() { as rui "${ROUTERS[0]}" "$@"; }

# api_as_rui ADDRESS PATH OPTION…
api_as_rui() {
    curl -sS --fail-with-body --cacert city.pem -H "Authorization: Bearer $(<rui.token)" "https://$1:8443/v1/$2" "${@:3}"
}
# put_file ADDRESS FILE OPTION…
put_file() { api_as_rui "$1" "files/$(</proc/sys/kernel/random/uuid)?project=greedy" -T "$2" "${@:3}"; }
# The export's file stays on the servers, because nobody downloads it.
start_export() { api_as_rui "${ROUTERS[0]}" operations --json '{"dump_export": {"from": {"name": "hoard"}}}'; }

neighbours() {
    # After a failure, the background jobs must not keep the demo waiting for the end of its output.
    exec >&2
    scenes add_members open_greedy_site
    echo 70 >patience
    : >neighbour-requests
    visit_pages portal
    local since=$EPOCHREALTIME

    scenes work_as_neighbour take_slots work_as_neighbour release_slots
    scenes shrink_disks work_as_neighbour fill_disks work_as_neighbour
    stop portal

    compare failures "$since" portal | sed 's/^/failed: /' | tee -a neighbour-requests >&2
    figure neighbour_pages "$(wc -l <requests/portal)"
    figure neighbour_commands "$(count -E '^(ok|failed): (push|export)' neighbour-requests)"
    figure neighbour_failed_requests "$(count '^failed: ' neighbour-requests)"
}

add_member() {
    scpctl user create "$1" --grant "$2=member" --password-file password
    scpctl token create demo --user "$1" --project "$2" | grep -o 'scp_[[:graph:]]*' >"$1.token"
}
add_members() {
    openssl rand -hex 12 >password
    scpctl context show --ca >city.pem
    scpctl project create greedy
    add_member ana default
    add_member rui greedy
    json db user add portal reports | jq -er .password >reports.password
}

open_greedy_site() {
    rui db create hoard --engine postgres --members 1 --memory 256MiB --storage 512MiB --wait --output json | jq -er .password >hoard.password
    rui app push site --name hoard --memory 128MiB --disposable --shared '' --instances 1
    in_hoard "CREATE TABLE scans AS SELECT string_agg(md5(random()::text), '') FROM generate_series(1, 1000000) n GROUP BY n / 1000"
}
in_hoard() { PGPASSWORD=$(<hoard.password) rui db connect hoard -- -qAt -c "$1"; }
lock_holders() { in_hoard "SELECT pid FROM pg_locks WHERE relation = 'scans'::regclass AND mode = 'AccessExclusiveLock'" | grep .; }

# request NAME COMMAND…
request() {
    local output started=$SECONDS
    if output=$(LIMIT_S=$NEIGHBOUR_PATIENCE_S "${@:2}" 2>&1); then
        echo "ok: $1, in $((SECONDS - started)) s"
    else
        echo "failed: $1, after $((SECONDS - started)) s: ${output//$'\n'/ }"
    fi | tee -a neighbour-requests >&2
}

# Ana pushes a new version with a build, and exports the portal's database, through each server.
work_as_neighbour() { in_parallel work_through "${ROUTERS[@]}"; }
work_through() {
    local name=notices-${1##*.}
    mkdir -p "$name"
    echo "<?php echo '$EPOCHREALTIME';" >"$name/index.php"
    echo 'build = "true"' >"$name/scp.toml"
    request "push through $1" as ana "$1" app push "$name" --memory 128MiB --disposable --shared '' --instances 1
    request "export through $1" export_portal "$1"
}
export_portal() { PGPASSWORD=$(<reports.password) as ana "$1" db export portal "portal-$1.dump" --user reports; }

# attempt KIND COMMAND…: Rui's commands may be refused. Their outcomes are only logged.
attempt() {
    local output
    if output=$("${@:2}" 2>&1); then
        echo "accepted: $1" >>attempts
    else
        echo "refused: $1: ${output//$'\n'/ }" >>attempts && false
    fi
}

# upload_slowly ADDRESS: 1 KiB every five seconds, until `stop uploads`.
upload_slowly() {
    while [ -e running/uploads ]; do printf %1024s && sleep 5; done |
        put_file "$1" - --http1.1 -H 'Content-Length: 4000000' -H 'Transfer-Encoding:' --speed-limit 1 --speed-time 20
}

# Slow uploads to every server, exports that wait for a lock, and builds that do not end.
take_slots() {
    local number router
    local LIMIT_S=900
    touch running/uploads
    { attempt lock in_hoard 'BEGIN; LOCK TABLE scans; SELECT pg_sleep(900)' || true; } &
    eventually lock_holders >/dev/null

    mkdir -p builder
    echo '<?php echo 1;' >builder/index.php
    echo 'build = "sleep 900"' >builder/scp.toml
    for number in $(seq $BUILDS); do
        attempt build rui app push builder --name "builder-$number" --memory 128MiB --disposable --shared '' --no-wait || true
    done
    for _ in $(seq $EXPORTS); do attempt 'blocked export' start_export || true; done
    for _ in $(seq $UPLOADS); do
        for router in "${ROUTERS[@]}"; do
            { attempt 'slow upload' upload_slowly "$router" || true; } &
        done
    done
    sleep 10
}

release_slots() {
    local id
    stop uploads
    for id in $(rui operation list --running --output json | jq -r '.[].id'); do attempt cancel rui operation cancel "$id" || true; done
    for id in $(lock_holders); do in_hoard "SET ROLE NONE; SELECT pg_terminate_backend($id)"; done
    wait
    rui app list --output json | jq -r '.[].name' | grep builder | xargs bash "$0" rui app delete --purge --yes
}

# The filler stands for the data of years.
shrink_disks() {
    local server
    for server in "${SERVERS[@]}"; do
        on "$server" fallocate --length $(($(free_mib "$server") - FREE_MIB))M /var/lib/scp/filler
    done
}
free_mib() { on "$1" df --block-size=1M --output=avail /var/lib/scp | tail -n 1; }

add_image() { new_file "$1" && rui image add "$1" --name "scan-$RANDOM" --wait; }
add_file() { new_file "$1" && put_file "${ROUTERS[RANDOM % 3]}" "$1"; }
add_package() {
    new_file "$1" && mkdir -p heavy && mv "$1" heavy/scan.bin && cp builder/index.php heavy &&
        rui app push heavy --memory 128MiB --disposable --shared '' --instances 1
}
# new_file SIZE: its name is its size. scpctl waits for a file that may still be growing.
new_file() { head -c "$1" /dev/urandom >"$1" && touch -d '1 minute ago' "$1"; }

# Rui adds each kind of data in turn, and tries a smaller size when all are refused. Meanwhile his tasks write logs and temporary files.
fill_disks() {
    local size_mib kind server has_grown
    for _ in $(seq $TASKS); do
        attempt task rui app run --detach hoard -- 'base64 /dev/urandom | head -c 20M; cat /dev/zero >/tmp/scan; sleep 900' || true
    done

    for size_mib in 128 16 2; do
        has_grown=true
        while $has_grown; do
            has_grown=false
            for kind in image file package; do
                if attempt "$kind of $size_mib MiB" "add_$kind" "${size_mib}M"; then has_grown=true; fi
            done
            attempt export start_export || true
        done
    done

    cut -c -300 attempts | sort | uniq -c >&2
    figure greedy_requests_accepted "$(count ^accepted attempts)"
    figure greedy_requests_refused "$(count ^refused attempts)"
    figure least_free_mib "$(for server in "${SERVERS[@]}"; do free_mib "$server"; done | sort -n | awk 'NR == 1 { print $1 }')"
}
