# The scenes of the outages demo. They run on n4, in a directory that all servers see. After --keep, a step can be run by hand:
# cargo xtask on n4 bash $PWD/tools/acceptance/src/demo/outages/steps.sh outage redirect_loop

PATIENCE_S=300
HERE=$(dirname "$0")
. "$HERE/../prelude.sh"
. "$HERE/../townhall/town.sh"
. "$HERE/faults.sh"
. "$HERE/neighbours.sh"
export LC_ALL=C.UTF-8
unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY

SERVERS=(n1 n2 n3)
SYSTEM_DISK=8G
PAGES=(/ /index.php/news /index.php/apply)

# The administrator works on the server that the file `desk` names.
scpctl() { on "$(<desk)" scpctl "$@"; }
compare() { python3 "$HERE/compare.py" "$@"; }
directory() { bash "$REPOSITORY/tools/acceptance/directory/slapd.sh" slapd "$@"; }

# in_parallel FUNCTION ARGUMENT…: calls it once for each argument, and fails if one call does.
in_parallel() {
    local argument job jobs=()
    for argument in "${@:2}"; do
        "$1" "$argument" &
        jobs+=($!)
    done
    for job in "${jobs[@]}"; do wait "$job"; done
}

# On a server, before its scpd starts.
mount_system_disk() {
    local image=../$HOSTNAME/system.img
    if [ ! -e "$image" ]; then
        truncate -s $SYSTEM_DISK "$image"
        mke2fs -q -t ext4 -m 0 -E lazy_itable_init=1,lazy_journal_init=1 "$image"
    fi
    mount -o loop,noinit_itable "$image" /var/lib/scp
    flock --wait 60 /var/lib/scp/lock true
}

prepare() { scenes start_town open_portal; }

start_town() {
    local number
    mkdir -p requests running
    # Alerts come from the leader, which is n1 at first, and must not depend on somebody running `status` there.
    echo n3 >desk
    for number in {201..209}; do ip address replace "10.77.0.$number/24" dev eth0; done
    configure_postfix
    start_relay
    directory start $TOWN

    scpctl external-network create public --range 10.77.0.128/28
    scpctl app settings set --mail-relay smtp://$TOWN --mail-sender noreply@town.example
    scpctl alert add mailto:ana@town.example
    scpctl directory add town --url ldaps://$TOWN --ca slapd/ca.pem --account cn=cloud,dc=town,dc=example --password-file slapd/service.txt
    cp -r "$HERE/site" .
    in_background status bash "$0" watch_status
}

# The portal has the defaults, apart from its sizes: a share, and a database on three servers.
open_portal() {
    push portal --db postgres --db-storage 512MiB --share-size 128MiB
    { scpctl app ca && cat slapd/ca.pem; } >trusted.pem
    json app show portal | jq -er '.router_addresses[0]' >router
    eventually control portal install
}

# in_background NAME COMMAND…: the command must end when `stop NAME` deletes its file.
in_background() { touch "running/$1" && daemon "$@"; }
stop() { (cd running && rm "$@"); }

watch_status() {
    local line
    while [ -e running/status ]; do
        line=$(scpctl status 2>&1 | tee -a statuses | sed -n 1p) || true
        echo "$EPOCHREALTIME $line" >>first-lines
        sleep 3
    done
}

push() { scpctl --quiet app push site --name "$1" --memory 128MiB "${@:2}" >&2; }
push_disposable() { push "$1" --disposable --shared '' --instances 1 "${@:2}"; }

# delete_service NAME: the application, with its database and its share.
delete_service() {
    scpctl --quiet app delete "$1" --purge --yes
    if scpctl db show "$1" &>/dev/null; then eventually scpctl --quiet db delete "$1" --purge --yes; fi
    if scpctl share show "$1-files" &>/dev/null; then eventually scpctl --quiet share delete "$1-files" --purge --yes; fi
}

# control SERVICE FAULT
control() {
    curl -sS --fail-with-body --max-time $PATIENCE_S --cacert trusted.pem --connect-to "::$(<router):" \
        "https://$1.apps.internal/control.php" -d "fault=$2" >&2
}

# visit SERVICE KIND HOST PATH…: starts its visitors, and waits until one is served.
visit() {
    : >"requests/$1"
    in_background "$1" python3 "$HERE/visitors.py" "$2" "$1" "${@:3}"
    eventually grep -q '"error": null' "requests/$1"
}
visit_pages() { visit "$1" citizens "$1.apps.internal" "${PAGES[@]}"; }

# The services that the administration scene keeps in use.
STEADY=(portal leaflets)

administer() {
    # A restarting application's requests wait for up to a minute.
    echo 70 >patience
    push leaflets --disposable --shared ''
    in_parallel visit_pages "${STEADY[@]}"
    in_background scanner python3 "$HERE/visitors.py" scanner scanner portal.apps.internal
    echo "$EPOCHREALTIME" >administration-began
    scenes create_services push_updates restore drain
}

create_services() {
    scpctl db create ledger --engine postgres --memory 256MiB --storage 512MiB --wait >/dev/null
    push licences --db mysql --db-storage 512MiB --share-size 128MiB
    delete_service licences
    scpctl db delete ledger --purge --yes
}

push_updates() {
    date >site/version.txt
    push portal
    push leaflets
}

restore() {
    mkdir nas
    scpctl --quiet backup target add nas "$PWD/nas" --wait >/dev/null
    scpctl restore app portal --as rehearsal
}

# The server of the portal's primary has the most to move.
drain() {
    local server
    server=$(json db show portal | jq -er '.members[] | select(.phase == "serving") | .node.name')
    echo "$server" >drained-server
    if [ "$server" = "$(<desk)" ]; then echo n2 >desk; fi
    scpctl node drain "$server" --yes --wait
}

# An alert that the power cut or the return causes has this long to arrive.
ALERT_DELAY_S=90
while_switched_off() { sleep $ALERT_DELAY_S; }

after_maintenance() {
    eventually eval 'json status | jq -e ".nodes_up == 3"'
    scpctl node uncordon "$(<drained-server)"
    sleep $ALERT_DELAY_S
    stop scanner "${STEADY[@]}"

    compare false_alarms "$(<administration-began)" "${STEADY[@]}" | sort -u | tee false-alarms >&2
    figure false_alarms "$(wc -l <false-alarms)"
    figure administration_requests "$(cd requests && cat "${STEADY[@]}" | wc -l)"
    figure administration_failed_requests "$(compare failures "$(<administration-began)" "${STEADY[@]}" | tee -a /dev/stderr | wc -l)"
}

"$@"
