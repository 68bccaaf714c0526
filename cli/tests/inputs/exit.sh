# For exit.txt. n1 is the city lisboa and n2 is valladolid; ana manages the project library in lisboa.

as_manager() { with_token ana scpctl "$@"; }
in_library() { scpctl --project library "$@"; }

# town_shop URL_PATH OPTIONS…: the shop of this server's city.
town_shop() { ROUTER=10.77.0.1${HOSTNAME#n} TRUST=$HOSTNAME-ca.pem visit "https://${SHOP:-shop}.apps.internal/$1" "${@:2}"; }
shop_data() { town_shop '?orders' && town_shop uploads/photo.bin | sha256sum; }
shop_sql() { in_library app run shop -- "php -r '\$r = (new mysqli(\"localhost\", \"root\", \"\", \"town_shop\"))->query(\"$1\"); if (\$r !== true) echo \$r->fetch_column();'"; }

# killed_at_first_disk COMMAND…: the command dies when it converts a disk, as in a power cut.
killed_at_first_disk() {
    mkdir -p dying && printf '#!/bin/sh\n[ "$1" = -V ] || kill -9 $PPID\n' >dying/qemu-img && chmod +x dying/qemu-img
    PATH=$PWD/dying:$PATH "$@"
}

# Cancels an export's operation when its first file starts, long before the first snapshot is read.
cancelled_export() {
    local line operation
    scpctl project export library cancelled-export 2>&1 | while read -r line; do
        echo "$line"
        [[ $line == '[1/'* ]] || continue
        operation=$(in_library operation list | grep 'export download *running' | grep -v shop | grep -Eo '[0-9a-f-]{36}')
        scpctl operation cancel "$operation" >/dev/null 2>&1 </dev/null
    done
}

# resumed_snapshot VOLUME OFFSET: compares a snapshot's download from an offset with the whole one, and reads it after a cancellation.
resumed_snapshot() {
    local operation id content curl='curl -sS --unix-socket /run/scp/scpd.sock' all=http://localhost/v1/projects/library/export/downloads
    operation=$($curl $all --json "{\"volumes\":[\"$1\"]}" | python3 -c 'import json, sys; print(json.load(sys.stdin)["id"])') &&
        soon has_text '"is_ready": *true' $curl -X POST "$all/$operation/renew" >/dev/null &&
        id=$($curl -X POST "$all/$operation/renew" | python3 -c 'import json, sys; print(json.load(sys.stdin)["snapshots"][0]["id"])') &&
        content="http://localhost/v1/volumes/$1/content?project=library&snapshot=$id" &&
        $curl -f "$content" -o whole.raw && $curl -f "$content&offset=$2" | cmp -i "0:$2" - whole.raw &&
        rm whole.raw && scpctl operation cancel "$operation" && $curl "$content"
}

# hung_at_mariadb_dump COMMAND…: this server's scpd hangs from the start of a dump until the command has ended.
hung_at_mariadb_dump() {
    local pid status
    pid=$(cat "$HOME/scpd.pid") && mkdir -p hanging &&
        printf '#!/bin/sh\n[ "$1" = -V ] || kill -STOP %s\nexec /usr/bin/mariadb-dump "$@"\n' "$pid" >hanging/mariadb-dump &&
        chmod +x hanging/mariadb-dump && PATH=$PWD/hanging:$PATH "$@"
    status=$? && kill -CONT "$pid" && return $status
}

# killed_in_mariadb_import COMMAND…: the command dies before it marks a dump as completely imported.
killed_in_mariadb_import() {
    mkdir -p importing && cat >importing/mariadb <<'END' && chmod +x importing/mariadb
#!/bin/sh
case "$*" in *"DROP TABLE IF EXISTS scp_import_incomplete"*) kill -9 $PPID && exit 1 ;; esac
exec /usr/bin/mariadb "$@"
END
    PATH=$PWD/importing:$PATH "$@"
}

# settings_of PROJECT: what has to be the same in both cities.
settings_of() {
    local kind
    for kind in network subnet router security-group port keypair vm volume; do
        scpctl --project "$1" "$kind" list --output json | python3 -c '
import json, sys
own = "id project generation created_at since placed_at node epoch replicas written_on image flattened encryption observed_generation \
    phase has_boot_volume user_data_bytes flavor changed_at address dns_name floating_ip".split()
def plain(it):
    if isinstance(it, dict):
        it.get("labels", {}).pop("scp-import", None)
        return {key: plain(value) for key, value in it.items() if key not in own and value != {}}
    return sorted((plain(item) for item in it if "app" not in item), key=str) if isinstance(it, list) else it
print(json.dumps(plain(json.load(sys.stdin)), indent=1, sort_keys=True))' || return
    done
}

# forged COMMAND: runs it in a copy of the export, has lisboa sign the new checksums, and verifies the copy.
forged() {
    rm -rf forged && cp -a library-export forged && (
        cd forged && eval "$1" && { [ -n "${KEEP_LIST:-}" ] || sha256sum $(cut -c67- ../library-export/SHA256SUMS) >SHA256SUMS; } &&
            curl -sS --unix-socket /run/scp/scpd.sock "http://localhost/v1/projects/library/export/signed?checksums=$(sha256sum <SHA256SUMS | cut -c-64)" |
            python3 -c 'import json, sys; print(json.load(sys.stdin)["text"], end="")' >SHA256SUMS.signed
    ) && scpctl project import forged --as forged --ca ca.pem
}

# odd_files: a script that fills the directory uploads.
odd_files() {
    echo 'cd uploads && mkdir -p empty "a b/é" locked && head -c 3000000 /dev/urandom > "a b/é/large" && ln -s photo.bin link &&
        echo x > locked/$(printf "%0200d" 1) && chmod 500 locked && echo y > private && chmod 600 private && touch -d 2020-01-02 private &&
        truncate -s 65M sparse'
}
shared_files_of() { scpctl --project "$1" app run shop -- 'cd uploads && find . -mindepth 1 -printf "%p %y %m %l\n" | sort && cat "a b/é/large" | sha256sum && stat -c %y private'; }

# plain_mariadb DUMP SQL, plain_postgres DUMP SQL: load it into an engine that the platform never touched.
plain_mariadb() {
    local dir=$HOME/plain-mariadb status
    mariadb-install-db --no-defaults --datadir="$dir" --skip-test-db --user=root >/dev/null || return
    mariadbd --no-defaults --datadir="$dir" --socket=/run/plain.sock --skip-networking --user=root >/dev/null 2>&1 &
    eventually mariadb --socket /run/plain.sock -e 'CREATE DATABASE plain'
    mariadb --socket /run/plain.sock plain <"$1" && mariadb --socket /run/plain.sock plain -BNe "$2"
    status=$? && kill $! && wait && return $status
}
plain_postgres() {
    local bin status dir=/run/plain-postgres
    bin=$(echo /usr/lib/postgresql/*/bin) && install -d -o nobody $dir || return
    (cd / && runuser -u nobody -- "$bin/initdb" --no-sync -A trust -U plain $dir/data &&
        runuser -u nobody -- "$bin/pg_ctl" -D $dir/data -l $dir/log -o "-k $dir -h ''" start) >/dev/null || return
    pg_restore -h $dir -U plain --no-owner --no-acl --exit-on-error --dbname postgres "$1" && psql -h $dir -U plain postgres -Atc "$2"
    status=$? && (cd / && runuser -u nobody -- "$bin/pg_ctl" -D $dir/data stop >/dev/null) && return $status
}

# tofu_in DIRECTORY WORDS…: with the local copy of the stock provider.
tofu_in() {
    [ -d "$1/plugins" ] || {
        mkdir -p "$1/plugins/localhost/stock" && cp -rs "${TOFU_PREFIX:?}"/plugins/*/*/openstack "$1/plugins/localhost/stock/" &&
            sed -i 's|"terraform-provider-openstack/openstack"|"localhost/stock/openstack"|' "$1/main.tf" &&
            "$TOFU_PREFIX/bin/tofu" -chdir="$1" init -no-color -plugin-dir=plugins >/dev/null
    } && "$TOFU_PREFIX/bin/tofu" -chdir="$1" "${@:2}" -no-color
}

boots_in_library() { in_library vm log desk | grep ^up; }

# killed_at TEXT COMMAND…: kills the command two seconds after it has printed the text.
killed_at() {
    "${@:2}" >killed.log 2>&1 &
    soon grep "$1" killed.log && sleep 2 && kill -9 $!
}
