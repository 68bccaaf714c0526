# What the people of the sovereignty demo type. `steps.sh STEP` runs on a server, in a directory that all servers see, and fails at
# the first command that fails. ana and rui manage the project health, olga operates the city, and root is its administrator.

PATIENCE_S=180
. "$(dirname "$0")/../prelude.sh"

CONTROLLER='Câmara Municipal de Águeda'
RECORDS_EACH=100
export SCP_PROJECT=health

# plain_mariadb, plain_postgres
. "$REPOSITORY/cli/tests/inputs/exit.sh"

mark() { echo "MARK-$1-$(cat suffix)"; }
ana() { by ana "$@"; }

# says TEXT COMMAND…: it succeeds, and prints the text. refused TEXT COMMAND…: it fails, and prints the text.
says() { local all && all=$("${@:2}" 2>&1) && grep -qE -- "$1" <<<"$all" || { echo "${*:2}: expected '$1' in: $all" >&2 && return 1; }; }
refused() { local all && ! all=$("${@:2}" 2>&1) && grep -qE -- "$1" <<<"$all" || { echo "${*:2}: expected the error '$1': $all" >&2 && return 1; }; }

guest() { eventually scpctl vm ssh -i ana.key root@web "$1"; }
# The guest's name for a volume.
device() { echo "/dev/\$(grep -l $(json volume show "$1" | jq -r .id | tr -d - | cut -c-20) /sys/block/vd*/serial | cut -d/ -f4 | grep . || echo missing/volume)"; }
# put VOLUME MIB COMMAND: the guest writes the command's output there.
put() { guest "($3) | dd of=$(device "$1") bs=1M seek=$2 conv=fsync"; }

# shop PATH OPTIONS…: through the router of this server.
shop() {
    [ -s "$HOSTNAME-apps.pem" ] || scpctl app ca >"$HOSTNAME-apps.pem"
    curl -fsS --max-time 20 --noproxy '*' --cacert "$HOSTNAME-apps.pem" --connect-to "::10.77.0.1${HOSTNAME#n}:" "https://shop.apps.internal/$1" "${@:2}"
}
in_postgres() { PGPASSWORD=$(cat patients.password) scpctl db connect "${DATABASE:-patients}" --user patients --database patients -- -qAtc "$1"; }
in_mariadb() { MYSQL_PWD=$(cat shop.password) scpctl db connect shop -- -BNe "$1"; }
new_password() { json db user password "$1" "$1" --wait | jq -er .password >"$1.password"; }
numbered() { seq -f "$1 %g" "$RECORDS_EACH"; }

log_in() { by "$1" login --node 10.77.0.11 --user "$1" --ca agueda.pem --password-file password; }

found_agueda() {
    echo 'correct horse battery staple' >password
    json init --city agueda --country PT --admin-password-file password | jq -er .recovery_code >recovery-code
    scpctl context show --ca >agueda.pem
    scpctl processing controller "$CONTROLLER"
}
found_manchester() {
    scpctl init --city manchester --country GB
    scpctl processing controller 'Manchester City Council'
    scpctl project policy default --class public,personal
}

people() {
    scpctl project policy default --class public,personal --clause personal:home
    scpctl project create health
    scpctl project policy health --class public,personal --clause personal:eea
    scpctl flavor create mini --vcpus 1 --memory 256M --disk 64M
    scpctl user create ana --grant health=manager --password-file password
    scpctl user create rui --grant health=manager --password-file password
    scpctl user create olga --city operator --password-file password
    for user in ana rui olga admin; do log_in $user; done
}

# ana does this alone. It prints the records that were acknowledged.
plant() {
    export SCP_CONFIG=ana.toml
    { plant_databases; plant_vm; plant_application; } >&2
    for source in order patient disk volume file; do numbered $source; done
}

plant_databases() {
    json db create patients --engine postgres --members 2 --memory 256M --storage 512M | jq -er .password >patients.password
    json db create shop --engine mysql --members 2 --memory 256M --storage 1G | jq -er .password >shop.password
}

# raw_image MARKER FILE. The date keeps `image add` from watching whether the file still grows.
raw_image() { mark "$1" | dd of="$2" seek=8 status=none && truncate -s 1M "$2" && touch -d '1 minute ago' "$2"; }

plant_vm() {
    # In the gap before the partition, and compressed.
    qemu-img convert guest.qcow2 system.raw
    mark image | dd of=system.raw seek=100 conv=notrunc status=none
    qemu-img convert -c -O qcow2 system.raw system.qcow2
    scpctl image add system.qcow2
    raw_image scan scans.raw
    scpctl image add scans.raw
    scpctl keypair create ana --generate ana.key
    printf '#!/bin/sh\n# %s\n' "$(mark userdata)" >user-data
    scpctl vm create web --image system --flavor mini --keypair ana --user-data user-data --wait
    guest "seq $RECORDS_EACH | sed 's/^/disk /' > /disk/records && echo $(mark disk) > /disk/note && echo $(mark console) > /dev/console"
    scpctl volume create register --size 8M --vm web --wait
    put register 2 "echo $(mark snapshot)"
    scpctl image create friday --from-volume register --wait
    put register 2 'head -c 4096 /dev/zero'
    put register 0 "seq $RECORDS_EACH | sed 's/^/volume /'"
    put register 1 "echo $(mark volume)"
    put register 3 "echo $(mark backup)"
    scpctl volume create old --size 8M --vm web --wait
    put old 0 "echo $(mark trash)"
    scpctl volume detach old --wait
    scpctl volume delete old --yes
}

plant_application() {
    local number
    cp -r "$REPOSITORY/examples/shop" .
    mark package >shop/notes.txt
    echo '<?php error_log($_POST["text"]);' >shop/log.php
    scpctl app push shop --db shop --import "$REPOSITORY/examples/shop.sql" --share-size 64MiB --env "GREETING=$(mark variable)"
    eventually shop log.php -d "text=$(mark log)"
    # The router logs the path. No instance runs on one of these servers.
    for number in 1 2 3; do HOSTNAME=n$number eventually shop "log.php/$(mark request)" -d text=visit; done
    for number in $(seq "$RECORDS_EACH"); do says "ordered $number" shop '' -d "product=1&number=$number"; done
    { numbered file && mark share; } >list
    says 'stored list' shop '' -F photo=@list
    in_mariadb "INSERT INTO products VALUES (4, '$(mark mariadb)', 1)"
    eventually in_postgres 'SELECT 1'
    in_postgres "CREATE TABLE patients AS SELECT n, '$(mark postgres)' AS name FROM generate_series(1, $RECORDS_EACH) n"
    scpctl db backup patients --wait
    scpctl db backup shop --wait
}

# Only an administrator names a folder. One marker is then only in the backups.
back_up() {
    mkdir ../nas
    scpctl backup schedule health --to "$(realpath ../nas)" --passphrase-file password --wait
    SCP_CONFIG=ana.toml put register 3 'head -c 4096 /dev/zero'
}

records_in_guest() { guest "cat /disk/records && head -c 4096 $(device register) | tr -d '\\0'"; }
records_in_postgres() { eventually in_postgres "SELECT 'patient ' || n FROM patients"; }

# What the application, the guest and PostgreSQL answer.
records() {
    eventually shop '?orders' | sed 's/^/order /'
    eventually shop uploads/list.bin
    records_in_postgres
    records_in_guest
}

is_healthy() {
    json status | jq -e '.nodes_up == 4' && json app show shop | jq -e '.phase == "running"' &&
        json db list | jq -e 'all(.ready)' && json volume list | jq -e 'all([.replicas[] | select(.in_sync and .up)] | length == 2)'
}
recovered() { eventually is_healthy; }

# The checks of the risks.

confidentiality() {
    refused 'not found|no volume|no project|forbidden|may not|not allowed' by olga volume export register stolen.raw
    ana vm log web >/dev/null
    ana volume export register register.raw
    MYSQL_PWD=$(cat shop.password) ana db export shop shop.sql
    for action in 'console.* web' 'volume register' 'database shop'; do says "ana .*$action.* allowed" by rui audit list --last 1000; done
}

# One of ana's actions, chosen at random: who asked from where, the outcome, what the city did then, and where the data is.
transparency() {
    local entry id name
    entry=$(by rui audit list --user ana --last 1000 --output json | jq -c '.items[] | select(.what | test("^create (vm|volume|database|app) "))' | shuf -n 1)
    id=$(jq -r .subject.id <<<"$entry") name=$(jq -r '.what | split(" ")[2]' <<<"$entry")
    echo "$entry" >&2
    jq -e '.who == "ana" and .address == "10.77.0.11" and .outcome == "done"' <<<"$entry"
    by rui events --last 1000 --output json | jq -se --arg id "$id" --argjson entry "$entry" 'any(.subject.id == $id and .index == $entry.index)'
    by rui where --output json | jq -e --arg name "$name" '.holdings | any(.name == $name)'
    by rui audit export audit.txt
    says 'unchanged' scpctl verify audit.txt --ca agueda.pem
    grep -q "$(jq -r .hash <<<"$entry")" audit.txt
}

location() { says 'n4 +no .*clause' ana explain web; }

# It prints the records of the restored database.
restore_alone() {
    export SCP_CONFIG=ana.toml
    {
        scpctl trash restore old
        eventually scpctl volume export old old.raw
        grep -q "$(mark trash)" old.raw
        scpctl volume delete old --yes
        scpctl db restore patients --as patients-copy --members 1 --wait
    } >&2
    DATABASE=patients-copy records_in_postgres
    scpctl db delete patients-copy --purge --yes >&2
}

# In Manchester, before there is a treaty, and while only Águeda has signed it.
is_stranger() {
    refused 'treaty' scpctl --city agueda status
    refused 'treaty' scpctl image pull agueda:shared --project default
}
invite() {
    scpctl federate invite manchester --controller "$CONTROLLER" --until 2099-12-31 --data personal --allow status,images,backups --file treaty.txt
    refused 'signed|signature|accept|other city|own' scpctl federate accept treaty.txt --yes
}
accept() { scpctl federate accept treaty.txt --yes --controller 'Manchester City Council'; }
ratify() { scpctl federate accept treaty.signed.txt --yes; eventually scpctl --city manchester status; }

# A partner may copy public images, as far as their class allows.
publish() {
    raw_image shared shared.raw
    scpctl image add shared.raw
    ana project classify image shared personal
    scpctl image set shared --public
}
adequacy_ends() { scpctl node law GB "adequacy:$(date -u -d "$1" +%F)"; }
accept_adequacy() { scpctl project policy health --clause personal:eea,adequacy; }
pull_is_refused() { eventually refused 'clause 1' scpctl image pull agueda:shared --project default; }
pull() { eventually scpctl image pull agueda:shared --project default; }

# Whether a signed document names the controller and the country.
names_law() {
    says 'unchanged' scpctl verify "$1" --ca agueda.pem
    grep -q "\"controller\": \"$CONTROLLER\"" "$1"
    grep -q '"country": "PT"' "$1"
}
law() {
    ana where --signed where.txt
    for document in where.txt health/SHA256SUMS.signed; do names_law $document; done
    grep -q "$CONTROLLER" audit.txt
    grep -q "$CONTROLLER" treaty.signed.txt
}

# The exit.

export_project() { ana project export health health --without image/shared; }
import_project() {
    scpctl project import health --ca agueda.pem
    scpctl activate project health --yes
    cp patients.password agueda.password
    new_password patients
}
use_home_password() { mv agueda.password patients.password; }

# It prints the records that QEMU, MariaDB, PostgreSQL and tar find in the export, without the platform.
records_without_platform() {
    while echo root && sleep 1 && echo 'cat /disk/records; echo end-$((1 + 1))'; do sleep 1; done |
        timeout 180 qemu-system-x86_64 -accel tcg -m 256 -display none -nic none -serial stdio -snapshot \
            -drive file=health/volumes/web.qcow2,if=virtio >serial 2>&1 &
    eventually grep -q ^end-2 serial
    kill $!
    tr -d '\r' <serial && echo
    qemu-img convert health/volumes/register.qcow2 plain.raw
    head -c 4096 plain.raw | tr -d '\0'
    tar -xOf health/shares/shop-files.tar --wildcards '*uploads/list.bin'
    (HOME=$PWD plain_mariadb health/databases/shop/shop.sql "SELECT concat('order ', number) FROM orders" || exit)
    plain_postgres health/databases/patients/patients.dump "SELECT 'patient ' || n FROM patients"
    rm -r /run/plain-postgres
}

# Backups in Manchester, and a new Águeda.

host_vault() { scpctl backup vault host agueda --quota 2GiB; }
add_vault() {
    scpctl backup vault add manchester --keep 30d --wait
    date -u +%FT%T.%3NZ >backed-up
}
hand_over() {
    scpctl backup vault export agueda agueda.backup --to "$(<backed-up)"
    scpctl federate leave agueda --yes
    rm treaty.txt treaty.signed.txt
}
init_from_backup() { scpctl init --from-backup agueda.backup --recovery-code-file recovery-code --original-is-lost; }
restore_from_vault() {
    scpctl backup vault restore manchester --wait
    rm n1-apps.pem
}

# Two people.

require_two_people() { ana approval rule health --approvers ana,rui; }

# Neither with a login, nor as root on the local socket, nor by a request of one's own making.
administrator_alone() {
    local who
    for who in 'by admin' scpctl; do
        refused 'two approvers' $who volume export register stolen.raw
        refused 'two approvers' $who backup unschedule health
        refused 'two approvers' $who project erase health --confirm health
        refused 'two approvers' $who user grant admin --role member --in health
    done
    says approval_needed curl -sS --unix-socket /run/scp/scpd.sock "http://localhost/v1/vms/$(json vm show web | jq -r .id)/console-log"
    test ! -e stolen.raw
    says 'good' scpctl backup show health
}

# Each prints its certificate as JSON, from the signed file.
erase_with_two_people() {
    refused 'one of rui' ana project erase health --confirm health
    by rui approval approve "$(ana approval list --output json | jq '[.. | .number? | numbers] | max')" >&2
    ana project erase health --confirm health --signed erasure.txt >&2
    json verify erasure.txt --ca agueda.pem
}
erase() {
    scpctl project erase health --confirm health --signed "erasure-$HOSTNAME.txt" >&2
    json verify "erasure-$HOSTNAME.txt"
}

"$@"
