# Faults for the databases pg and my of databases.sh.

# on SERVER COMMAND…: runs it on another server of this city.
on() {
    local disks && disks=$(dirname "$HOME")/$1
    HOME=$disks nsenter --target "$(cut -d' ' -f1 "$disks/anchor")" --net --mount --uts -- \
        bash -c '. "$HERE/prelude.sh"; "$@"' bash "${@:2}"
}
boot() { nft delete table inet off 2>/dev/null; ACCELERATOR=tcg start_scpd --listen "10.77.0.1${HOSTNAME#n}"; }

city_of_three() {
    boot && scpctl init --city lisboa --country PT --admin-password-file passwords/good.txt >/dev/null || return
    for it in n2 n3; do on $it boot && on $it scpctl join 10.77.0.11 "$(join_token)" >/dev/null || return; done
    scpctl context show --ca >ca.pem && eventually shows mysql node show n3 && eventually shows '3 voters' status
}

# With both primaries on n3.
create_databases() {
    scpctl node cordon n1 && scpctl node cordon n2 || return
    both create_database &
    local creating=$!
    eventually both has_primary n3 && scpctl node uncordon n1 && scpctl node uncordon n2 && wait $creating &&
        both id_of && both sql 'CREATE TABLE t (n int PRIMARY KEY)'
}
offer_databases() {
    for it in pg my; do scpctl db connect $it --listen "$(port $it)" >/dev/null 2>&1 & done
    eventually both sql 'SELECT 1'
}
has_primary() { [ "$(primary "$1")" = "$2" ]; }
is_ready() { scpctl db show "$1" --output json | grep '"ready": true'; }
id_of() { [ -s "$1.id" ] || scpctl db show "$1" --output json | grep -m1 '"id"' | cut -d'"' -f4 >"$1.id"; cat "$1.id"; }
mounted() { echo "/run/scp/databases/$(id_of "$1")/data"; }
stored() { echo "/var/lib/scp/databases/$(id_of "$1")"; }
share_server() { scpctl share show "$1" --output json | jq -er '.written_on.name // empty'; }
# Breaks the program that starts ganesha. Its own root file system would not show a mount over ganesha.nfsd.
break_share_server() { mount --bind /bin/false /usr/bin/unshare && signal KILL /run/scp/shares/*/ganesha.pid; }
signal() { kill "-$1" "$(cut -d' ' -f1 "$2")"; }

# The server falls silent, and everything of its databases ends.
power_off() {
    nft 'add table inet off; add chain inet off in { type filter hook input priority 0; }
         add chain inet off out { type filter hook output priority 0; }
         add rule inet off in iif eth0 drop; add rule inet off out oif eth0 drop'
    kill_scpd /var/lib/scp
    for it in /run/scp/{databases/sandboxes/*/pid,databases/proxy.pid,volumes/gate.pid}; do signal KILL "$it"; done
    findmnt -rno TARGET | grep '^/run/scp/databases/' | while read -r it; do eventually umount "$it"; done
    rm -rf --one-file-system /run/scp/databases
}

# The replicas here receive nothing from the server with that number.
cut_from() {
    nft "add table inet cut; add chain inet cut in { type filter hook input priority 0; }
         add rule inet cut in ip saddr 10.77.0.1$1 tcp sport 7600 drop"
}
reconnect() { nft delete table inet cut; }

# What a backup of the server and its restore do to a member.
save() { xfs_freeze -f "$(mounted "$1")" && cp -a --sparse=always "$(stored "$1")" "$HOME/$1.saved"; xfs_freeze -u "$(mounted "$1")"; }
put_back() { rm -r "$(stored "$1")" && mv "$HOME/$1.saved" "$(stored "$1")"; }

# write DATABASE FROM TO: a row a second.
write() { for n in $(seq "$2" "$3"); do sql "$1" "INSERT INTO t VALUES ($n)" && sleep 1 || return; done; }
rows() { eventually is_ready "$1" && eventually sql "$1" 'SELECT 1' && echo "$1 has $(sql "$1" 'SELECT count(*) FROM t')"; }

# The platform's own user at the member of pg on this server. At first n1 has a replica, which knows the password.
superuser() {
    [ -s scp.password ] || on n1 grep -oP 'password=\K\w+' "$(mounted pg)/conf/role.conf" >scp.password
    PGPASSWORD=$(cat scp.password) psql -qAt -v ON_ERROR_STOP=1 -h "$(mounted pg)/run" -U scp -d postgres "$@"
}

# cancel_commit LEVEL HOW: cancels a commit of a session with that client_min_messages while it waits for a replica.
# HOW is Ctrl-C or pg_cancel_backend.
cancel_commit() {
    client pg -v QUIET=off -c "SET client_min_messages = $1" -c 'INSERT INTO t VALUES (random() * 1e9)' &
    local waits="SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND usename = 'pg'"
    until [ -n "$(superuser -c "$waits")" ]; do sleep 0.3; done
    case $2 in
        Ctrl-C) kill -INT "$(pgrep -P $! psql)" ;;
        pg_cancel_backend) sql pg "SET ROLE NONE; SELECT 'cancelled', pg_cancel_backend(pid) FROM ($waits) waits" ;;
    esac && wait $!
}
