#!/bin/bash
# Deploys the site in one VM with its own MariaDB. A load balancer gives it an HTTPS address. Repeat it for a new version.
# The settings are described in README.md.
set -euo pipefail
: "${IMAGE:=debian-12}" "${FLAVOR:=small}" "${KEYPAIR:=me}" "${SSH_KEY:=$HOME/.ssh/id_ed25519}"
SSH_KEY=$(realpath -e "$SSH_KEY")
cd "$(dirname "$0")"

in_vm() { scpctl vm ssh -i "$SSH_KEY" debian@crowdfunding -- "$@"; }

if ! scpctl vm show crowdfunding &>/dev/null; then
    scpctl vm create crowdfunding --image "$IMAGE" --flavor "$FLAVOR" --keypair "$KEYPAIR" --wait
fi
deadline=$((SECONDS + 900))
until in_vm test -e /var/lib/cloud/instance/boot-finished </dev/null; do
    [ $SECONDS -lt $deadline ] || { echo "the VM has not booted; see: scpctl vm log crowdfunding" >&2; exit 1; }
    sleep 5
done
tar -c . | in_vm 'mkdir -p crowdfunding && cd crowdfunding && tar -xm && sudo bash install.sh'

if ! scpctl lb show crowdfunding &>/dev/null; then
    scpctl lb create crowdfunding --member crowdfunding --member-port 80 >/dev/null
fi
scpctl lb show crowdfunding
