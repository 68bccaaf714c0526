# For backups.txt. n1 is the city, n2 its successor, and /run/nas the target.

mount_nas() { mkdir -p nas /run/nas && mount --bind nas /run/nas; }
is_restic_idle() { for _ in {1..15}; do ! pgrep --ns $$ --nslist net -x restic && sleep 0.2 || return; done; }
# hang_nas: covers it with a file system that never answers, until release_nas.
hang_nas() {
    {
        mount -i --no-canonicalize -t fuse -o fd=9,rootmode=40000,user_id=0,group_id=0,allow_other hung /run/nas || return
        sleep infinity >/dev/null 2>&1 &
    } 9<>/dev/fuse
    echo $! >hung.pid
}
release_nas() { signal KILL hung.pid && umount --lazy --no-canonicalize /run/nas; }

# holds FILTER WORDS…: whether jq's filter is true of the JSON that scpctl prints.
holds() { local all && all=$(scpctl "${@:2}" --output json) && echo "$all" && jq -en "input | $1" <<<"$all"; }
warns_of() { scpctl status --output json | jq -en --arg code "$1" 'input | any(.warnings[]; .code == $code)'; }

# key_directory: where nas gets new backups after a replacement of the recovery code.
key_directory() { scpctl backup target show nas --output json | jq -er '"/run/nas/" + .directory'; }
# old_files: the snapshots and the data in the repositories of the first key.
old_files() { find nas/city nas/projects -type f \( -path '*/snapshots/*' -o -path '*/data/*' \) | sort; }
# replace_code: writes the new code to code.txt, and waits until it opens the target.
replace_code() {
    scpctl encryption replace-code --yes | recovery_code >code.txt && eventually eval 'ls "$(key_directory)"/city/snapshots/*'
}

# Like hurry_backups. While the file `reads` exists, each `restic backup` also appends the bytes that it has read.
count_reads() {
    hurry_backups && cat >bin/restic <<END && chmod +x bin/restic
#!/bin/sh
case " \$* " in *' backup . '*) [ -e $PWD/reads ] ;; *) false ;; esac || exec /usr/bin/restic "\$@"
/usr/bin/restic "\$@" || exit
grep rchar /proc/\$\$/io >>$PWD/reads
END
}
# reads_mib LEAST MOST COMMAND…: whether the backups during that command read so much.
reads_mib() {
    local mib
    : >reads && "${@:3}" && [ -s reads ] && mib=$(awk '{ sum += $2 } END { print int(sum / 1048576) }' reads) && rm reads &&
        echo "read $mib MiB" && (($1 <= mib && mib <= $2))
}

# random_volume NAME MIB: with a hole before the data, and equal to NAME.raw.
random_volume() {
    truncate -s 9M "$1.raw" && head -c "$2M" /dev/urandom >>"$1.raw" && finished "$1.raw" && scpctl image add "$1.raw" --name "$1-image" &&
        scpctl volume create "$1" --from-image "$1-image" --wait && eventually exports "$1" "$1.raw"
}

# An application that stores each entry in its own files, on a further share, and in its database.
journal_package() {
    mkdir -p journal/uploads && touch journal/uploads/.keep && cat >journal/index.php <<'PHP'
<?php
$db = pg_connect(getenv('DATABASE_URL'));
if ($n = (int) ($_POST['add'] ?? 0)) {
    pg_query($db, "CREATE TABLE IF NOT EXISTS entries (n int); INSERT INTO entries VALUES ($n)");
    foreach (['uploads', 'documents'] as $dir) file_put_contents("$dir/$n", "MARK-entry-$n\n");
}
if (!isset($_GET['list'])) exit('ok');
foreach (['uploads', 'documents'] as $dir) echo $dir, ' ', implode(array_map('basename', glob("$dir/[0-9]"))), ', ';
echo 'rows ', implode(pg_fetch_all_columns(pg_query($db, 'SELECT n FROM entries ORDER BY n'))), ', site ', getenv('SITE_NAME');
PHP
}
# journal APP OPTIONS…
journal() { ROUTER=10.77.0.1${HOSTNAME#n} TRUST=$HOSTNAME-ca.pem visit "$(scpctl app show "$1" --output json | jq -r '.url | rtrimstr("/")')/?list" "${@:2}"; }
# has_entries APP DIGITS
has_entries() { soon has_text "^uploads $2, documents $2, rows $2, site town " journal "$1"; }
# add_entry N: also to the table t of the database's first user.
add_entry() { has_text "$1, site" journal market -d "add=$1" && numbers pg pg "INSERT INTO t VALUES ($1)"; }
T_ROWS="SELECT 'has ' || string_agg(n::text, '' ORDER BY n) || '.' FROM t"
rows_in() { PGPASSWORD=$(cat pg.password) soon scpctl db connect "$1" --user pg --database pg -- -qAtc "$T_ROWS"; }

object_ids() { local kind && for kind in app db share volume vm network project; do scpctl $kind list --output json | jq -r '.[].id'; done; }
# purge_since FILE: the applications, databases and shares that are not in that output of object_ids.
purge_since() {
    local kind id
    for kind in app db share; do
        for id in $(scpctl $kind list --output json | jq -r '.[].id' | grep -vFf "$1"); do soon purge $kind "$id" || return; done
    done
}

# recipe TEXT…: prints those blocks of the manual's page on stock tools.
recipe() {
    local text place
    for text; do place=$(find_block reading-backups "$text") && blocks reading-backups.md | grep "^$place " | cut -d' ' -f2- || return; done
}
# rescue DIRECTORY KIND NAME SCRIPT: selects that object's backup as the manual does, and runs the script in a new directory.
rescue() {
    local start && start=$(recipe passwords.json 'SNAPSHOT=') && mkdir "$1" && cp password.txt "$1" &&
        env -C "$1" TARGET="${TARGET:-/run/nas}" PROJECT=default KIND="$2" NAME="$3" bash -euo pipefail -c "$start"$'\n'"$4"
}
# rescue_database NAME MOMENT SCRIPT: fetches its files, and runs the script as nobody.
rescue_database() {
    local dir=/run/rescue-$1 status
    rescue "$dir" database "$1" "$(recipe CHAIN=)"$'\n''declare -p CHAIN VERSION >variables' && chown -R nobody "$dir" || return
    env -C "$dir" TO="$(tr T ' ' <"$2.moment" | tr -d Z)" runuser -u nobody -- timeout 100 bash -eo pipefail -c ". ./variables; $3" >"$dir/output.log" 2>&1
    status=$? && tail -n 20 "$dir"/*.log && return $status
}

# new_pack VOLUME: backs up a new volume, and prints the new pack of the size of its data. The data lies within one segment,
# so restic cuts the volume and its image into the same blobs, and the volume needs them all.
new_pack() {
    { touch "$1.mark" && random_volume "$1" 3 && scpctl backup target run nas --wait && eventually is_restic_idle; } >&2 &&
        find nas/key-*/projects/*/data -type f -newer "$1.mark" -size +3M -printf '%s %p\n' | sort -n | head -1 | cut -d' ' -f2 | grep .
}
flip_pack() { dd if="$1" bs=1 skip=2M count=1 status=none | LC_ALL=C tr '\0-\377' '\1-\377\0' | dd of="$1" bs=1 seek=2M conv=notrunc status=none; }
meets_damage() {
    local started_at=$SECONDS
    ! scpctl restore volume "$1" --as "$1-failed" && ((SECONDS - started_at < 60)) && warns_of backups_damaged
}
# The warning stays if the pack also held the manifest of an older backup.
heals() {
    scpctl backup target run nas --wait && scpctl restore volume "$1" --as "$1-healed" && soon exports "$1-healed" "$1.raw"
}

# change_moment DATABASE keep|release: the time in kept.moment.
change_moment() {
    curl -sf -o /dev/null --unix-socket /run/scp/scpd.sock -X PATCH --json "{\"$2_moment\": \"$(cat kept.moment)\"}" \
        "http://localhost/v1/databases/$(id_of "$1")"
}
# days_later DAYS: restarts scpd with its clock ahead.
days_later() {
    gcc -shared -fPIC -DSINCE="$(date +%s)L" -DAHEAD=$(($1 * 86400)) -o clock.so "$HERE/../../../tools/acceptance/src/demo/disaster/clock.c" &&
        kill_scpd /var/lib/scp && LD_PRELOAD=$PWD/clock.so boot
}
