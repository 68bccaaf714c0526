//! For full IaaS: the program that creates the application's database in its VM, and loads the dump.

use scp_model::database::Engine;

/// File that holds the database credentials. It is written last, so its existence also shows that the
/// database is completely loaded.
pub(super) const LOGIN_FILE: &str = "/etc/app-database.env";

/// Shell function that unpacks a dump. `zstd` also reads gzip and xz, and passes plain text through.
const UNPACK: &str = r#"unpack() {
    case $(head -c 5 "$dump" | tr -d '\0') in
    PGDMP) pg_restore --no-owner --no-acl --file - "$dump" ;;
    PK*) unzip -p "$dump" ;;
    *) zstd -dcf "$dump" ;;
    esac
}
"#;

/// Script that loads a MySQL dump. A dump can create a database under its own name, so the application's
/// credentials point to whichever database has tables afterwards.
const MYSQL: &str = r#"sql() { mariadb --default-character-set=utf8mb4 --max-allowed-packet=1G --batch --skip-column-names "$@"; }
discard() { sql -e "DROP DATABASE $name"; }
if [ -z "$(sql -e "SELECT 1 FROM information_schema.schemata WHERE schema_name = '$name'")" ]; then
    sql -e "SET GLOBAL max_allowed_packet = 1073741824; CREATE DATABASE $name CHARACTER SET utf8mb4"
    [ -z "$dump" ] || unpack | sql "$name" || failed
fi
sql -e "CREATE OR REPLACE USER $name@localhost IDENTIFIED BY '$password'; GRANT ALL ON *.* TO $name@localhost"
database=$(sql -e "SELECT table_schema FROM information_schema.tables
    WHERE table_schema NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema') ORDER BY table_schema <> '$name' LIMIT 1")
"#;

/// Script that loads a PostgreSQL dump. A plain dump names the roles of its old server, which have to exist.
const POSTGRES: &str = r#"sql() { runuser -u postgres -- psql --no-psqlrc --quiet --no-align --tuples-only --set ON_ERROR_STOP=1 "$@"; }
discard() { sql -c "DROP DATABASE $name"; }
add_role() { sql -c "CREATE ROLE $1" </dev/null &>/dev/null || true; }
add_role "$name"
sql -c "ALTER ROLE $name LOGIN SUPERUSER PASSWORD '$password'"
if [ -z "$(sql -c "SELECT 1 FROM pg_database WHERE datname = '$name'")" ]; then
    sql -c "CREATE DATABASE $name OWNER $name ENCODING 'UTF8' TEMPLATE template0"
    if [ -n "$dump" ]; then
        unpack | LC_ALL=C sed -nE 's/^(ALTER .* OWNER TO|GRANT .* TO|REVOKE .* FROM) (\w+|"[^"]+");$/\2/p' | sort -u |
            while read -r role; do add_role "$role"; done || failed
        unpack | sql --dbname "$name" >/dev/null || failed
    fi
fi
"#;

/// Returns the script `load-database [DUMP]`. The database user gets all rights, because no other application
/// uses the server.
pub(super) fn program(application: &str, engine: Engine) -> String {
    // The prefix keeps the name from being an SQL keyword, or starting with a digit.
    let name = format!("app_{}", application.replace(|c: char| !c.is_ascii_alphanumeric(), "_"));
    let (load, scheme) = if engine == Engine::Mysql { (MYSQL, "mysql") } else { (POSTGRES, "postgresql") };
    let port = engine.port();
    format!(
        r#"#!/bin/bash
# load-database [DUMP]: creates the database and its user, once. A database that exists is kept.
set -euo pipefail
[ ! -e {LOGIN_FILE} ] || exit 0
name={name:.60} dump=${{1:+$(realpath "$1")}} password=$(od -An -N16 -tx1 /dev/urandom | tr -d ' ')
cd /
failed() {{
    discard
    echo "The dump cannot be loaded as it is; the cause is above. Correct it and run deploy.sh again, or load it by hand into a database $name." >&2
    exit 1
}}
{UNPACK}{load}umask 077
: "${{database:=$name}}"
printf "%s='%s'\n" DB_HOST 127.0.0.1 DB_PORT {port} DB_NAME "$database" DB_USER "$name" DB_PASSWORD "$password" \
    DATABASE_URL "{scheme}://$name:$password@127.0.0.1:{port}/$database" >{LOGIN_FILE}.new
mv {LOGIN_FILE}.new {LOGIN_FILE}
[ -z "$dump" ] || rm "$dump"
"#
    )
}
