#!/bin/bash
# Deploys the market, or a new release of it. The dump is imported only into an empty database.
set -euo pipefail
cd "$(dirname "$0")"

scpctl app push . --name market --db mysql --import data/market.sql --db-setting sql_mode=
