# The town's services and the Internet, all on n4. Its firewall lets the servers reach only $TOWN.
# `demo release-upgrade` uses the mail relay too.

TOWN=10.77.0.14
ROUTERS=(10.77.0.11 10.77.0.12 10.77.0.13)
INTERNET=198.51.100.10
# nginx. Visitors have the other addresses of its range; $DESK is the default.
FRONT=203.0.113.1
DESK=203.0.113.50
DOMAIN=apps.town.example
POSTFIX=/run/postfix

. "$REPOSITORY/cli/tests/inputs/outbound.sh"
TARGET=sftp
. "$HERE/../disaster/targets.sh"
NAS=$INTERNET
soon() { eventually "$@"; }

scenes() { local scene && for scene; do echo "--- $scene, after $SECONDS s" >&2 && $scene; done; }
figure() { echo "$1 $2" | tee -a figures >&2; }
daemon() { setsid --fork "${@:2}" >>"../n4/$1.log" 2>&1; }
# on SERVER COMMAND…
on() { SCP_CONFIG=$PWD/../$1/scpctl.toml nsenter --target "$(cut -d' ' -f1 "../$1/anchor")" --net --mount --uts -- env -C "$PWD" "${@:2}"; }
count() { grep -c "$@" || [ $? = 1 ]; }

build_town() {
    # A killed Squid leaves its shared memory behind.
    mount -t tmpfs tmpfs /dev/shm
    start_firewall
    daemon samba bash "$0" directory start $TOWN
    DNS_ADDRESS=$TOWN daemon acme bash "$REPOSITORY/cli/tests/inputs/files/acme-lab.sh" lab $INTERNET town.example $FRONT
    start_squid $TOWN $INTERNET
    openssl rand -hex 8 >target-password
    serve_sftp
    configure_postfix
    eventually test -e lab/root.pem
    start_nginx
}

directory() { bash "$REPOSITORY/tools/acceptance/directory/samba.sh" samba "$@"; }
listens() { ss -Hltn "src $1" | grep .; }

start_firewall() {
    local server
    ip address add $INTERNET/32 dev lo
    ip address add $DESK/24 dev lo
    ip route add local $FRONT dev lo src $DESK
    # Otherwise most refusals would become time-outs.
    sysctl -q net.ipv4.icmp_ratemask=0
    nft -f - <<END
table ip town {
    counter direct {}
    counter resolver {}
    set destinations { type ipv4_addr . inet_service; flags dynamic; }
    chain from_servers {
        type filter hook prerouting priority 0
        iifname != eth0 accept
        ip daddr { 10.77.0.0/24, 224.0.0.0/4, 255.255.255.255 } accept
        udp dport 53 counter name resolver reject
        meta l4proto { tcp, udp } add @destinations { ip daddr . th dport }
        counter name direct reject
    }
}
END
    # The firewall must refuse and count a connection of each server.
    for server in n1 n2 n3; do
        on $server ip route add default via $TOWN
        if on $server curl -s --max-time 2 http://$INTERNET:9/; then false; fi
        (($(packets direct) > 0))
        nft 'reset counter ip town direct; flush set ip town destinations'
    done
}
packets() { nft list counter ip town "$1" | awk '$1 == "packets" { print $2 }'; }

# The portal is forwarded as plain HTTP, so only X-Forwarded-Proto has its scheme. nginx also plays the webhook's receiver.
start_nginx() {
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout front.key -out front.pem -subj /CN=front \
        -addext "subjectAltName=DNS:*.$DOMAIN" 2>/dev/null
    cat front.pem lab/root.pem >trusted.pem
    cat >nginx.conf <<END
daemon off;
pid /run/nginx.pid;
events {}
http {
    $(for kind in client_body proxy fastcgi uwsgi scgi; do echo "${kind}_temp_path /run/nginx-$kind;"; done)
    access_log $PWD/front.log;
    log_format body escape=none \$request_body;
    upstream plain { $(printf 'server %s:80 max_fails=0; ' "${ROUTERS[@]}") }
    upstream tls { $(printf 'server %s:443 max_fails=0; ' "${ROUTERS[@]}") }
    ssl_certificate $PWD/front.pem;
    ssl_certificate_key $PWD/front.key;
    proxy_set_header Host \$http_host;
    proxy_set_header X-Forwarded-For \$proxy_add_x_forwarded_for;
    proxy_set_header X-Forwarded-Proto \$scheme;
    proxy_ssl_server_name on;
    proxy_ssl_name \$host;
    proxy_ssl_verify on;
    proxy_ssl_verify_depth 3;
    proxy_ssl_trusted_certificate $PWD/lab/root.pem;
    add_header X-Router \$upstream_addr always;
    server { listen $FRONT:443 ssl; location / { proxy_pass https://tls; } }
    server { listen $FRONT:443 ssl; server_name portal.$DOMAIN; location / { proxy_pass http://plain; } }
    server {
        listen $INTERNET:443 ssl;
        ssl_certificate $PWD/lab/server.pem;
        ssl_certificate_key $PWD/lab/server.key;
        # nginx reads a body only to forward it.
        location /hook { access_log $PWD/hooks.log body; proxy_pass http://127.0.0.1:8204; }
    }
    server { listen 127.0.0.1:8204; return 204; }
}
END
    daemon nginx nginx -e stderr -c "$PWD/nginx.conf"
    eventually listens $FRONT:443
}

# It requires STARTTLS and a full host name, and knows only ana and rui.
configure_postfix() {
    install -d $POSTFIX/{etc,queue}
    install -d -o nobody $POSTFIX/mail
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout relay.key -out relay.pem -subj /CN=relay \
        -addext "subjectAltName=IP:$TOWN" -addext basicConstraints=CA:FALSE 2>/dev/null
    cp /usr/share/postfix/master.cf.dist $POSTFIX/etc/master.cf
    cat >$POSTFIX/etc/main.cf <<END
compatibility_level = 3.6
queue_directory = $POSTFIX/queue
data_directory = $POSTFIX/data
maillog_file = $PWD/postfix.log
maillog_file_prefixes = $PWD
myhostname = mail.town.example
inet_interfaces = $TOWN
inet_protocols = ipv4
mydestination =
alias_maps =
default_transport = error
in_flow_delay = 0
smtpd_peername_lookup = no
smtpd_helo_restrictions = reject_non_fqdn_helo_hostname
smtpd_tls_security_level = encrypt
smtpd_tls_chain_files = $PWD/relay.key, $PWD/relay.pem
virtual_mailbox_domains = town.example
virtual_mailbox_base = $POSTFIX/mail
virtual_mailbox_maps = inline:{ana@town.example=ana/, rui@town.example=rui/}
virtual_uid_maps = static:65534
virtual_gid_maps = static:65534
END
    # Postfix waits until a new file is some seconds old.
    touch -d '1 minute ago' $POSTFIX/etc/*.cf
    postconf -c $POSTFIX/etc -F '*/*/chroot = n'
}
start_relay() { listens $TOWN:25 || postfix -c $POSTFIX/etc start >>postfix.log 2>&1; }
stop_relay() { postfix -c $POSTFIX/etc stop >>postfix.log 2>&1 && eventually eval "! listens $TOWN:25"; }

# The file `letters` has a line `RECIPIENT SUBJECT` for each mail that must arrive.
received() { find $POSTFIX/mail -path '*/new/*' -type f -exec grep -H '^Subject: ' {} + | sed -E 's|.*/(\w+)/new/.*Subject:|\1|' | sort; }
missing() { sort letters | comm -23 - <(received); }
has_all_letters() { [ -z "$(missing)" ]; }
