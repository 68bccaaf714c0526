#!/bin/bash
# Deploys the viewer: a managed database, two VMs on different servers, and a load balancer. Repeat it for a new version.
# The settings are described in README.md.
set -euo pipefail
: "${IMAGE:=debian-12}" "${FLAVOR:=small}" "${KEYPAIR:=me}" "${SSH_KEY:=$HOME/.ssh/id_ed25519}"
SSH_KEY=$(realpath -e "$SSH_KEY")
cd "$(dirname "$0")"

files=$(mktemp -d)
trap 'rm -r "$files"' EXIT
./build.sh "$files/planning.war"
cp install.sh packages.txt "$files"

for vm in planning-1 planning-2; do
    if ! scpctl vm show $vm &>/dev/null; then
        scpctl vm create $vm --image "$IMAGE" --flavor "$FLAVOR" --keypair "$KEYPAIR" --anti-affinity planning --label role=planning --wait
    fi
done

if ! scpctl db show planning &>/dev/null; then
    scpctl db create planning --engine postgres --memory 512MiB --storage 2GiB --wait >/dev/null
fi
scpctl db extension planning postgis --wait >/dev/null
# A password is shown only once, so each deployment sets a new one. The VMs fail until they have it.
PGPASSWORD=$(scpctl db user password planning planning --wait --output json | jq -er .password)
export PGPASSWORD
printf '%s\n' PGHOST=planning.db PGDATABASE=planning PGUSER=planning "PGPASSWORD=$PGPASSWORD" >"$files/planning.env"
tables=$(scpctl db connect planning -- -Atc "SELECT count(*) FROM pg_tables WHERE tablename = 'parcels'")
if [ "$tables" = 0 ]; then
    scpctl db import planning schema.sql
fi

install_on() {
    local deadline=$((SECONDS + 900))
    until scpctl vm ssh -i "$SSH_KEY" "debian@$1" -- test -e /var/lib/cloud/instance/boot-finished </dev/null; do
        [ $SECONDS -lt $deadline ] || { echo "$1 has not booted; see: scpctl vm log $1" >&2; return 1; }
        sleep 5
    done
    tar -C "$files" -c . | scpctl vm ssh -i "$SSH_KEY" "debian@$1" -- 'mkdir -p planning && cd planning && tar -xm && sudo bash install.sh'
}
install_on planning-1 &
install_on planning-2
wait $!

if ! scpctl lb show planning &>/dev/null; then
    scpctl lb create planning --selector role=planning --member-port 8080 --health-path /health >/dev/null
fi
scpctl lb show planning
