# Replaces the engine's time zone tables if the sandbox has newer rules. The comment of mysql.time_zone is the version of the tables.
# Each member does so for itself, and all tables change at once. The caller defines the function `client`.
set -e
rules=/usr/share/zoneinfo
version=$(sed -n '1s/^# version \([0-9a-z]*\).*/\1/p' $rules/tzdata.zi)
loaded=$(client -e "SELECT table_comment FROM information_schema.tables WHERE table_schema = 'mysql' AND table_name = 'time_zone'")
[[ $loaded != [0-9]* || $version > $loaded ]] || exit 0

{
    echo "SET sql_log_bin = 0, sql_mode = '', enforce_storage_engine = NULL, max_statement_time = 0;"
    for table in time_zone{,_name,_transition,_transition_type,_leap_second}; do
        echo "DROP TABLE IF EXISTS scp_old_$table, scp_new_$table; CREATE TABLE scp_new_$table LIKE $table;"
        renames+=("$table TO scp_old_$table, scp_new_$table TO $table")
        old+=("scp_old_$table")
    done
    mariadb-tzinfo-to-sql --skip-write-binlog $rules | sed -E 's/(TABLES?|INTO|^ ) time_zone/\1 scp_new_time_zone/'
    IFS=,
    echo "ALTER TABLE scp_new_time_zone COMMENT '$version'; RENAME TABLE ${renames[*]}; DROP TABLE ${old[*]};"
} | client mysql
