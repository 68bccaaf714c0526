# For database-admission.txt, beside the functions of dumps.sh and database-faults.sh.

create_small() { scpctl db create "$1" --engine "$(engine "$1")" --members 1 --memory 384M --storage 1G --wait | password >"$1.password"; }

probed() { curl -s --unix-socket /run/scp/scpd.sock "http://localhost/v1/databases/$(id_of "$1")/probe"; }
is_working() { probed "$1" | jq -e '.state == "working"'; }

# is_down DATABASE CAUSE: waits for that cause, prints it, and keeps it for follow_remedy.
is_down() { eventually eval "probed $1 | jq -er 'select(.state == \"down\") | .reason, .remedy' >$1.reason && grep '$2' $1.reason" && cat "$1.reason"; }
# follow_remedy DATABASE: pastes the command, as somebody who knows no password.
follow_remedy() { env -u PGPASSWORD -u MYSQL_PWD bash -c "$(grep -o 'scpctl .*' "$1.reason")" </dev/null; }
# restart_ends DATABASE: a setting that is changed before that would be undone by the same restart.
restart_ends() { eventually shows '^ready  *yes' db show "$1"; }

# take_connections DATABASE: opens sessions until the engine refuses them, and holds them.
take_connections() {
    scpctl db connect "$1" --listen "$(port "$1")" >/dev/null 2>&1 &
    echo $! >"$1.listener"
    scpctl context show --ca >ca.pem && eventually sql "$1" 'SELECT 1' || return
    mkfifo "$1.silence"
    for _ in $(seq 55); do
        (until [ ! -e "$1.listener" ] || client "$1" <>"$1.silence"; do sleep 2; done) >/dev/null 2>&1 &
    done
}
end_connections() { kill "$(cat "$1.listener")" && rm "$1.listener"; }

# A member without a replica stores no password of the platform's user.
postgres_superuser() {
    sed -i '1s/scram-sha-256/trust/' "$(mounted pg)/conf/pg_hba.conf" && signal HUP "$(mounted pg)/../engine.pid" &&
        eventually psql -w -h "$(mounted pg)/run" -U scp -d postgres -c "$1"
}
mariadb_superuser() { MYSQL_PWD=$(head -1 "$(mounted my)/../ack-guard") mariadb --skip-ssl -S "$(mounted my)/run/my.sock" -u scp -e "$1"; }

# insert_much DATABASE: 10 MiB that cannot be compressed.
insert_much() {
    case $1 in
        pg) query pg "CREATE TABLE IF NOT EXISTS bulk (line text); INSERT INTO bulk SELECT repeat(md5(n::text), 32) FROM generate_series(1, 10000) n" ;;
        my) query my 'CREATE TABLE IF NOT EXISTS bulk (line text); INSERT INTO bulk SELECT REPEAT(MD5(seq), 32) FROM seq_1_to_10000' ;;
    esac
}

# fill_by_inserts DATABASE: a file takes most of the disk, which saves time.
fill_by_inserts() {
    local free_mib && free_mib=$(df -m --output=avail "$(mounted "$1")" | tail -1)
    fallocate -l "$((free_mib - 120))M" "$(mounted "$1")/ballast" && while insert_much "$1"; do :; done
}
