# The scenes of the release upgrade demo. They run on n4, in a directory that all servers see. After --keep, each can be repeated:
# cargo xtask on n4 bash $PWD/tools/acceptance/src/demo/release_upgrade/steps.sh scenes check_leaks

PATIENCE_S=300
HERE=$(dirname "$0")
. "$HERE/../prelude.sh"
. "$HERE/../upgrade/packages.sh"
. "$HERE/../townhall/town.sh"
. "$HERE/clients.sh"
. "$HERE/stopped.sh"
export LC_ALL=C.UTF-8
unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY

SERVERS=(n1 n2 n3)
# A daily schedule that is not due during the demo.
NIGHTLY="0 $(date -ud '+12 hours' +%-H) * * *"
# Release 0.4 serves these files of the portal, and of WordPress's uploads.
LEAKS=(portal/backup.zip portal/cleanup.py portal/settings.json portal/old.html wordpress/wp-content/uploads/site.zip)

# play COMMIT SCPD: the release's commit, and the path of its program.
play() {
    pack "$@"
    scenes found start_town deploy install_wordpress open_services note_release
    scenes start_load upgrade check_ports check_leaks check_objects check_package check_tightened_binding check_open_binding
    scenes stop_load count_requests count_writes count_jobs count_mails count_checks
}

# The installed scpctl, which has the server's release.
scpctl() { on n1 /usr/bin/scpctl "$@"; }

# expect SENTENCE COMMAND…: records the outcome, and continues. Bash ignores errors inside the command, so only its status counts.
expect() {
    local output
    if output=$("${@:2}" 2>&1); then echo "ok: $1"; else echo "FAILED: $1: ${output:0:2000}"; fi | tee -a checks >&2
}
count_checks() { figure checks "$(count -E '^(ok|FAILED): ' checks)" && figure failed_checks "$(count '^FAILED: ' checks)"; }

# The release becomes version 1 of the packages, and the current code version 2.
pack() (
    mkdir -p packages/sources && cd packages
    git -C "$REPOSITORY" archive "$1" debian node/scpd.service | tar -xC sources
    lay_out "$(dirname "$2")" sources && deb scpctl 1 && deb scpd 1 'Depends: scpctl (= 1)'
    rm -r scpd scpctl
    lay_out ../../bin "$REPOSITORY" && deb scpctl 2 && deb scpd 2 'Depends: scpctl (= 2)'
    rm -r scpd scpctl
)

# On a server.
install_release() {
    install_systemctl "$(<"$HOSTNAME.flags") --accelerator tcg" "$(realpath "../$HOSTNAME")"
    dpkg --install packages/{scpctl,scpd}_1.deb
    install -m 644 -Dt /var/lib/scp-upgrade/packages packages/{scpctl,scpd}_2.deb
    eventually test -S /run/scp/scpd.sock
}

status_is() { json status | jq -e "$1"; }
found() {
    local server
    for server in "${SERVERS[@]}"; do on "$server" bash "$0" install_release; done
    scpctl init --city agueda --country PT
    for server in n2 n3; do on $server sh -c "/usr/bin/$(scpctl token create | grep -o 'scpctl join .*')"; done
    eventually status_is '.nodes_up == 3 and .survives >= 1'
    scpctl external-network create public --range 10.77.0.128/28
}

# The relay offers STARTTLS with a self-signed certificate, which the city is not told of.
start_town() {
    configure_postfix
    postconf -c $POSTFIX/etc smtpd_tls_security_level=may
    start_relay
    bash "$REPOSITORY/tools/acceptance/directory/slapd.sh" slapd start $TOWN
    scpctl app settings set --mail-relay smtp://$TOWN --mail-sender noreply@town.example
    scpctl directory add town --url ldaps://$TOWN --ca slapd/ca.pem --account cn=cloud,dc=town,dc=example --password-file slapd/service.txt
}

# A TCP load balancer needs a VM, which boots while the applications are pushed.
deploy() {
    printf '%s\n' '#!/bin/sh' 'mkdir /www && echo member >/www/index.html && httpd -p 8080 -h /www' >member.sh
    scpctl image add guest.qcow2 --name guest --wait
    scpctl vm create member --image guest --flavor tiny --user-data member.sh
    scpctl db create ledger --engine postgres --memory 256MiB --storage 1GiB --public | awk '$1 == "password" { print $2 }' >ledger.password

    cp -r "$HERE/../townhall/site" portal
    cp -r "$HERE/register" .
    cp -r "$HERE/jobs" wordpress/site/bin
    zip -qr backup.zip register && cp backup.zip portal
    zip -qj portal/forms.zip portal/list.txt
    echo 'print("cleaning")' >portal/cleanup.py
    echo '{"user": "portal", "password": "portal-secret"}' >portal/settings.json
    echo '<p><?php mysql_connect("db", "portal", "portal-secret"); ?>' >portal/old.html
    # Among random bytes, the marker is not compressed.
    openssl rand -hex 16 >marker
    { openssl rand 300000 && cat marker && openssl rand 300000; } >portal/marker.bin

    scpctl app push portal --name portal --instances 2 --memory 128MiB
    scpctl app push register --name register --memory 128MiB --db mysql --staff-group Clerks
    scpctl app cron add register expire --schedule "$NIGHTLY" -- php bin/expire.php
    scpctl app push wordpress/site --name wordpress --db mysql
    scpctl app ca | tee ca.pem >wordpress/ca.pem
    json app show portal | jq -er '.router_addresses[0]' >router
}

# The job `report` runs every minute, so that it meets each step of the upgrade.
install_wordpress() {
    eventually answers portal/ 200
    env -C wordpress bash "$REPOSITORY/tools/acceptance/apps/wordpress.sh" set_up wordpress.apps.internal "$(<router)" >&2
    visit wordpress '/wp-admin/admin-ajax.php?action=rest-nonce' -f -b wordpress/cookies >nonce
    scpctl app files put wordpress backup.zip wp-content/uploads/site.zip
    scpctl app cron add wordpress report --schedule '* * * * *' -- php bin/report.php
    scpctl app cron add wordpress archive --schedule "$NIGHTLY" -- php bin/archive.php
}

open_services() {
    scpctl lb create raw --tcp --port 20080 --member-port 8080 --member member
    json db show ledger | jq -er .public.address >ledger-address
    eventually ledger -c 'CREATE TABLE entries (client text, number int)'
    eventually balancer
    staff_logs_in desk
}

# answers APP/PATH STATUS
answers() { visit "${1%%/*}" "/${1#*/}" -o /dev/null -w '%{http_code}\n' | tee -a /dev/stderr | grep -qx "$2"; }

# in_php APP CODE: in a new instance.
in_php() { scpctl --quiet app run "$1" -- php -r "$2"; }
# query APP LOGIN SQL: the login is three arguments of mysqli.
query() { in_php "$1" "foreach ((new mysqli('localhost', $2))->query('$3') as \$row) echo implode(' ', \$row), PHP_EOL;"; }
BLOGGER="'blogger', 'typed-in', 'town_blog'"
# stranger APP DATABASE: prints whether an unknown login reaches the database.
stranger() {
    in_php "$1" "try { new mysqli('localhost', 'stranger', 'guess', '$2'); echo 'accepted'; } catch (Exception \$error) { echo \$error->getMessage(); }"
}
stranger_gets() { stranger "$1" "$2" | tee -a /dev/stderr | grep -q "$3"; }

# Modes, collations and time zones.
facts() {
    local app
    for app in portal register wordpress; do
        json app show $app | jq -c '{name, persistent_share, mounts, min_instances, cron, groups: .staff_only.groups}' &&
            in_php $app 'echo date_default_timezone_get(), " ", date("O"), " ", ini_get("intl.default_locale"), " ", `date +%z`;' || return
    done
    query wordpress "$BLOGGER" 'SELECT @@collation_database, @@collation_server, @@time_zone, @@system_time_zone' &&
        ledger -c 'SHOW timezone' -c "SELECT string_agg(name, ' ' ORDER BY name) FROM unnest('{Águeda,Zé,ana}'::text[]) name"
}

plain_marker() { grep -rlFf marker -D skip ../n[123]/var ../n[123]/system/upper || [ $? = 1 ]; }

# The controls: without them, the checks after the upgrade could pass for another reason.
note_release() {
    local leak
    for leak in "${LEAKS[@]}"; do answers "$leak" 200; done
    stranger_gets wordpress town_blog accepted
    stranger_gets register permits accepted
    plain_marker | grep . >&2
    facts | tee facts.before >&2
    eventually status_is '.survives >= 1 and (.services.problems | length) == 0'
}

upgrade() {
    local started=$SECONDS server level
    level=$(json status | jq -e .level)
    servers_with ip neigh show proxy | grep . >ledger-holder
    scpctl upgrade --yes --offline >&2
    figure upgrade_s $((SECONDS - started))
    for server in "${SERVERS[@]}"; do on "$server" dpkg-query -W scpd | grep -x 'scpd.2'; done
    eventually status_is ".level > $level"
    note_jobs
}

check_ports() {
    expect 'the public database admits everybody' ledger -c 'SELECT 1'
    expect 'the load balancer admits everybody' balancer
    expect 'a clerk logs in under the same name' staff_logs_in laptop
}

# Applications restart by themselves to get the new rules.
check_leaks() {
    local leak
    for leak in "${LEAKS[@]}"; do expect "$leak is closed" eventually is_closed "$leak"; done
    expect 'an archive of forms is served' answers portal/forms.zip 200
    expect 'an upload is served' answers "wordpress/wp-content/uploads/$(jq -er .media_details.file wordpress/before.json)" 200
}
# Several requests reach all instances.
is_closed() { for _ in {1..8}; do answers "$1" 403 || return; done; }

has_same_facts() { facts >facts.after && diff facts.before facts.after; }
check_objects() {
    scpctl settings set --time-zone Atlantic/Azores --locale cs-CZ
    echo 'Release 2' >portal/news.txt
    scpctl app push portal --name portal
    expect 'modes, collations and time zones stay, after new settings and a push' has_same_facts
}

has_no_plain_marker() { plain_marker >plain-files && ! grep . plain-files >&2; }
serves_marker() { visit portal /marker.bin -f | cmp - portal/marker.bin; }
check_package() {
    expect "no disk has the package's marker in the clear" eventually has_no_plain_marker
    expect 'the portal serves its marker' serves_marker
}

open_bindings() { json status | jq -r '.warnings[] | select(.code == "any_login_accepted") | .message + " " + .remedy'; }
is_named() { open_bindings | grep "^app $1:"; }
is_not_named() { open_bindings >open-bindings && ! grep "^app $1:" open-bindings; }
warnings() { json app show "$1" | jq -r '.warnings[]'; }
is_reported() { warnings register | grep janitor; }
# pasted COMMAND…: runs the scpctl command at the end of each line that it prints.
pasted() { "$@" | grep -oP '.*\Kscpctl .*' >pasted.sh && on n1 env PATH=/usr/bin bash -ex pasted.sh; }

expire_permits() { scpctl app run register -- php bin/expire.php; }

# The city observes a binding for five minutes.
check_tightened_binding() {
    PATIENCE_S=480 expect "WordPress's binding is tightened by itself" eventually is_not_named wordpress
    expect 'WordPress refuses a stranger' stranger_gets wordpress town_blog 'Access denied'
    expect "WordPress's nightly job has kept its login" scpctl app run wordpress -- php bin/archive.php
    note_jobs
}

check_open_binding() {
    # The register's observation may have begun a little after that of WordPress.
    sleep 20
    expect 'status names the binding whose nightly job computes its login' is_named register
    expect 'that job works' expire_permits
    expect 'app show names its login' eventually is_reported
    expect 'the command of app show accepts it' pasted is_reported
    expect 'the command of status succeeds' pasted is_named register
    expect 'status names no binding' eventually is_not_named '.*'
    PATIENCE_S=30 expect 'the register refuses a stranger' eventually stranger_gets register permits 'Access denied'
    expect 'the job still works' expire_permits
}

"$@"
