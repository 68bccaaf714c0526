# For mariadb.txt, beside the functions of databases.sh. nN.root leads to the files of each server.

publish_root() { ln -s "/proc/$(cat ~/scpd.pid)/root" "$(hostname).root"; }
replicas() { printf '%s\n' n1 n2 n3 | grep -vx "$(primary my)"; }
now() { date -u +%FT%T.%3NZ; }
# moment NAME: notes a time that lies between what was written before and what is written afterwards. MariaDB knows whole seconds.
moment() { now >"$1.moment" && sleep 1; }

# runtime SERVER: the directory of my's member there.
runtime() { echo "$1.root/run/scp/databases/$(cat my.id)"; }
engine_pid() { grep -o -m1 '^[0-9]*' "$(runtime "$1")/engine.pid"; }
signal_replicas() { for it in $(replicas); do kill "-$1" "$(engine_pid "$it")"; done; }
# admin SERVER SQL: as the platform's own user.
admin() { MYSQL_PWD=$(cat admin.password) mariadb --skip-ssl -BN -u scp -S "$(runtime "$1")/data/run/my.sock" -e "$2"; }
# senders: the primary's newest connection that sends its log.
senders() { admin "$(primary my)" "SELECT MAX(ID) FROM information_schema.PROCESSLIST WHERE Command = 'Binlog Dump'"; }
prints() { [ "$("${@:2}")" = "$1" ]; }

# ticks_go_on: whether the event adds rows.
ticks_go_on() { local before && before=$(sql my 'SELECT COUNT(*) FROM tick') && eventually prints 1 sql my "SELECT COUNT(*) > $before FROM tick"; }

# kill_waiting_commit OPTIONS…: inserts while no replica answers, and cancels that as a driver's timeout does.
kill_waiting_commit() {
    local waiting="SELECT ID FROM information_schema.PROCESSLIST WHERE Info LIKE 'INSERT INTO t %' AND TIME_MS > 100"
    sql my "INSERT INTO t VALUES (0); SELECT 'acknowledged'" "$@" &
    until [ -n "$(sql my "$waiting")" ]; do sleep 0.1; done
    sql my "KILL QUERY $(sql my "$waiting")"
    # It may have been waiting behind one of the platform's own commits.
    while kill -0 $! 2>/dev/null; do
        admin "$(primary my)" "SELECT CONCAT('KILL QUERY ', ID, ';') FROM information_schema.PROCESSLIST WHERE State LIKE 'Waiting for semi%'" >kills
        admin "$(primary my)" "DO 0; $(cat kills)" 2>/dev/null
        sleep 0.2
    done
    wait $!
}

# kill_at_once: inserts while no replica answers, and a stored program kills each wait as it begins.
kill_at_once() {
    local server pids killer status && server=$(primary my) && pids=$(for it in $(replicas); do engine_pid "$it"; done)
    printf '%s\n' 'DELIMITER //' "BEGIN NOT ATOMIC DECLARE CONTINUE HANDLER FOR SQLEXCEPTION BEGIN END;
        DO GET_LOCK('killer', 0); WHILE IS_FREE_LOCK('stop') DO
        FOR it IN (SELECT ID FROM information_schema.PROCESSLIST WHERE State LIKE 'Waiting for semi%') DO KILL QUERY it.ID; END FOR;
        END WHILE; END//" >killer.sql
    admin "$server" 'source killer.sql' &
    killer=$!
    session my victim 'DO 0;' && eventually prints 0 admin "$server" "SELECT IS_FREE_LOCK('killer')" && kill -STOP $pids &&
        session my victim "INSERT INTO t VALUES (0); SELECT 'acknowledged';"
    status=$?
    kill -CONT $pids && admin "$server" "DO GET_LOCK('stop', 0), GET_LOCK('killer', 60)" && wait $killer && return $status
}

# kill_in_alter SERVER TABLE: kills the engine when an ALTER TABLE replaces the table's definition, so that recovery completes it.
kill_in_alter() {
    python3 -c 'import contextlib, os, sys, time
with contextlib.suppress(FileNotFoundError):
    before = os.stat(sys.argv[1]).st_ino
    while os.stat(sys.argv[1]).st_ino == before: time.sleep(0.0002)
os.kill(int(sys.argv[2]), 9)' "$(runtime "$1")/data/my/my/$2.frm" "$(engine_pid "$1")"
}

# use_up_connections: opens them until the engine refuses one. They end with release_connections.
use_up_connections() {
    sleep 600 >/dev/null 2>&1 &
    local holder=$! && echo $holder >holder.pid
    for _ in $(seq 55); do { tail --pid=$holder -f /dev/null | client my; } >>connections.out 2>&1 & done
    eventually grep 'Too many connections' connections.out
}
release_connections() { kill "$(cat holder.pid)" && eventually sql my 'SELECT 1' && sleep 1; }

# restored DATABASE NEW OPTIONS… : restores, and prints the URL's inner database and the numbers in t. It is deleted afterwards.
restored() {
    scpctl db restore "$1" --as "$2" --members 1 --wait "${@:3}" >"$2.created" || return
    local password && password=$(password <"$2.created")
    echo "$1 in $(awk '$1 == "url" { sub(".*/", "", $2); print $2 }' "$2.created"):" $(
        case $1 in
            pg) PGPASSWORD=$password scpctl db connect "$2" -- -Atc 'SELECT n FROM t WHERE n > 0 ORDER BY n' ;;
            my) MYSQL_PWD=$password scpctl db connect "$2" -- -BNe 'SELECT DISTINCT n FROM t WHERE n > 0 ORDER BY n; SELECT COUNT(*) FROM big' ;;
        esac
    ) .
    scpctl db delete "$2" --purge >/dev/null
}
restored_at() { restored "$1" "$1-$2" --to "$(cat "$2.moment")"; }
