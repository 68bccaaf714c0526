# For the databases pg and my, which are offered at ports of n1. Their passwords are in pg.password and my.password.

# both FUNCTION WORDS…: for the two at once, each with its name first.
both() { "$1" pg "${@:2}" & ("$1" my "${@:2}"); local status=$?; wait $! && return $status; }

engine() { [ "$1" = pg ] && echo postgres || echo mysql; }
port() { [ "$1" = pg ] && echo 15432 || echo 13306; }
password() { awk '$1 == "password" { print $2 }'; }
primary() { scpctl db show "$1" --output json | grep -A2 '"primary"' | grep -o 'n[1-3]'; }
is_whole() { [ "$(scpctl db show "$1" --output json | grep -c '"confirmed": true\|"phase": "following"')" = 4 ]; }

create_database() {
    scpctl db create "$1" --engine "$(engine "$1")" --memory 512M --storage 1G --wait | password >"$1.password"
    scpctl db connect "$1" --listen "$(port "$1")" >/dev/null 2>&1 &
    eventually is_whole "$1" && eventually sql "$1" 'SELECT 1'
}

# client DATABASE OPTIONS…: it trusts the city's authority alone, and ends at the first error. $AS: another file with the password.
client() {
    local password && password=$(cat "$1.${AS:-password}")
    case $1 in
        pg) PGPASSWORD=$password psql -qAt -F ' ' -v ON_ERROR_STOP=1 "${@:2}" \
            "host=pg.db hostaddr=127.0.0.1 port=15432 user=pg sslmode=verify-full sslrootcert=ca.pem channel_binding=require" ;;
        my) MYSQL_PWD=$password mariadb -BNn --skip-reconnect --max-allowed-packet=64M --protocol=tcp -h localhost -P 13306 -u my \
            --ssl-ca ca.pem --ssl-verify-server-cert "${@:2}" my ;;
    esac
}
sql() { echo "$2" | client "$1" "${@:3}"; }

# reader DATABASE SQL: as the user reports, whose password is in DATABASE.reports.
reader() {
    case $1 in
        pg) PGPASSWORD=$(cat pg.reports) psql -qAt -F ' ' -c "$2" 'host=127.0.0.1 port=15432 user=reports dbname=pg' ;;
        my) AS=reports sql my "$2" -u reports ;;
    esac
}
add_reader() { scpctl db user add "$1" reports --read-only --wait | password >"$1.reports"; }
set_reader() { scpctl db user set "$1" reports "$2" --wait >/dev/null; }
# denied DATABASE SQL…: the reader lacks the privilege for each statement.
denied() { for it in "${@:2}"; do reader "$1" "$it" 2>&1 | grep -q 'denied\|must be owner' || ! echo "$1 allows $it" || return; done; }

publish() { scpctl db public "$1" --allow 0.0.0.0/0 "${@:2}" --output json | jq -er .public.address >"$1.address"; }
# at_public_address DATABASE [OPTION]: logs in there, with the client's defaults.
at_public_address() {
    case $1 in
        pg) PGPASSWORD=$(cat pg.password) psql -qAt -c 'SELECT 1' "host=$(cat pg.address) user=pg connect_timeout=3 ${2:-}" ;;
        my) MYSQL_PWD=$(cat my.password) mariadb -BN --connect-timeout=3 -h "$(cat my.address)" -u my -e 'SELECT 1' "${@:2}" ;;
    esac
}

# session DATABASE NAME SQL: says that in a connection that stays open. Prints the answer; fails with "closed" if the client ended.
session() {
    local it="$1-$2" mark="mark-$RANDOM"
    if [ ! -e "$it.in" ]; then
        touch "$it.in"
        { client "$1" < <(tail -n +1 -f "$it.in"); echo "$it closed"; } >>"$it.out" 2>&1 &
        echo $! >"$it.pid"
    fi
    printf '%s\n' "$3" "SELECT '$mark';" >>"$it.in"
    eventually grep -x "$mark\|$it closed" "$it.out" && grep -v ^mark- "$it.out"
    grep -qx "$mark" "$it.out" && : >"$it.out"
}

# interrupt DATABASE SQL QUESTION: says that in the session "plain", and Ctrl-C when the answer to the question is 1.
interrupt() {
    session "$1" plain "$2" &
    until [ "$(sql "$1" "$3")" = 1 ]; do sleep 0.1; done
    kill -INT "$(pgrep -P "$(cat "$1-plain.pid")" 'psql|mariadb')" && wait $!
}

# bench DATABASE WORDS…: transactions of prepared statements, on connections that stay open.
bench() {
    local driver && driver=$([ "$1" = pg ] && echo pgsql || echo mysql)
    sysbench oltp_read_write --table-size=500 --db-driver="$driver" \
        "--$driver"-{host=127.0.0.1,port="$(port "$1")",user="$1",db="$1",password="$(cat "$1.password")"} "${@:2}"
}
start_bench() {
    bench "$1" prepare >/dev/null || return
    { bench "$1" --threads=2 --rate=20 --time=0 --report-interval=1 run; echo ended; } >>"$1.bench" 2>&1 &
    bench_goes_on "$1"
}
bench_goes_on() {
    touch "$1.bench" && local seen && seen=$(wc -l <"$1.bench")
    eventually eval "grep -x ended $1.bench || tail -n +$((seen + 2)) $1.bench | grep 'tps: [1-9]'"
    ! grep -E 'FATAL|^ended' "$1.bench"
}

# drain_primary DATABASE
drain_primary() {
    local node && node=$(primary "$1") && eventually is_whole "$1" && scpctl node drain "$node" --wait &&
        scpctl node uncordon "$node" && [ "$(primary "$1")" != "$node" ]
}

rotate() { mv "$1.password" "$1.former" && scpctl db user rotate "$1" "$1" --wait | password >"$1.password"; }
end_rotation() { scpctl db user rotate "$1" "$1" "$2" --wait; }

# own_usr: from now on, what this server changes in /usr is its own.
own_usr() { mkdir /run/{upper,work} && mount -t overlay -o lowerdir=/usr,upperdir=/run/upper,workdir=/run/work overlay /usr; }
# As dpkg replaces them.
update_engines() { for it in /usr/sbin/mariadbd /usr/lib/postgresql/*/bin/postgres; do cp -p $it $it.new && mv $it.new $it; done; }
restarts() { grep -E 'its (primary|engine) is restarted' ~/scpd.log; }
