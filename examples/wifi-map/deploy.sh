#!/bin/bash
# Deploys the map. Each release imports data/hotspots.csv (see Procfile). Port 5433 of a database is served by its replicas.
set -euo pipefail
cd "$(dirname "$0")"

scpctl app push . --name wifi-map --db postgres --env READ_HOST=wifi-map.db:5433
