# For stock.txt and postgres18.txt. n2 is outside the city, and has the registry.

# An image with the stock one's configuration, shell and client.
publish_stock_image() {
    local REGISTRY=10.77.0.12:5000 programs
    programs=$(printf '%s\n' /usr/lib/postgresql/*/bin | tail -n 1)
    publish_image library/postgres:latest \
        "{\"Env\": [\"PATH=$programs:/usr/bin:/bin\", \"PG_MAJOR=15\"], \"Entrypoint\": [\"docker-entrypoint.sh\"]}" /bin/bash "$programs/psql"
}

# `setup` does what a framework's first start does. Its page has what it finds.
stock_project() {
    mkdir -p stock/init
    echo "CREATE TABLE seeded AS SELECT 'from the script' AS text; ALTER TABLE seeded OWNER TO clerk;" >stock/init/1.sql
    cat >stock/setup.sh <<'SCRIPT'
set -e
in_database() { psql -h db -U clerk -qAt -v ON_ERROR_STOP=1 -d "$1" -c "$2"; }
in_database postgres 'CREATE DATABASE tickets' 2>&1 | grep 'already exists'
in_database postgres 'CREATE DATABASE cache OWNER clerk' || true
in_database cache 'CREATE EXTENSION bloom; CREATE TABLE IF NOT EXISTS entry AS SELECT 42 AS answer'
in_database tickets 'TABLE seeded' >/data/index.html
in_database cache "SELECT current_database(), answer, current_setting('is_superuser') FROM entry" >/data/cache
SCRIPT
    cat >stock/compose.yaml <<'YAML'
services:
  db:
    image: 10.77.0.12:5000/library/postgres
    command: postgres -c shared_buffers=1GB
    environment: {POSTGRES_DB: tickets, POSTGRES_USER: clerk, POSTGRES_PASSWORD: tulip-42}
    volumes: [./init:/docker-entrypoint-initdb.d]
  setup:
    image: 10.77.0.12:5000/library/postgres
    entrypoint: [bash, /setup.sh]
    environment: {PGPASSWORD: tulip-42}
    mem_limit: 64m
    volumes: [./setup.sh:/setup.sh:ro, site:/data]
  web:
    image: 10.77.0.12:5000/box:1
    command: httpd -f -p 80 -h /data
    mem_limit: 64m
    ports: ['80:80']
    volumes: [site:/data]
    depends_on: {setup: {condition: service_completed_successfully}}
volumes:
  site:
YAML
}

owner_of_my() { MYSQL_PWD=$(cat my.password) scpctl db connect my -- -BNe "$1"; }
