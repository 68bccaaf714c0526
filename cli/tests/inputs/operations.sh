# For operations.txt, and for `cargo xtask demo operations`.

# throttle RATE: limits what this server sends.
throttle() { tc qdisc replace dev eth0 root tbf rate "$1" burst 256k latency 20ms; }
unthrottle() { tc qdisc delete dev eth0 root; }

# prepare_cut FILE SERVERS: counts what this machine sends to the API of these servers, and resets connections after half of the file.
prepare_cut() {
    nft "add table inet upload; add chain inet upload out { type filter hook output priority 0; }
         add rule inet upload out ip daddr $2 tcp dport 8443 counter
         add rule inet upload out ip daddr $2 tcp dport 8443 quota over $(($(stat -c %s "$1") / 2)) bytes counter reject with tcp reset"
}

# await_cut PID: waits for that reset, and allows connections again. Fails if the client ends first.
await_cut() {
    until nft list table inet upload | grep 'packets [1-9].*reject' >/dev/null; do kill -0 "$1" && sleep 0.1 || return; done
    nft delete rule inet upload out handle 3
}

# sent_bytes: ends the count and prints it, with the headers of all packets.
sent_bytes() { nft list table inet upload | awk '/counter/ { print $NF }' && nft delete table inet upload; }

# cut_upload FILE NAME: uploads from n1 to n2, resets the connection halfway, and prints how much of the file was sent again.
cut_upload() {
    local size sent && size=$(stat -c %s "$1") && prepare_cut "$1" 10.77.0.12 || return
    THROUGH=10.77.0.12 with_token token scpctl image add "$1" --name "$2" --project default --wait &
    await_cut $! && wait $! && sent=$(sent_bytes) || return
    echo "resent $((sent * 100 / size - 100)) %" && ((sent * 100 / size <= 110))
}

# abandon_snapshot NAME: starts a snapshot of the volume data on this server, and kills its client during the copy.
abandon_snapshot() {
    scpctl image create "$1" --from-volume data >/dev/null 2>&1 &
    eventually shows 'running: [1-9]' operation show "$1" && kill -9 $!
}

# has_contents IMAGE FILE
has_contents() { scpctl image show "$1" --output json | grep -F "$(sha256sum "$2" | cut -d' ' -f1)"; }

# only_on_n1 COMMAND…: what the command creates is placed on n1.
only_on_n1() { scpctl node cordon n2 && scpctl node cordon n3 && "$@" && scpctl node uncordon n2 && scpctl node uncordon n3; }

# abandon_when CHECK ARGUMENTS…: runs scpctl, and kills it once its operation runs and the check passes. Prints the operation's id.
abandon_when() {
    : >abandoned.log
    PGPASSWORD=$(cat pg.password) MYSQL_PWD=$(cat my.password) scpctl "${@:2}" >abandoned.log 2>&1 &
    soon grep -oP 'operation cancel \K[0-9a-f-]+' abandoned.log && soon eval "$1" >&2 && kill -9 $! && return
    cat abandoned.log >&2 && false
}

# rows_around SQL: a dump of three rows, with that statement before the last.
rows_around() { printf '%s;\n' 'CREATE TABLE permit (n int)' 'INSERT INTO permit VALUES (1), (2)' "$1" 'INSERT INTO permit VALUES (3)'; }
COUNT_ROWS="SELECT 'rows', count(*) FROM permit"
# Sleeps until the table hold is empty, so that no row depends on timing.
PG_HOLD='DO $$BEGIN WHILE EXISTS (SELECT FROM public.hold) LOOP PERFORM pg_sleep(0.2); END LOOP; END$$'

pg_sleeps() { query pg 'SET ROLE NONE; SELECT wait_event FROM pg_stat_activity' | grep PgSleep; }
# my_sleeps DATABASE: whether a session in that inner database sleeps.
my_sleeps() { query my "SELECT state FROM information_schema.processlist WHERE db = '$1'" | grep 'User sleep'; }

# import_traces: counts what imports of rows_around have left in pg.
import_traces() {
    query pg "SELECT 'sessions', count(*) FROM pg_stat_activity WHERE application_name LIKE 'scp_import%';
        SELECT 'schemas', count(*) FROM pg_namespace WHERE nspname LIKE 'scp_import%';
        SELECT 'tables', count(*) FROM pg_tables WHERE tablename = 'permit'"
}

# has_no_jobs: whether this server has no sandbox, socket or state of runc for a job.
has_no_jobs() { ! compgen -G '/run/scp/jobs/job-*' && ! compgen -G '/run/scp/jobs/*/job-*'; }

# counting_package NAME: an application that shows the number of imported rows.
counting_package() {
    mkdir "$1" && echo "<?php echo 'rows ', mysqli_connect('localhost', 'any', 'any', '$1')->query('SELECT n FROM permit')->num_rows;" >"$1/index.php"
}
