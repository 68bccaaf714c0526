# The scenes of the updates demo. They run on n4, in a directory that all servers see. After --keep, they can be run by hand:
#
#   steps() { cargo xtask on n4 bash $PWD/tools/acceptance/src/demo/updates/steps.sh "$@"; }
#   steps scene halfway
#   steps before_cut merge && server=$(steps await_step merge) && cargo xtask power $server off
#   steps after_cut merge; cargo xtask power $server on
#   steps abandon      # after a scene that has failed
#
# A shell on n4 can also source this file, and call any function. One application exists at a time, and these files describe it:
#
#   app, kind       its name, and its kind in applications.sh
#   edition, live   the label of the last package, and of the one that should serve. Those that must never serve begin with `bad`.
#   visits          a line for each request of the scene: time, status, edition, Retry-After
#   acknowledged    the writes that it has confirmed
#   push.log        the output of the last push
#   failed-at       when the last update that has returned failed, or its server lost power

PATIENCE_S=300
STEPS=$(realpath "${BASH_SOURCE[0]}")
HERE=${STEPS%/*}
. "$HERE/../prelude.sh"
. "$HERE/../compose/registry.sh"
. "$HERE/applications.sh"
export LC_ALL=C.UTF-8

# The time limit of a push with its return, allowing for debug builds on a busy machine.
PUSH_S=1200

# anchor SERVER: the process that holds its namespaces.
anchor() { cut -d' ' -f1 "../$1/anchor"; }

# The administrator works on the server that the file `desk` names, and the clients use its router.
scpctl() {
    local desk && desk=$(<desk)
    SCP_CONFIG=$PWD/../$desk/scpctl.toml nsenter --target "$(anchor "$desk")" --net --mount --uts -- env -C "$PWD" scpctl "$@"
}
daemon() { setsid --fork "${@:2}" >"$1.log" 2>&1 </dev/null; }
figure() { echo "$1 $2" | tee -a figures >&2; }
fail() { echo "$*" >&2 && return 1; }
# holds FILTER: about the application.
holds() { json app show "$(<app)" | jq -e "$1" >/dev/null; }

# prepare MIB: the size of the large database.
prepare() {
    echo "$1" >mib
    echo n1 >desk
    openssl rand -hex 16 >secret
    echo none >live
    touch kind visits lost broken repairs
    scpctl network allow "${REGISTRY%:*}" "tcp:${REGISTRY#*:}" --project default
}

# The clients

url() { echo "https://$(<app).apps.internal"; }

# request PATH OPTION…: waits longer than the router holds a request.
request() { curl -sS --max-time 70 --noproxy '*' --cacert apps-ca.pem --connect-to "::10.77.0.1$(tr -d n <desk):" "${@:2}" "$(url)$1"; }

# visit FILE PATH OPTION…: a request that is recorded. Saves the body, and prints the status.
visit() {
    local answer
    answer=$(request "${@:2}" -o "$1" -w '%{http_code},%header{x-edition},%header{retry-after}') || true
    echo "$EPOCHREALTIME,$answer" >>visits
    echo "${answer%%,*}"
}

reader() { while [ -e visiting ]; do visit page / >/dev/null && sleep 0.5; done; }
writer() {
    while [ -e visiting ]; do
        "write_$(<kind)" "write-${EPOCHREALTIME/./-}" >>acknowledged || true
        sleep 0.5
    done
}

start_clients() {
    stop_clients
    : >visits
    touch visiting
    daemon reader flock reader.lock bash "$STEPS" reader
    daemon writer flock writer.lock bash "$STEPS" writer
    await_service
}
stop_clients() { rm -f visiting && flock reader.lock true && flock writer.lock true; }

has_lines() { (($(wc -l <"$1") >= $2)); }
serves() { [ "$(request / -o /dev/null -w '%{http_code} %header{x-edition}')" = "200 $(<live)" ]; }
await_service() { eventually serves >/dev/null && eventually has_lines acknowledged $(($(wc -l <acknowledged) + 4)) >/dev/null; }

# Every scene ends with this count, which includes the application's earlier scenes.
audit() {
    stop_clients
    cut -d, -f3 visits | sed -n '/^bad/p' >>broken
    figure broken_releases_live "$(sort -u broken | wc -l)"
    figure update_manual_repairs "$(wc -l <repairs)"

    PATIENCE_S=60 eventually "read_$(<kind)" | sort >stored
    sort acknowledged | comm -23 - stored >>lost
    cat acknowledged >>all-acknowledged
    figure update_writes "$(sort -u all-acknowledged | wc -l)"
    figure update_lost_writes "$(sort -u lost | wc -l)"
}

# Updates

# use KIND: version 1 of that application runs, under its clients.
use() {
    if [ "$(<kind)" != "$1" ] || [[ $(<live) != good-1-* ]]; then install_first "$1"; fi
    # Otherwise the clients of a power cut would lose their router.
    json app show "$(<app)" | jq -er 'first(.instances[] | select(.phase == "healthy")).node.name' >home
    if [ "$(<home)" = n1 ]; then echo n2; else echo n1; fi >desk
    start_clients
}

install_first() {
    stop_clients
    remove
    echo "$1-$(date +%H%M%S)" >app
    echo "$1" >kind
    truncate -s 0 acknowledged documents
    echo none >live
    start_push 1 first
    await_push || fail "the first push has failed"
    eventually scpctl app ca >apps-ca.pem
    cp edition live
    eventually serves
    "set_up_$1"
    # Without a backup there is no restore point.
    eventually has_backup .full_at
}
has_backup() { json db show "$(<app)" | jq -e ".backup | $1"; }

remove() {
    if [ ! -e app ]; then return; fi
    if scpctl app show "$(<app)" &>/dev/null; then scpctl --quiet app delete "$(<app)" --purge --yes; fi
    if scpctl db show "$(<app)" &>/dev/null; then eventually scpctl --quiet db delete "$(<app)" --purge --yes; fi
    if scpctl share show "$(<app)-files" &>/dev/null; then eventually scpctl --quiet share delete "$(<app)-files" --purge --yes; fi
}

# start_push VERSION FAULT: in the background.
start_push() {
    local label=good
    if [[ $2 =~ broken|halfway|forgotten ]]; then label=bad; fi
    echo "$label-$1-$2-$(date +%H%M%S)" >edition
    "package_$(<kind)" "$@" >&2
    if [ "$2" != first ]; then json app show "$(<app)" | jq -e '[.releases[].number] | max' >last-release; fi
    rm -f push.status
    daemon push bash "$STEPS" run_push "$2"
}
run_push() {
    local status=0
    "push_$(<kind)" "$1" || status=$?
    echo "$status" >push.new && mv push.new push.status
}

# Returns the status of the push.
await_push() {
    PATIENCE_S=$PUSH_S eventually test -e push.status >/dev/null || { cat push.log >&2 && exit 1; }
    cat push.log >&2
    return "$(<push.status)"
}

# Waits until the application works. If it does not, an administrator would have to repair it.
await_recovery() { await_service || { cat edition >>repairs && fail "$(<app) has not recovered by itself"; }; }

# succeeds FAULT: version 2 goes live.
succeeds() {
    start_push 2 "$1"
    await_push || fail "a good update has failed"
    cp edition live
    await_recovery
}

# returns FAULT FIGURE: version 2 fails, and version 1 is back. The time counts from the last poll before the failure.
returns() {
    local polled_at failed_at=$EPOCHREALTIME end=$((SECONDS + PUSH_S))
    start_push 2 "$1"
    until [ -e push.status ] || ((SECONDS > end)); do
        polled_at=$EPOCHREALTIME
        case $(json app show "$(<app)" | jq "any(.releases[]; .number > $(<last-release) and .phase == \"failed\")") in
            true) break ;;
            false) failed_at=$polled_at ;;
        esac
        sleep 0.5
    done

    echo "$failed_at" >failed-at
    if await_push; then cat edition >>broken && fail "a broken update has succeeded"; fi
    await_recovery
    grep -q 'have returned to' push.log || fail "the push reports no return"
    figure "$2" "$(awk -F, -v since="$failed_at" -v live="$(<live)" \
        '$1 > since && $2 ~ /^2/ && $3 == live { printf "%.1f", $1 - since; exit }' visits)"
}

# The steps of the last return, in seconds since the failure or the power cut. They are read afterwards, because polls would slow it down.
timeline() {
    local at step
    return_steps | while read -r at step; do echo "$(date -d "$at" +%s.%N) $step"; done | sort -n |
        awk -v since="$(<failed-at)" '$1 >= since { at = $1; $1 = ""; printf "%7.1f s %s\n", at - since, $0 }'
}

# Prints lines of a time and a step, also of earlier ones.
return_steps() {
    local server logged='a restore proceeds|a member has copied|a full backup is stored|carried out op=ensure (stage|release|web|head)'
    json operation list | jq -r '.[] | select(.kind == "app_rollback")
        | "\(.started_at) the return starts", "\(.ended_at // empty) the return has ended"'
    json db show "$(<app)" | jq -r '.members[] | "\(.since) \(.node.name): the member is \(.phase)"'
    for server in n1 n2 n3; do
        sed -nE "s/\x1b\[[0-9;]*m//g; s/^(\S+) +INFO \S+ ($logged)/\1 $server: \2/p" "../$server/scpd.log"
    done
    awk -F, -v since="$(<failed-at)" -v live="$(<live)" \
        '$1 > since && $2 ~ /^2/ && $3 == live { print "@" $1, "the old version serves"; exit }' visits
}

has_shown_maintenance() { grep -q ',503,,[0-9]' visits; }

# The scenes

scene() {
    "scene_${1//-/_}"
    audit
}

scene_halfway() {
    use money
    returns halfway halfway_return_s
}

scene_good_mysql() {
    use money
    succeeds none
}

scene_forgotten() {
    use wagtail
    returns forgotten forgotten_return_s
}

scene_good_postgres() {
    use wagtail
    succeeds none
}

scene_compose() {
    use compose
    returns broken compose_return_s
    succeeds none
}

scene_long() {
    use money
    succeeds long
    has_shown_maintenance || fail "no visitor has got the maintenance page"
    figure long_pause_s "$(awk -F, '$2 ~ /^2/ { if (last && $1 - last > gap) gap = $1 - last; last = $1 } END { printf "%d", gap }' visits)"
}

# The migration succeeds and the check fails, so the whole database has to return.
scene_large() {
    local tested
    use wagtail
    stop_clients
    scpctl app run "$(<app)" -- python3 fill.py "$(<mib)" >fill.log
    figure update_database_mib "$(grep -oP 'size_mib \K\d+' fill.log)"

    # A town's data is mostly older than its daily backup. The test restore of a new backup would compete with the return.
    tested=$(json db show "$(<app)" | jq .backup.checked_at)
    scpctl db backup "$(<app)" --wait
    PATIENCE_S=$PUSH_S eventually has_backup ".checked_at != $tested"
    start_clients
    returns broken update_return_s
    timeline >&2 || echo "the timeline is incomplete" >&2
}

# A task appends to a file on the share, and prints how many lines it has written and how many the file has.
scene_second_writer() {
    local command
    use money
    daemon task bash "$STEPS" scpctl app run "$(<app)" -- \
        'n=0; while echo line >>ledger.txt; do n=$((n + 1)); echo "ledger $n $(wc -l <ledger.txt)"; sleep 1; done'
    eventually grep ^ledger task.log

    start_push 2 broken
    if await_push; then cat edition >>broken && fail "a broken update has succeeded"; fi
    holds '.failed_update.data == "kept"' || fail "the data was not kept"
    eventually has_lines task.log $(($(wc -l <task.log) + 2))
    grep ^ledger task.log | tail -n 1 | grep -P '^ledger (\d+) \1\s*$' || fail "the task has lost lines"

    # Version 1 does not start on the migrated database.
    figure kept_maintenance_page "$(if PATIENCE_S=90 eventually gets_maintenance >/dev/null; then echo true; else echo false; fi)"
    command=$(grep -oP -m 1 'scpctl app rollback \S+ \d+ --with-data' push.log)
    $command --yes
    await_recovery
}
gets_maintenance() { [[ $(request / -o /dev/null -w '%{http_code} %header{retry-after}') == 503\ [0-9]* ]]; }

# Power cuts. The release is broken, so that it passes through every step and leaves version 1 for the next cut.
# The step `good` is the migration of a good release.

before_cut() {
    use money
    eventually is_redundant
    if [ "$1" = good ]; then start_push 2 paused; else start_push 2 paused-broken; fi
}
is_redundant() {
    # The exit status of `status` also reflects warnings.
    [ "$(json status | jq '.nodes_up == 3 and .survives == 1')" = true ] || return
    json db show "$(<app)" | jq -e '[.members[] | select(.confirmed)] | length == 2'
}

# await_step STEP: prints the application's server as soon as the update is in that step.
await_step() {
    local end=$((SECONDS + PUSH_S))
    until "is_in_$1" &>/dev/null; do
        if [ -e push.status ] || ((SECONDS > end)); then cat push.log >&2 && fail "the step $1 was not seen"; fi
        # The servers answer at a higher priority than the application, so frequent requests would hold the update up.
        if [ "$1" = merge ]; then sleep 0.05; else sleep 0.5; fi
    done
    cat home
}
is_in_stop() { holds '.next_release and all(.instances[]; .name == "stage" or .phase == "draining")'; }
# The server takes the snapshot before it starts this instance.
is_in_point() { holds '.next_release as $next | any(.instances[]; .release == $next and .name == "release")'; }
# A merge is too short for the API, but its job is a process. Other cities may run on this machine.
is_in_merge() { pgrep --ns "$(anchor "$(<home)")" --nslist uts -f '"operation":[{]"Merge"'; }
is_in_migration() { scpctl app logs "$(<app)" --source release --lines 20 | grep -F "amid $(<edition)"; }
is_in_good() { is_in_migration; }
is_in_check() { holds '.next_release as $next | any(.instances[]; .release == $next and (.name | startswith("web")))'; }
is_in_return() { holds '.failed_update.data == "returning"'; }

# The server is still off. A good release may go live or fail.
after_cut() {
    local cut_at=$SECONDS
    echo "$EPOCHREALTIME" >failed-at
    await_push || true
    eventually holds '.next_release == null and .failed_update.data != "returning"' || cat edition >>repairs
    if holds ".release > $(<last-release)"; then
        if [ "$1" = good ]; then cp edition live; else cat edition >>broken && fail "a broken update has succeeded"; fi
    fi
    await_recovery
    figure "power_$1_recovery_s" $((SECONDS - cut_at))
    timeline >&2 || echo "the timeline is incomplete" >&2
    audit
}

# After a failed scene: counts what can be counted, and makes the next scene install its application again.
abandon() {
    scpctl app show "$(<app)" >&2 || true
    scpctl app logs "$(<app)" --lines 60 >&2 || true
    echo none >live
    audit
}

if [ "${BASH_SOURCE[0]}" = "$0" ]; then "$@"; else set +eu; fi
