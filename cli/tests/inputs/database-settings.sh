# For database-settings.txt, beside the functions of databases.sh and database-faults.sh.

create_sorted() {
    scpctl db create "$1" --engine "$(engine "$1")" --locale pt_PT --memory 256M --storage 1G --wait | password >"$1.password"
    scpctl db connect "$1" --listen "$(port "$1")" >/dev/null 2>&1 &
    eventually is_whole "$1" && eventually sql "$1" "SET NAMES 'utf8'; CREATE TABLE name (name varchar(40));
        INSERT INTO name VALUES ('Zé'), ('Évora'), ('beja'), ('Águeda'), ('Øystein'), ('Porto')"
}

# What a new session gets.
behaviour() {
    case $1 in
        pg) echo "SELECT current_setting('timezone'), current_setting('work_mem'), current_setting('max_connections');" ;;
        my) echo "SET NAMES utf8; SELECT @@time_zone, CONCAT('(', @@sql_mode, ')'), @@max_connections;" ;;
    esac
    echo 'SELECT name FROM name ORDER BY name;'
}
behaves() { eventually sql "$1" 'SELECT 1' && sql "$1" "$(behaviour "$1")"; }
behaves_restored() {
    local password && password=$(scpctl db restore "$1" --members 1 --wait | password)
    case $1 in
        pg) behaviour pg | PGPASSWORD=$password scpctl db connect pg-restored -- -qAt -F ' ' ;;
        my) behaviour my | MYSQL_PWD=$password scpctl db connect my-restored -- -BN ;;
    esac
}

# limits DATABASE: the kernel's limit on memory, in MiB, for its member on this server.
limits() {
    local group && group=/proc/$(cut -d' ' -f1 "$(mounted "$1")/../engine.pid")/root/sys/fs/cgroup
    echo $(($(cat "$group/memory.max" "$group/memory/memory.limit_in_bytes" 2>/dev/null) >> 20))
}

# restart_order DATABASE: "replica" or "primary" for each restart, by time; "overlap" if one began before the last had ended.
restart_order() {
    local id && id=$(id_of "$1")
    grep -h "$id" ../n?/scpd.log | sed 's/\x1b\[[0-9;]*m//g' | sort | awk '
        /its (engine|primary) is restarted/ { printf "%s%s ", busy ? "overlap " : "", /its primary/ ? "primary" : "replica"; busy = 1 }
        /has restarted with its new settings/ { busy = 0 }'
    echo .
}

# backup_files DATABASE: on all servers.
backup_files() { for it in ../n?/anchor; do find "/proc/$(cut -d' ' -f1 "$it")/root/var/lib/scp/backups/$(id_of "$1")" -type f 2>/dev/null; done; }
# The newest full backup on its holders. The primary's server is none, but keeps the files from when it was one.
newest_fulls() {
    local others=(-v -e half -e "^/proc/$(cut -d' ' -f1 "../$(primary "$1")/anchor")/")
    backup_files "$1" | grep -F "$(backup_files "$1" | grep -o 'full-[0-9-]*$' | sort | tail -1)" | grep "${others[@]}"
}
archived_logs() { backup_files "$1" | grep -o 'log-.*' | sort -u; }

# as_platform SQL: as the superuser at the primary of pg, whose password the replicas know.
as_platform() {
    for it in n1 n2 n3; do on $it grep -oP 'password=\K\w+' "$(mounted pg)/conf/role.conf"; done | head -1 >scp.password
    on "$(primary pg)" superuser -d pg -c "$1"
}
