# What the people of the Debian 13 demo type. `steps.sh STEP` runs in a directory that all machines see, and fails at the first
# command that fails.

PATIENCE_S=300
. "$(dirname "$0")/../prelude.sh"

HERE=$(dirname "$0")

is_ready() { json status | jq -e '.survives >= 1'; }
is_whole() { json db show "$1" | jq -e '.ready and ([.members[] | select(.confirmed and .phase == "following")] | length == 2)'; }
is_settled() { is_ready && is_whole pg && is_whole my; }

# visit APPLICATION PATH: like a browser for which the name resolves to all three servers.
visit() {
    local it
    for it in 11 12 13; do
        curl -fsS --noproxy '*' --connect-timeout 1 --max-time 5 --cacert apps.pem --connect-to "::10.77.0.$it:" \
            "https://$1.apps.internal/${2:-}" && return
    done
    return 1
}

found() {
    scpctl init --city agueda --country PT
    scpctl app settings set --registry "debian=$MIRROR"
}

deploy() {
    eventually is_ready
    local it
    for it in pg:postgres my:mysql; do
        json db create "${it%:*}" --engine "${it#*:}" --memory 512M --storage 4G --wait | jq -r .password >"${it%:*}.password"
        scpctl app push "$HERE/ledger" --name "${it%:*}" --db "${it%:*}" --share-size 64MiB
    done
    scpctl app push "$HERE/python" --name python --command 'python app.py' --share-size 64MiB
    scpctl app ca >apps.pem
    scpctl image add guest.qcow2 --name guest --wait
    scpctl flavor create mini --vcpus 1 --memory 256M --disk 1G
    scpctl vm create office --image guest --flavor mini --wait
    eventually is_settled
}

# load APPLICATION: prints the time and the number of each request that was answered, from now until an answer after the file stop.
load() {
    local number=${EPOCHREALTIME/./} is_last='' end=''
    echo "$((number / 1000))"
    while true; do
        if [ -e stop ]; then is_last=yes end=${end:-$((SECONDS + 120))}; fi
        number=$((number + 1))
        if visit "$1" "?write=$number" >/dev/null 2>&1; then
            echo "$((${EPOCHREALTIME/./} / 1000)) $number"
            [ -z "$is_last" ] || return 0
        fi
        [ -z "$end" ] || ((SECONDS < end))
        sleep 0.3
    done
}
stored() { eventually visit "$1" '?read'; }
versions() { local it && for it in pg my python; do eventually visit "$it"; done; }
vm_restarts() {
    [ "$(json vm show office | jq -r .phase)" = running ]
    json events --since 0 --about vm | jq -s 'map(select(.kind == "vm_phase_changed" and .details.to == "running")) | length - 1'
}

leave_own_packages() {
    scpctl app runtime update
    eventually is_settled
}

upgrade_debian() {
    install -D "$REPOSITORY/debian/check-engines" /usr/libexec/scpd/check-engines
    cp "$REPOSITORY/debian/50scpd" /etc/apt/apt.conf.d/
    scpctl node drain "$1" --wait
    sed -i s/bookworm/trixie/ /etc/apt/sources.list
    export DEBIAN_FRONTEND=noninteractive
    apt-get update
    apt-get --yes --no-install-recommends -o Dpkg::Options::=--force-confold full-upgrade
    apt-get --yes autoremove
    apt-get clean
}

return_to_service() {
    eventually scpctl node uncordon "$1" >/dev/null
    eventually is_settled >/dev/null
    grep '^13\.' /etc/debian_version
}

sql() {
    case $1 in
        pg) PGPASSWORD=$(cat pg.password) scpctl db connect pg --user pg -- -qAtc "$2" ;;
        my) MYSQL_PWD=$(cat my.password) scpctl db connect my --user my -- -BNe "$2" ;;
    esac
}

# fill DATABASE: a million rows of 1000 bytes. Prints their checksum.
fill() {
    sql "$1" 'CREATE TABLE bulk (n int PRIMARY KEY, line varchar(1000))'
    local from to
    for from in $(seq 1 50000 1000000); do
        to=$((from + 49999))
        case $1 in
            pg) sql pg "INSERT INTO bulk SELECT n, rpad('', 1000, md5(n::text)) FROM generate_series($from, $to) n" ;;
            my) sql my "INSERT INTO bulk SELECT seq, rpad('', 1000, md5(seq)) FROM seq_${from}_to_$to" ;;
        esac
    done
    scpctl db backup "$1" --wait >/dev/null
    checksum "$1"
}
checksum() { sql "$1" 'SELECT count(*), sum(n * 1.0 * ascii(line)), sum(length(line)) FROM bulk'; }

upgrade_database() { scpctl db upgrade "$1" --to "$([ "$1" = pg ] && echo 17 || echo 11.8)"; }

"$@"
