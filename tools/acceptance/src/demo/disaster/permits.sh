# An application for both engines that stores a file and then its row. cli/tests/inputs/restore-points.txt uses it too.

# permits_package RELEASE: each release adds a column, which its code needs.
permits_package() {
    mkdir -p permits && echo 'release = "php migrate.php"' >permits/scp.toml && cat >permits/sql.php <<'PHP' &&
<?php
function sql(string $text): array {
    $url = getenv('DATABASE_URL');
    if (str_starts_with($url, 'postgres')) return pg_fetch_all(pg_query(pg_connect($url), $text), PGSQL_NUM);
    $result = (new mysqli(getenv('DB_HOST'), getenv('DB_USER'), getenv('DB_PASSWORD'), getenv('DB_NAME'), (int) getenv('DB_PORT')))->query($text);
    return $result === true ? [] : $result->fetch_all();
}
PHP
        cat >permits/migrate.php <<PHP &&
<?php require 'sql.php';
sql('CREATE TABLE IF NOT EXISTS permits (scan varchar(32))');
sql('ALTER TABLE permits ADD COLUMN IF NOT EXISTS since_$1 int');
PHP
        cat >permits/index.php <<PHP
<?php require 'sql.php';
if (isset(\$_POST['add'])) {
    \$scan = bin2hex(random_bytes(8)) . '.txt';
    file_put_contents(\$scan, 'scan') || throw new Exception('the scan is not stored');
    sql("INSERT INTO permits (scan, since_$1) VALUES ('\$scan', 1)");
    exit("saved by release $1\n");
}
\$rows = sql('SELECT scan FROM permits');
echo 'rows ', count(\$rows), ' torn ', count(array_filter(\$rows, fn(\$row) => !is_file(\$row[0]))), "\n";
PHP
}

permits_url() { scpctl app show "$1" --output json | jq -er .url; }
permits_curl() { curl -fsS --max-time 20 --noproxy '*' --cacert permits-ca.pem --connect-to "::$PERMITS_ROUTER:" "$@"; }
# permits APP OPTIONS…
permits() { scpctl app ca >permits-ca.pem && permits_curl "$(permits_url "$1")" "${@:2}"; }

# while_writing 'APP…' COMMAND…: runs the command while two clients of each application save as fast as they can.
while_writing() {
    local app url writers=() status=0
    scpctl app ca >permits-ca.pem && touch writing || return
    for app in $1 $1; do
        url=$(permits_url "$app")
        while [ -e writing ]; do permits_curl -d add=1 "$url?[1-20]" || sleep 0.2; done >/dev/null 2>&1 &
        writers+=($!)
    done
    "${@:2}" || status=$?
    rm writing && wait "${writers[@]}" && return $status
}

# is_saved_since TIME APP: whether the target nas has a later restore point of the application, and a state from after that.
is_saved_since() {
    local at
    at=$(scpctl backup list "$2" --output json | jq -er --arg since "$1" '.[] | select(.kind == "app") | .last_backup.at | select(. > $since)') &&
        scpctl backup target show nas --output json | jq -e --arg at "$at" '.city_saved_at > $at'
}
