# What the people of the theft demo type. `steps.sh STEP` runs on a server, in a directory that all servers see, and fails at the
# first command that fails.

PATIENCE_S=120
. "$(dirname "$0")/../prelude.sh"

IDENTITY=/var/lib/scp/identity

# totp
. "$REPOSITORY/cli/tests/inputs/logins.sh"

log_in() { by "$1" login --node 10.77.0.11 --user "${3:-$1}" --ca "$2" --password-file password; }

# note KIND TEXT: the search looks for this text. mark KIND: invents such a text, and prints it.
note() { [ -n "$2" ] && echo "$2" >>"markers/$1"; }
mark() { local text && text=mark$(openssl rand -hex 8) && note "$1" "$text" && echo "$text"; }

# shop SERVER PATH OPTION…: through the router of that server.
shop() { curl -fsS --max-time 20 --noproxy '*' --cacert "${TRUST:-apps.pem}" --connect-to "::10.77.0.1$1:" "https://shop.apps.internal/$2" "${@:3}"; }
in_postgres() { PGPASSWORD=$(cat patients.password) scpctl db connect patients --user patients --database patients -- -qAtc "$1"; }

found() {
    mkdir markers
    mark login_password >password
    json init --city agueda --country PT --admin-password-file password >init.json
    jq -r '.recovery_code // empty' init.json >recovery-code
    [ ! -s recovery-code ] || note recovery_code "$(cat recovery-code)"
    scpctl context show --ca >old.pem
}
found_partner() { scpctl init --city braga --country PT; }
is_ready() { json status | jq -e '.survives >= 1'; }

invite() { rm -f treaty.txt treaty.signed.txt && scpctl federate invite braga --controller Águeda --until 2099-12-31 --allow status --file treaty.txt; }
accept() { scpctl federate accept treaty.txt --yes --controller Braga; }
ratify() { scpctl federate accept treaty.signed.txt --yes && eventually scpctl --city braga status; }

plant() {
    eventually is_ready
    log_in admin old.pem
    plant_application
    plant_database
    plant_vm
    plant_image
    plant_logins
    plant_certificates
    plant_settings
}

plant_application() {
    json db create shop --engine mysql --members 3 --memory 256M --storage 1G >/dev/null
    cp -r "$REPOSITORY/examples/shop" .
    echo '<?php echo parse_url(getenv("DATABASE_URL"), PHP_URL_PASS), " ", getenv("TOKEN");' >shop/secrets.php
    mark package >shop/passport.txt
    echo '<?php echo file_put_contents("/tmp/form", $_POST["text"]);' >shop/form.php
    scpctl app push shop --db shop --import "$REPOSITORY/examples/shop.sql" --share-size 64MiB --env "TOKEN=$(mark variable)"
    scpctl app ca >apps.pem
    eventually shop 1 secrets.php >secrets
    grep -qFf markers/variable secrets
    shop 1 passport.txt | grep -qFf markers/package
    shop 1 form.php -d "text=$(mark written_file)"
    note application_database_password "$(cut -d' ' -f1 secrets)"
}

plant_database() {
    json db create patients --engine postgres --members 3 --memory 256M --storage 512M --wait | jq -er .password >patients.password
    note database_password "$(cat patients.password)"
    eventually in_postgres 'SELECT 1'
    local name && name=$(mark row)
    in_postgres "CREATE TABLE patients (name text PRIMARY KEY); INSERT INTO patients VALUES ('$name')"
    # The engine logs the statement and the row.
    name=$(mark engine_log)
    in_postgres "INSERT INTO patients VALUES ('$name'), ('$name')" && return 1
    eventually eval 'scpctl db logs patients | grep -Ff markers/engine_log'
}

plant_vm() {
    scpctl image add guest.qcow2 --name guest --public --wait
    printf '#!/bin/sh\n# %s\n' "$(mark user_data)" >user-data
    scpctl vm create web --image guest --flavor tiny --user-data user-data --wait
}

# The volume's replicas read the image, which each of their servers unpacks.
plant_image() {
    truncate -s 1M scans.raw
    mark image | dd of=scans.raw bs=1 seek=70000 conv=notrunc status=none
    qemu-img convert -O qcow2 scans.raw scans.qcow2
    scpctl image add scans.qcow2 --wait
    scpctl volume create scans --from-image scans --wait
}

plant_logins() {
    scpctl user create ana --grant default=manager --password-file password
    log_in ana old.pem
    note api_token "$(by ana token create ci --output json | jq -er .token)"
    mark totp_secret | tr -d '\n' | base32 >secret
    by ana user totp enable --secret-file secret --password-file password --code "$(totp)" >recovery-codes
    [ ! -s recovery-codes ] || note totp_recovery_code "$(head -1 recovery-codes)"
    local token body
    body=$(jq -nc --arg password "$(cat password)" '{auth: {identity: {methods: ["password"],
        password: {user: {name: "admin", domain: {id: "default"}, $password}}}, scope: {system: {all: true}}}}')
    token=$(keystone auth/tokens -D - -o /dev/null --json "$body" | tr -d '\r' | sed -n 's/^x-subject-token: //p')
    body=$(json user show admin | jq -c --arg blob "$(mark openstack_credential)" '{credential: {type: "cert", user_id: .id, $blob}}')
    keystone credentials -H "X-Auth-Token: $token" --json "$body"
}
keystone() { curl -fsS --noproxy '*' --cacert old.pem "https://10.77.0.11:8443/identity/v3/$1" "${@:2}"; }

# certify KIND HOST
certify() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -keyout "$1.key" -out "$1.pem" -subj "/CN=$1" \
        -addext "subjectAltName=DNS:$2" -addext basicConstraints=CA:FALSE 2>/dev/null
    note "$1" "$(sed -n 3p "$1.key")"
}

# The control city runs release 0.3, which takes these options without the verb.
set_app_settings() {
    if scpctl app settings --help | grep -w '^  set' >/dev/null; then scpctl app settings set "$@"; else scpctl app settings "$@"; fi
}

plant_certificates() {
    certify certificate_key portal.town.example
    scpctl certificate set portal.town.example --certificate certificate_key.pem --key certificate_key.key
    certify wildcard_key '*.apps.internal'
    set_app_settings --certificate wildcard_key.pem --key wildcard_key.key
    set_app_settings --no-certificate
}

# Nothing listens at these loopback ports.
plant_settings() {
    set_app_settings --mail-relay "smtps://town:$(mark relay_password)@127.0.0.1:4650" --mail-sender town@town.example
    set_app_settings --registry "pypi=https://town:$(mark mirror_password)@127.0.0.1:4430/simple"
    scpctl alert add "https://127.0.0.1:4430/$(mark webhook)" --name hook
}

# What the account `nobody` can read or list on this server. The root of sandboxes, also of jobs, has only mount points and copies of public files of /etc.
readable() {
    find /var/lib/scp /run/scp -xdev -mindepth 1 \( -path '*/sandboxes/root' -o -path /run/scp/jobs/root \) -prune -o \( -type f -o -type d \) -print0 2>/dev/null |
        xargs -0 setpriv --reuid 65534 --regid 65534 --clear-groups sh -c 'for f; do [ -r "$f" ] && echo "$f"; done; true' sh || true
}

# The temporary disks of applications are files without names. This copies their used blocks to DIRECTORY.
copy_temporary_disks() {
    mkdir -p "$1"
    { findmnt -rnvo SOURCE,TARGET -t ext4 | grep -E '^/dev/loop[0-9]+ /run/scp/apps/(archives/[^/]*|.*/disk|.*/result)$' || true; } | sort -u |
        while read -r device at; do
            sync -f "$at" && e2image -Qaf "$device" "$1/${device##*/}.qcow2" 2>/dev/null || [ ! -e "$at" ]
        done
}

# search DIRECTORY: each kind of secret that a file there has in the clear, with that file.
search() {
    copy_temporary_disks "$1/temporary-disks"
    cat markers/* >patterns
    { LC_ALL=C grep -raoFf patterns -D skip "$1" || [ $? = 1 ]; } | sort -u | while IFS= read -r hit; do
        echo "$(basename "$(grep -lxF -- "${hit##*:}" markers/*)") ${hit%:*}"
    done
}

sign() { scpctl audit export before.txt; }
# Root on a server follows at once. Other clients need the new CA.
update_clients() {
    scpctl context show --ca >new.pem
    log_in updated new.pem admin
    by updated vm list
    scpctl verify before.txt --ca new.pem
    scpctl app ca --browsers >browsers.pem
    TRUST=browsers.pem shop 1 '' -o /dev/null
}

is_recovered() {
    json app show shop | jq -e '.phase == "running"' && json vm show web | jq -e '.phase == "running"' &&
        shop 1 '' -d "product=1&number=$((100000 + RANDOM))" && shop 2 '' && in_postgres 'SELECT 1' && by admin status && scpctl --city braga status
}
recovered() { eventually is_recovered; }

# Clients that still have the old CA. One line for each request, until the file `stop` exists.
load() {
    local number=0
    repeat() { until [ -e stop ]; do "$@" >/dev/null 2>>load-errors && echo "ok $1" || echo "failed $1"; sleep 0.1; done; }
    order() { number=$((number + 1)) && shop $((number % 2 + 1)) '' -d "product=1&number=$number"; }
    write() { number=$((number + 1)) && by admin annotate project default --description "$number"; }
    query() { in_postgres 'SELECT count(*) FROM patients'; }
    repeat order & repeat write & repeat query &
    wait
}

replace_keys() { scpctl encryption replace-keys --stolen n3 --yes; }

# The secrets still open after a restart of everything that holds keys.
secrets_open() {
    scpctl app restart shop --wait
    [ "$(TRUST=browsers.pem eventually shop 2 secrets.php)" = "$(cat secrets)" ]
    TRUST=browsers.pem shop 2 passport.txt | grep -qFf markers/package
    eventually scpctl volume export scans exported.raw
    cmp exported.raw scans.raw
    by ana login --node 10.77.0.12 --user ana --ca new.pem --password-file password --code "$(totp 1)"
}

# The probes run on the stolen server, and succeed if its identity is accepted.

# A server needs a quorum to query a partner.
run_alone() { scpctl recover --confirm agueda && eventually scpctl project list; }
by_mesh() { scpctl project list --timeout 15; }
by_partner() { scpctl --city braga flavor list --timeout 15; }
# A gateway answers a member's request, if only to refuse it.
by_gateway() {
    # OpenSSL reads only the first version of PKCS #8.
    { printf '\x30\x2e\x02\x01\x00' && head -c 48 "$IDENTITY/node.key" | tail -c 43; } >stolen.key
    { echo nothing && sleep 2; } | timeout 10 openssl s_client -quiet -no_ign_eof -alpn scp-volume/1 -connect 10.77.0.11:7600 \
        -cert "$IDENTITY/node.pem" -key stolen.key -keyform DER >answer 2>/dev/null || true
    grep -E '^(ok|no)' answer
}
# by_scpctl CA: a client with that CA takes the stolen HTTPS certificate for the city's.
by_scpctl() {
    rm -f received
    { sleep 4 | timeout 4 openssl s_server -quiet -accept 10.77.0.13:9443 -cert "$IDENTITY/https.pem" -cert_chain "$IDENTITY/https.pem" >received; } &
    sleep 1
    timeout 2 env SCP_CONFIG=fooled.toml scpctl login --node 10.77.0.13:9443 --user admin --ca "$1" --password-file password || true
    wait
    [ -s received ]
}

"$@"
