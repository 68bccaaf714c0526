# For large.txt. Its database is pg or my of databases.sh, as large.db says, with $SIZE_MIB MiB in rows of 1 KiB.

large() { cat large.db; }
large_sql() { sql "$(large)" "$1"; }
# by_engine POSTGRESQL MARIADB: prints one of the two.
by_engine() { [ "$(large)" = pg ] && echo "$1" || echo "$2"; }
# With less, the first statements outrun the archive: a member retains a quarter of its disk for it.
storage_mib() { echo $((SIZE_MIB * 5 > 2560 ? SIZE_MIB * 5 : 2560)); }
# A statement changes 100 MiB, or half of a smaller database.
statement_rows() { echo $(((SIZE_MIB < 200 ? SIZE_MIB / 2 : 100) * 1024)); }
statements() { echo $(((SIZE_MIB * 1024 + $(statement_rows) - 1) / $(statement_rows))); }
now_ms() { echo $((${EPOCHREALTIME/./} / 1000)); }
series() { by_engine "generate_series($1, $2) seq" "seq_$1_to_$2"; }
# line SQL: 1 KiB that follows from that text, and that compresses to a quarter.
line() {
    local part parts=()
    for part in a b c d; do
        parts+=("$(by_engine "encode(sha512(convert_to(concat($1, '$part'), 'UTF8')), 'hex')" "SHA2(CONCAT($1, '$part'), 512)")")
    done
    (IFS=, && echo "repeat(concat(${parts[*]}), 2)")
}

# The clients are on n1, so the primary starts elsewhere.
create_large() {
    scpctl node cordon n1 || return
    scpctl db create "$(large)" --engine "$(engine "$(large)")" --memory 512M --storage "$(storage_mib)M" --wait |
        password >"$(large).password" && scpctl node uncordon n1 || return
    scpctl db connect "$(large)" --listen "$(port "$(large)")" >/dev/null 2>&1 &
    eventually is_whole "$(large)" && eventually large_sql 'SELECT 1' && large_sql "
        CREATE TABLE big (id int PRIMARY KEY, version int, line text);
        CREATE TABLE ledger (sent_ms bigint PRIMARY KEY);
        CREATE TABLE visit (n int, page varchar(40));
        INSERT INTO visit SELECT seq, md5(concat(seq)) FROM $(series 1 20000)"
}
fill() {
    local rows && rows=$(statement_rows)
    for it in $(seq "$(statements)"); do
        large_sql "INSERT INTO big SELECT seq, 0, $(line seq) FROM $(series $(((it - 1) * rows + 1)) $((it * rows)))" || return
    done
}
# rewrite NUMBER: one large statement, and a small one in the table without a key.
rewrite() {
    local rows && rows=$(statement_rows) && local first=$(($1 % $(statements) * rows))
    large_sql "DELETE FROM visit WHERE n % 200 = $1;
        UPDATE big SET version = version + 1, line = $(line "id, '.', $1") WHERE id > $first AND id <= $((first + rows))"
}
# Members keep log for a tenth of their disk, and PostgreSQL as much again between checkpoints.
outrun_the_log() {
    for it in $(seq 10 $((10 + $(storage_mib) * 1024 / 4 / $(statement_rows)))); do
        rewrite "$it" && large_sql "$(by_engine 'VACUUM big' 'DO 0')" || return
    done
}

# The load: up to twenty commits a second, whose rows are in the file "acknowledged" with the time of their answer.
start_load() {
    until [ -e load.stop ]; do
        while [ ! -e load.stop ] && sent=$(now_ms) && echo "INSERT INTO ledger VALUES ($sent) RETURNING sent_ms;"; do sleep 0.05; done |
            { if [ "$(large)" = pg ]; then stdbuf -oL bash -c '. "$HERE/prelude.sh"; client pg'; else client my; fi; } |
            while read -r sent; do echo "$sent $(now_ms)"; done >>acknowledged
        sleep 0.2
    done >/dev/null 2>&1 &
    load_goes_on
}
load_goes_on() { touch acknowledged && local seen && seen=$(wc -l <acknowledged) && eventually eval "[ \$(wc -l <acknowledged) -gt $((seen + 2)) ]"; }

# query_of DATABASE SQL: also of a restored or imported one.
query_of() {
    local password && password=$(cat "$1.password")
    case $(large) in
        pg) PGPASSWORD=$password scpctl db connect "$1" -- -qAt -F ' ' -c "$2" ;;
        my) MYSQL_PWD=$password scpctl db connect "$1" -- -BNe "$2" ;;
    esac
}
# sum_up DATABASE COLUMNS FROM: the number of rows, and the sum of their hashes.
sum_up() {
    local row="concat_ws(':', $2)"
    query_of "$1" "SELECT count(*), sum($(by_engine "('x' || left(md5($row), 8))::bit(32)::bigint" "CRC32($row)")) FROM $3"
}
checksum() { sum_up "$1" 'id, version, line' big && sum_up "$1" 'n, page' visit; }
note_checksum() { checksum "$(large)" | tee "$1.checksum" && [ "$(wc -l <"$1.checksum")" = 2 ]; }
# has_rows DATABASE CHECKSUM TIME_MS: the noted tables, and each row of the load that was acknowledged before that time.
has_rows() {
    checksum "$1" | diff - "$2.checksum" && query_of "$1" 'SELECT sent_ms FROM ledger' | sort >ledger.rows || return
    awk -v until="$3" '$2 < until { print $1 }' acknowledged | sort >ledger.expected
    echo "$(wc -l <ledger.expected) acknowledged rows, $(comm -23 ledger.expected ledger.rows | wc -l) lost"
}

# note_moment NAME: a random second of the next ten, in which only the load writes.
note_moment() { echo $((EPOCHSECONDS + 2 + RANDOM % 8)) >"$1.moment" && note_checksum "$1" && sleep 10; }
restore_moment() {
    local at && at=$(cat "$1.moment")
    scpctl db restore "$(large)" --to "$(date -u -d "@$at" +%FT%TZ)" --as "$1" --members 1 --wait --timeout 7200 | password >"$1.password" &&
        has_rows "$1" "$1" "${at}000" && echo "$(awk -v at="${at}000" '$1 > at' ledger.rows | wc -l) too late" &&
        has_no_oom_kills "$1" && scpctl db delete "$1" --yes --purge >/dev/null
}
has_no_oom_kills() { ! scpctl db show "$1" --output json | grep '"oom_kills": [1-9]'; }

# lose_primary_during_replay: right after a large statement both replicas' engines are killed, and the primary's server loses power.
lose_primary_during_replay() {
    local lost it && lost=$(primary "$(large)") && echo "$lost" >lost && rewrite "$1" || return
    for it in n1 n2 n3; do [ $it = "$lost" ] || on $it signal KILL "$(mounted "$(large)")/../engine.pid"; done
    on "$lost" power_off
}
# expect_rewrite NUMBER: notes the checksum that the tables must have after `rewrite NUMBER`.
expect_rewrite() {
    local rows && rows=$(statement_rows) && local first=$(($1 % $(statements) * rows))
    local when="CASE WHEN id > $first AND id <= $((first + rows)) THEN"
    sum_up "$(large)" "id, $when version + 1 ELSE version END, $when $(line "id, '.', $1") ELSE line END" big >expected.checksum &&
        sum_up "$(large)" 'n, page' "visit WHERE n % 200 <> $1" >>expected.checksum
}
move_primary_from_n1() {
    while has_primary "$(large)" n1; do scpctl db switchover "$(large)" --wait --timeout 7200 && eventually is_whole "$(large)" || return; done
}

# For large-keyless.txt. member_sql SERVER SQL: as the platform's own user.
member_sql() { MYSQL_PWD=$(cat admin.password) mariadb --skip-ssl -BN -u scp -S "$(files_of "$1")$(mounted my)/run/my.sock" -e "$2"; }
note_admin_password() { head -1 "$(files_of "$(primary my)")$(mounted my)/../ack-guard" >admin.password; }
# lose_primary_after SQL: when both replicas have received it.
lose_primary_after() {
    local it gtid && eventually is_whole my && move_primary_from_n1 && primary my >lost && gtid=$(large_sql "$1; SELECT @@last_gtid") || return
    for it in $(replicas); do eventually has_received "$it" "${gtid##*-}"; done
    on "$(cat lost)" power_off
}
has_received() { [ "$(member_sql "$1" 'SHOW SLAVE STATUS' | grep -oP 'Slave_Pos\t0-\d+-\K\d+')" -ge "$2" ]; }
# Notes in the file "indexing" a server whose member is building the temporary index.
is_indexing() {
    local it && for it in n1 n2 n3; do
        member_sql $it 'SHOW PROCESSLIST' | grep 'ADD INDEX' && echo $it >indexing && return
    done
}
# is_unindexed ROWS: each member has so many, and no index.
is_unindexed() {
    local it && for it in n1 n2 n3; do
        prints "$1" member_sql $it "SELECT COUNT(*) FROM my.visit WHERE NOT EXISTS (SELECT 1 FROM information_schema.STATISTICS WHERE TABLE_NAME = 'visit')" || return
    done
}

# For database-archive.txt. Each takes pg or my.
vault() { echo "/var/lib/scp/backups/$(id_of "$1")"; }
has_backup() { eventually shows 'full backup at' db show "$1"; }
is_tested() { shows 'test restore at' db show "$1"; }
damage_full_backup() {
    eventually compgen -G "$(vault "$1")/full-*[0-9]" && compgen -G "$(vault "$1")/full-*[0-9]" | head -1 >"$1.damaged" &&
        cp "$(cat "$1.damaged")" "$1.intact" && printf damage | dd of="$(cat "$1.damaged")" bs=1 seek=1000 conv=notrunc status=none
}
is_repaired() { cmp "$(cat "$1.damaged")" "$1.intact"; }
remove_archived_logs() { rm "$(vault "$1")"/log-*; }
has_filled_gap() { grep "a replica archived a missing log.*$(id_of "$1")" ../n[12]/scpd.log; }
write_log_mib() {
    local it && case $1 in
        pg) for it in $(seq $(($2 / 16))); do echo "SELECT pg_logical_emit_message(false, '', ''), pg_switch_wal();"; done | on n3 superuser -f - ;;
        my) sql my "CREATE TABLE filler (id int PRIMARY KEY, line longtext); INSERT INTO filler VALUES (1, '')" &&
            for it in $(seq $(($2 / 8))); do echo "UPDATE filler SET line = REPEAT('$((it % 10))', 8 << 20);"; done | client my ;;
    esac >/dev/null
}
# restored_rows DATABASE MOMENT
restored_rows() {
    echo "$1" >large.db && scpctl db restore "$1" --to "$(cat "$2.moment")" --as "$1-$2" --members 1 --wait | password >"$1-$2.password" &&
        echo "$1 had $(query_of "$1-$2" 'SELECT count(*) FROM t')"
}
