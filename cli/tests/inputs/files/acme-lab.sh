#!/usr/bin/env bash
# acme-lab.sh DIRECTORY ADDRESS ZONE [ROUTER]: runs BIND and the ACME server Pebble for tests, until it is killed.
#
# BIND serves ZONE at ADDRESS:5354, and resolves every name in it to ROUTER (default: ADDRESS). Pebble's directory is
# https://ADDRESS:14000/dir, and requires the external account "town". The files in DIRECTORY are:
#   tsig.key      for --acme-dns-key          eab.key    for --acme-eab-key
#   server-ca.pem for --acme-root             root.pem   the root of the issued certificates; appears when both servers answer
# DNS_ADDRESS gives BIND an address of its own.
set -euo pipefail
mkdir -p "$1" && cd "$1"
address=$2 dns=${DNS_ADDRESS:-$2} zone=$3 router=${4:-$2} PATH=$PATH:/usr/sbin
rm -f root.pem zone.jnl

tsig-keygen acme >tsig.key
cat >zone <<END
\$TTL 60
@ SOA ns hostmaster 1 60 60 600 1
@ NS ns
ns A $dns
* A $router
END
cat >named.conf <<END
include "$PWD/tsig.key";
options {
    directory "$PWD"; pid-file none; session-keyfile none;
    listen-on port 5354 { $dns; }; listen-on-v6 { none; };
    recursion no; notify no; dnssec-validation no;
};
controls { };
zone "$zone" { type primary; file "zone"; update-policy { grant acme zonesub TXT; }; };
END

certify() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$1.key" -out "$1.pem" -subj "/CN=$1" "${@:2}" 2>/dev/null; }
certify server-ca
certify server -CA server-ca.pem -CAkey server-ca.key -addext "subjectAltName=IP:$address" -addext basicConstraints=CA:FALSE
openssl rand 33 | basenc --base64url >eab.key
cat >pebble.json <<END
{"pebble": {"listenAddress": "$address:14000", "managementListenAddress": "$address:15000",
    "certificate": "server.pem", "privateKey": "server.key", "httpPort": 80, "tlsPort": 443,
    "externalAccountBindingRequired": true, "externalAccountMACKeys": {"town": "$(cat eab.key)"}}}
END

setpriv --pdeathsig KILL named -g -n 1 -c "$PWD/named.conf" >named.log 2>&1 &
PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=${PEBBLE_AUTHZREUSE:-0} \
    setpriv --pdeathsig KILL pebble -config pebble.json -dnsserver "$dns:5354" >pebble.log 2>&1 &
until [[ $(dig +short +tcp -p 5354 "@$dns" "ns.$zone") == "$dns" ]] &&
    curl -fs --max-time 5 --noproxy '*' --cacert server-ca.pem "https://$address:15000/roots/0" -o root.new; do
    ((SECONDS < 60)) || { cat named.log pebble.log >&2; exit 1; }
    sleep 0.1
done
mv root.new root.pem
wait -n
