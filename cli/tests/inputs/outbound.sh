# For outbound.txt. `demo townhall` uses Squid too.

# start_squid [ADDRESS DESTINATION]: at port 3128, for the user cloud with the password in proxy-password. It reaches only the destination.
start_squid() {
    local dir=/run/squid-test
    echo 'sw@rd:f/sh' >proxy-password && install -d -o proxy $dir
    echo "cloud:$(openssl passwd -apr1 -in proxy-password)" >$dir/users && chmod 644 $dir/users
    cat >$dir/squid.conf <<CONF
http_port ${1:-10.77.0.11}:3128
visible_hostname proxy.test
dns_nameservers 127.0.0.1
auth_param basic program /usr/lib/squid/basic_ncsa_auth $dir/users
acl users proxy_auth REQUIRED
acl here dst -n ${2:-10.77.0.11}
http_access allow here users
http_access deny all
cache deny all
pinger_enable off
max_filedescriptors 1024
netdb_filename none
pid_filename none
cache_log $dir/cache.log
access_log stdio:$dir/access.log
CONF
    squid -N -n "test$RANDOM" -f $dir/squid.conf >squid.log 2>&1 &
    echo $! >squid.pid
    soon grep -q 'Accepting HTTP' $dir/cache.log
}
proxied() { soon grep -- "$1.* cloud " /run/squid-test/access.log; }

start_outside() {
    certify relay IP:10.77.0.11,DNS:hook.town.test && mkdir -p site && echo 'from outside' >site/file
    python3 "$HERE/outbound.py" 10.77.0.11 >relay.log 2>&1 &
    soon grep -q ready relay.log
}

start_outside_registry() {
    local REGISTRY=10.77.0.11:2223
    serve_registry >/dev/null 2>&1 &
    soon registry_answers && publish_image node:24 '{}'
}

# An application whose build downloads a file, and records its environment.
push_mailer() {
    mkdir -p mailer && date +%N >mailer/version
    echo '<?php echo mail($_GET["to"], "Hi", "letter to $_GET[to]", "From: Shop <shop@example.org>") ? "accepted" : "refused";' >mailer/index.php
    echo 'build = "curl -s http://10.77.0.11:8099/file >built.html; env >>built.html"' >mailer/scp.toml
    scpctl app push mailer --instances 2 --disposable && soon scpctl app ca >apps-ca.pem
}
built() { page "$1" https://mailer.apps.internal/built.html; }
mail_to() { page accepted "https://mailer.apps.internal/?to=$1"; }
relayed() { soon grep -- "$1" relay.log; }

# plant_markers: puts the word MARKER wherever tenants store text, and a token of one project into the file limited.
plant_markers() {
    printf '#!/bin/sh\necho MARKER\n' >marker.sh && guest_disk marker.raw && scpctl image add marker.raw && scpctl flavor create marker --vcpus 1 --memory 64M --disk 16M &&
        scpctl vm create marked --image marker --flavor marker --disk ephemeral --user-data marker.sh --stopped && scpctl vm label marked pin=MARKER &&
        scpctl app cron add mailer marker --schedule @yearly -- echo MARKER && scpctl app env mailer --set PIN=MARKER &&
        scpctl context show --ca >ca.pem && scpctl token create limited --user admin --role member >limited || return
    # Without systemd, the bundle reads the log in the data directory.
    { cat "$HOME/scpd.log" && echo "2026-01-01T00:00:00Z  WARN scp_node: failed error=https://ana:MARKER@hooks.example/MARKER $(cat limited)"; } >/var/lib/scp/scpd.log
} >/dev/null
unpack_bundle() { rm -rf bundle && mkdir bundle && tar -xf "$1" -C bundle --strip-components 1; }
