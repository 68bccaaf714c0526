#!/bin/bash
# Deploys the service in a project of its own, whose policy keeps personal data in the European Economic Area.
set -euo pipefail
cd "$(dirname "$0")"

if ! scpctl project show participate &>/dev/null; then
    scpctl project create participate
fi
scpctl project policy participate --class personal --clause personal:eea

export SCP_PROJECT=participate
if ! scpctl db show participate &>/dev/null; then
    # Its first password is not needed: the application gets a user of its own.
    scpctl db create participate --engine postgres --memory 512MiB --storage 2GiB --wait >/dev/null
fi
scpctl db extension participate postgis --wait >/dev/null
scpctl app push . --name participate --db participate --import schema.sql
