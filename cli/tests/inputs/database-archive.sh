# For the archive's rows of databases.txt, whose servers have their own /usr. Functions that take pg or my have it first.

everywhere() { local it && for it in n1 n2 n3; do on $it "$@" || return; done; }
files_of() { echo "/proc/$(cut -d' ' -f1 "../$1/anchor")/root"; }

# Full backups wait at their start until they are released.
hold_full_backups() {
    local it && touch /usr/hold && for it in /usr/bin/mariabackup /usr/lib/postgresql/*/bin/pg_basebackup; do
        mv $it $it.real && printf '#!/bin/sh\nwhile [ -e /usr/hold ]; do touch /data/run/held; sleep 0.2; done\nexec %s "$@"\n' $it.real >$it &&
            chmod 755 $it || return
    done
}
release_full_backups() { rm /usr/hold; }
is_backup_held() { [ -e "$(files_of "$(primary "$1")")$(mounted "$1")/run/held" ]; }
# Any change of the request has the log archived at once. This one asks for no further backup and no test restore.
archive_now() {
    curl -sf -o /dev/null --unix-socket /run/scp/scpd.sock -X PATCH --json '{"backup_after": "1970-01-01T00:00:00Z"}' "http://localhost/v1/databases/$1"
}

# holders_since DATABASE MOMENT: the vaults that have a later checkpoint.
holders_since() {
    local it ms && ms=$(date -d "$(cat "$2.moment")" +%s%3N) && for it in n1 n2 n3; do
        it=$(files_of $it)$(vault "$1")
        ls "$it" 2>/dev/null | awk -F- -v ms="$ms" '$4 == "logs" && $2 > ms { found = 1 } END { exit !found }' && echo "$it"
    done
}
is_archived_past() { holders_since "$1" "$2" >"$1.holders"; [ "$(wc -l <"$1.holders")" = 2 ]; }
split_history() {
    local first second && { read -r first && read -r second; } <"$1.holders" &&
        ls "$first" | grep -E '^(full|log)-[^.]*$' >"$1.history" && rm "$first"/full-*[0-9] "$second"/log-*
}
# The dot in the file's name keeps the primary from copying it.
remove_only_holder() {
    local it dir && dir=$(head -1 "$1.holders") && cp "$(ls "$dir"/done-*[0-9] | head -1)" "$dir/good-0.only" && for it in n1 n2 n3; do
        [ "$(files_of $it)$(vault "$1")" != "$dir" ] || scpctl node remove $it || on $it scpctl leave --yes
    done
    rm "$dir/good-0.only"
}
has_history_twice() { local it && for it in $(cat "$1.holders"); do (cd "$it" && xargs ls) <"$1.history" || return; done; }

# restore_with_slow_shutdown DATABASE MOMENT: stops the restoring engine for six seconds when it starts to shut down.
restore_with_slow_shutdown() {
    local new=$1-$2 shutdown='shutdown request\|Normal shutdown' files log pid
    scpctl db restore "$1" --to "$(cat "$2.moment")" --as "$new" --members 1 | password >"$new.password" &&
        eventually primary "$new" && files=$(files_of "$(primary "$new")") && log=$files$(dirname "$(mounted "$new")")/engine.out &&
        pid=$files$(dirname "$(mounted "$new")")/engine.pid && eventually test -s "$pid" && pid=$(cut -d' ' -f1 "$pid") || return
    # On a busy machine the engine may have ended first. The rest holds all the same.
    grep -q "$shutdown" < <(timeout 80 tail -n +1 -f $log) && kill -STOP "$pid" && sleep 6 && kill -CONT "$pid" && echo "$1 was stopped"
    eventually is_ready "$new" && echo "$1 shut down $(grep -c "$shutdown" $log) time," \
        "and had $(large() { echo "${new%%-*}"; } && query_of "$new" 'SELECT count(*) FROM t')" && scpctl db delete "$new" --yes --purge
}

freeze_vault() { mkdir -p /var/lib/scp/backups && mount --bind -o ro /var/lib/scp/backups /var/lib/scp/backups; }
start_restore() {
    scpctl db restore "$1" --as "$1-new" --members 1 | password >"$1-new.password" && eventually shows 'waiting for the log' db show "$1-new"
}
finish_restore() {
    local new=$1-new
    eventually is_ready "$new" && echo "$1 has $(large() { echo "${new%%-*}"; } && query_of "$new" 'SELECT count(*) FROM t')" &&
        scpctl db delete "$new" --yes --purge
}

# Hides the vault behind a copy without the logs, on a disk that is full.
fill_vault_and_lose_logs() {
    mkdir -p /var/lib/scp/backups /run/vault && mount -t tmpfs -o size=256M,mode=700 vault /run/vault || return
    (cd /var/lib/scp/backups && find . \( -name 'full-*' -o -name 'done-*' \) ! -name '*.half' -exec cp --parents -t /run/vault {} +)
    echo >/run/vault/filler && mount -o "remount,size=$(($(df --output=used -k /run/vault | tail -1)))k" /run/vault &&
        mount --bind /run/vault /var/lib/scp/backups
}
eventually_too_full() { eventually shows 'too full for backups' db show "$1"; }
