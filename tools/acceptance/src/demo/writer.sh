#!/bin/sh
# Writes numbered rows to a database, one transaction each, and prints the numbers that it was told are safe. After a broken
# connection it goes on with other numbers: a row that is there twice is never its own doing.
#
#   writer.sh ENGINE ADDRESS PORT NAME
engine=$1 address=$2 port=$3 name=$4
run=0
while [ ! -e "stop-$name" ]; do
    run=$((run + 1))
    rows=$(seq $((run * 1000000 + 1)) $((run * 1000000 + 50000)) | sed 's/.*/INSERT INTO numbers VALUES (&) RETURNING n;/')
    if [ "$SCPD_SEEDED_BUG" = row-repeated ] && [ $run -gt 1 ]; then
        rows="INSERT INTO numbers VALUES ($(tail -n 1 "rows-$name")); $rows"
    fi
    case $engine in
        postgres)
            echo "$rows" | stdbuf -oL psql -qAt -v ON_ERROR_STOP=1 -h "$address" -p "$port" -U "$name" "$name"
            ;;
        mysql)
            echo "$rows" | mariadb --batch --unbuffered -N -h "$address" -P "$port" -u "$name" "-p$PGPASSWORD" "$name"
            ;;
    esac
    sleep 0.02
done
