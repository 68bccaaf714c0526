# The steps of the Compose demo. `steps.sh STEP` runs in a directory that all machines see.

PATIENCE_S=180
HERE=$(dirname "$0")
. "$HERE/../prelude.sh"
. "$HERE/registry.sh"
REGISTRY=10.77.0.200:5000

# visit APPLICATION PATH OPTIONS…: through the router of the server whose address is in the file `router`.
visit() {
    curl -fsS --max-time 30 --noproxy '*' --cacert apps-ca.pem --connect-to "::$(cat router):" "${@:3}" "https://$1.apps.internal/$2"
}

publish() {
    eventually registry_answers
    publish_helpdesk
    cp -r "$HERE/helpdesk" .
    printf 'REGISTRY=%s\nDB_PASSWORD=%s\n' "$REGISTRY" "$(openssl rand -hex 8)" >helpdesk/.env
    touch acknowledged lost
}

push() {
    scpctl network allow "${REGISTRY%:*}" "tcp:${REGISTRY#*:}" --project default
    scpctl app push helpdesk/compose.yaml --registry-ca registry/ca.crt --share-size 256MiB --db-storage 512MiB
    eventually scpctl app ca >apps-ca.pem
    route_through n1
    eventually runs_version helpdesk 1
}

route_through() { echo "10.77.0.1${1#n}" >router.new && mv router.new router; }
runs_version() { [ "$(visit "$1" '')" = "php:$2" ]; }

# The running containers and the managed database.
services() { json app show helpdesk | jq '[(.services[] | select(.phase == "running")), .databases[]] | length'; }

# Appends the number and the time of each acknowledged ticket.
load() {
    local number
    for ((number = 1; ; number++)); do
        if [ "$(visit helpdesk '' --max-time 2 -d "ticket=$number" 2>>load.log || true)" = "stored $number" ]; then
            echo "$number $(date +%s.%N)" >>acknowledged
        fi
        sleep 0.2
    done
}

has_tickets() { (($(wc -l <acknowledged) >= $1)); }
await_tickets() { eventually has_tickets $(($(wc -l <acknowledged) + 10)); }
note_tickets() { cut -d' ' -f1 acknowledged | sort >expected; }

# has_expected APPLICATION: writes the tickets that lack their row, their job's result or their file to `missing`.
has_expected() {
    cp expected missing
    visit "$1" '?done' | sort >rows || return
    { visit "$1" "attachments/[1-$(sort -n expected | tail -n 1)]" 2>/dev/null || true; } | sort >files
    comm -12 rows files | comm -23 expected - >missing
    [ -s expected ] && [ ! -s missing ]
}

# Prints how many tickets were lost up to now.
audit() {
    await_tickets >&2
    note_tickets
    PATIENCE_S=60 eventually has_expected helpdesk >&2 || cat missing >>lost
    sort -u lost | wc -l
}

update() {
    await_tickets
    echo VERSION=2 >>helpdesk/.env
    scpctl app push helpdesk/compose.yaml
    runs_version helpdesk 2
}

# before_cut SERVER: the client uses that server's router from now on.
before_cut() {
    if registry_answers; then return 1; fi
    route_through "$1"
    await_tickets
    wc -l <acknowledged >first-of-cut
}

outage() {
    tail -n "+$(cat first-of-cut)" acknowledged |
        LC_ALL=C awk 'NR > 1 && $2 - last > gap { gap = $2 - last } { last = $2 } END { printf "%.2f", gap }'
}

# The copy has all tickets from before the backup, and takes a new one that the original does not get.
restore() {
    note_tickets
    mkdir nas
    scpctl backup target add nas "$PWD/nas" --wait
    scpctl restore app helpdesk --as restored
    scpctl activate app restored --yes
    eventually has_expected restored
    runs_version restored 2
    visit restored '' -d ticket=0
    eventually is_done restored 0
    visit helpdesk '?done' >rows
    ! grep -x 0 rows
}
is_done() { visit "$1" '?done' | grep -x "$2"; }

"$@"
