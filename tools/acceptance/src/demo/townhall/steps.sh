# The scenes of the town hall demo. They run on n4, in a directory that all servers see. After --keep, each can be repeated:
# cargo xtask on n4 bash $PWD/tools/acceptance/src/demo/townhall/steps.sh scenes clerk count_connections

PATIENCE_S=120
HERE=$(dirname "$0")
. "$HERE/../prelude.sh"
. "$HERE/town.sh"
export LC_ALL=C.UTF-8
HOSTNAME=$(hostname)
unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY

before_power_cut() { scenes configure deploy wildcard citizens webhook add_target clerk back_up queue_mail; }
after_power_cut() { scenes deliver_mail await_portal queue_mail; }
after_loss() { scenes remove_server deliver_mail count_connections; }

scpctl() { on n1 scpctl "$@"; }
# visit APP PATH OPTION…: through nginx, or else at the router $AT.
visit() { curl -sS --max-time 30 --cacert trusted.pem --connect-to "::${AT:-$FRONT}:" "https://$1.$DOMAIN$2" "${@:3}"; }
tunnelled() { proxied "TCP_TUNNEL/200 .* CONNECT $INTERNET:$1"; }

# The proxy's CA is the one that signed the webhook's certificate.
configure() {
    scpctl proxy set $TOWN:3128 --user cloud --password-file proxy-password --ca lab/server-ca.pem
    scpctl app settings set --domain $DOMAIN --trusted-proxy $TOWN --mail-relay "smtp://$TOWN:25?tls=required" --mail-ca relay.pem \
        --mail-sender noreply@town.example --mail-rewrite-from true
    scpctl app settings set --acme-directory https://$INTERNET:14000/dir --acme-root lab/server-ca.pem --acme-eab-id town \
        --acme-eab-key lab/eab.key --acme-dns-server $TOWN:5354 --acme-dns-key lab/tsig.key --acme-wildcard --wait
    scpctl proxy test >&2
    eventually listens $TOWN:636
    scpctl directory show town 2>/dev/null ||
        scpctl directory add town --url ldaps://$TOWN --ca samba/ca.pem --account cloud@town.example --password-file samba/service.txt
}

deploy() {
    cp -r "$HERE/site" .
    scpctl app push site --name portal --instances 2 --disposable
    scpctl app push site --name register --staff-group Clerks
}

presented() {
    openssl s_client -connect "$1:443" -servername register.$DOMAIN -verify_hostname any.$DOMAIN -CAfile lab/root.pem \
        -verify_return_error </dev/null | openssl x509 -noout -fingerprint
}
wildcard() {
    local router
    for router in "${ROUTERS[@]}"; do eventually presented "$router"; done >wildcards
    tunnelled 14000
    figure wildcard_certificates "$(sort -u wildcards | wc -l)"
}

# seen_as ADDRESS OPTION…: prints whether the portal sees a visitor with that address, over HTTPS.
seen_as() { visit portal / -f --interface "$@" | grep '^{' | jq --arg client "https $1" '.client == $client'; }
citizens() {
    local n router claim='X-Forwarded-For: 192.0.2.7'
    for router in "${ROUTERS[@]}"; do AT=$router eventually visit portal / -f; done
    # A neighbour of nginx, which is not trusted.
    ip address replace 10.77.0.200/24 dev eth0
    {
        for n in {101..109}; do seen_as "203.0.113.$n"; done
        for n in {111..119}; do seen_as "203.0.113.$n" -H "$claim"; done
        for router in "${ROUTERS[@]}"; do AT=$router seen_as 10.77.0.200 -H "$claim"; done
    } >addresses.citizens
    count_addresses
}
count_addresses() {
    figure client_addresses "$(cat addresses.* | wc -l)"
    figure wrong_client_addresses "$(cat addresses.* | count -vx true)"
}

webhook() {
    : >hooks.log
    scpctl alert show chat 2>/dev/null || scpctl alert add https://$INTERNET/hook --name chat
    scpctl alert test chat
    tunnelled 443
    figure proxied_webhooks "$(jq -s 'map(select(.event == "test")) | length' hooks.log)"
}

# The first backup runs during the next scene.
add_target() {
    scpctl backup target show nas 2>/dev/null || json backup target add nas "sftp://backup@$NAS/city" --password-file target-password
}
back_up() {
    scpctl backup target run nas --wait
    scpctl restore files register-files / --list
    tunnelled 22
    figure proxied_backups "$(find ../n4/nas -path '*/snapshots/*' -type f | wc -l)"
}

# without_login PATH OPTION…: prints whether the register served its page. A failure of the site is not a refusal.
without_login() {
    local response
    response=$(visit register "$@" -w ' %{http_code}')
    case $response in
        *PERMITS*) echo true ;;
        *' 303' | *' 401' | *' 403') echo false ;;
        *) echo "$response" >&2 && false ;;
    esac
}
clerk() {
    local AT
    directory enable maria
    node "$HERE/clerk.mjs" "https://register.$DOMAIN/" $FRONT $DESK "$0" >clerk.json
    jq '.addresses[]' clerk.json >addresses.clerks
    count_addresses
    jq '.anonymous[]' clerk.json >anonymous
    for AT in $FRONT "${ROUTERS[@]}"; do
        without_login /
        without_login /list.txt
        # The curl of Debian 12 can discard an HTTP/2 response that precedes the end of its request.
        without_login / -d permit=7 --http1.1
        without_login / -H 'X-Forwarded-User: joao'
    done >>anonymous
    figure anonymous_requests "$(wc -l <anonymous)"
    figure anonymous_pages "$(count -vx false anonymous)"
    figure leaver_access_s "$(jq .leaver_access_s clerk.json)"
}

# Each letter goes to ana, to rui, and to an address that Postfix refuses.
send_letters() {
    local letter
    for letter in $(seq -f "letter-$(date +%s%N)-%g" "$1"); do
        visit portal / -f -d "letter=$letter" | grep -x accepted
        printf "%s $letter\n" ana rui >>letters
    done
}
has_queued() { json mail queue | jq -e ".unreachable == [] and .total == $1"; }
has_replicas() {
    local server
    for server in $(json node list | jq -r '(.items? // .)[].name'); do on "$server" find /var/lib/scp -ignore_readdir_race -maxdepth 4 -path '*/mail/*@*'; done | wc -l | grep -x "$1"
}

queue_mail() {
    start_relay
    send_letters 4
    eventually has_all_letters
    eventually has_queued 0
    eventually has_replicas 0
    stop_relay
    send_letters 12
    has_replicas 12
    has_queued 12
    json mail queue | jq '.mails | map(select(.node != "n1")) | group_by(.node) | max_by(length)' >queue.json
    jq -er '.[0].node' queue.json >queue-server
    figure mails_queued_at_power_cut "$(jq length queue.json)"
}
await_portal() { eventually eval 'scpctl app list | grep "portal.*2 of 2"' && citizens; }
remove_server() { eventually scpctl node remove "$(<queue-server)" --force --yes; }
deliver_mail() {
    start_relay
    eventually has_all_letters || missing >&2
    figure mails_sent "$(wc -l <letters)"
    figure mails_lost "$(missing | wc -l)"
    eventually has_queued 0
    figure mails_duplicated "$(received | uniq -d | wc -l)"
    grep -rqx 'From: Permits <noreply@town.example>' $POSTFIX/mail
}

count_connections() {
    figure proxied_connections "$(count TCP_TUNNEL/200 /run/squid-test/access.log)"
    figure resolver_queries "$(packets resolver)"
    figure direct_connections "$(packets direct)"
    [ "$(packets direct)" = 0 ] || nft list set ip town destinations >&2
}

"$@"
