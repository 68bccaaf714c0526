# Does once, through the network, what a stock image does at its first start. $1 is the engine, and $2 a collation or nothing.
set -eo pipefail
started='Its init scripts have started'

if [ "$1" = postgres ]; then
    docker_process_sql() { psql -v ON_ERROR_STOP=1 --no-password --no-psqlrc "$@"; }
    value() { docker_process_sql -Atc "$1"; }
    comment="SELECT shobj_description(oid, 'pg_database') FROM pg_database WHERE datname = current_database()"
    tables="SELECT count(*) FROM pg_stat_user_tables WHERE relid NOT IN (SELECT objid FROM pg_depend WHERE deptype = 'e')"
    mark() { value "SELECT format('COMMENT ON DATABASE %I IS %L', current_database(), '$1')" | docker_process_sql -q; }
else
    client=$(command -v mariadb || command -v mysql)
    docker_process_sql() { "$client" --skip-ssl --user="$INIT_USER" --database="$INIT_DATABASE" "$@"; }
    value() { docker_process_sql -BNe "$1"; }
    comment='SELECT schema_comment FROM information_schema.schemata WHERE schema_name = DATABASE()'
    tables='SELECT count(*) FROM information_schema.tables WHERE table_schema = DATABASE()'
    mark() { value "ALTER DATABASE COMMENT '$1'"; }
fi

# The record is the database's comment, so it follows the data. After a failure, the scripts run again.
record=$(value "$comment")
if [ "$record" != "$started" ]; then
    count=$(value "$tables")
    if [ -n "$record" ] || [ "$count" != 0 ]; then exit 0; fi
fi

mark "$started"
if [ -n "$2" ]; then value "ALTER DATABASE COLLATE $2"; fi
for script in /docker-entrypoint-initdb.d/*; do
    case $script in
        *.sh) echo "running $script"; if [ -x "$script" ]; then "$script"; else (. "$script"); fi ;;
        *.sql) echo "running $script"; docker_process_sql <"$script" ;;
    esac
done
mark 'Its init scripts have run'
