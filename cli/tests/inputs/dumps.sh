# For dumps.txt. The databases pg and my have their passwords in pg.password and my.password.

# db WORDS…: `scpctl db`, with the passwords that the engines' clients need.
db() { PGPASSWORD=$(cat "pg.${AS:-password}") MYSQL_PWD=$(cat "my.${AS:-password}") scpctl db "$@"; }

# query DATABASE SQL OPTIONS…: prints the rows alone.
query() {
    case $1 in
        pg) db connect pg "${@:3}" -- -qAt -F ' ' -v ON_ERROR_STOP=1 -c "$2" ;;
        my) db connect my "${@:3}" -- -BN --default-character-set=utf8mb4 -e "$2" ;;
    esac
}

create_single() { scpctl db create "$1" --engine "$(engine "$1")" --members 1 --memory 512M --storage 2G --wait | password >"$1.password"; }

# import_all DATABASE FILES…: from dumps/.
import_all() { for it in "${@:2}"; do db import "$1" "dumps/$it" || return; done; }

# checksums DATABASE: of the tables of my-values.sql in that inner database.
checksums() {
    query my "SELECT CONCAT('CHECKSUM TABLE \`', REPLACE(TABLE_NAME, '\`', '\`\`'), '\`;') FROM information_schema.TABLES
        WHERE TABLE_SCHEMA = DATABASE() AND TABLE_NAME LIKE 'v\_%' AND TABLE_TYPE <> 'SEQUENCE' ORDER BY 1" -d "$1" >"$1.checks" &&
        query my "$(cat "$1.checks")" -d "$1" | cut -d. -f2-
}
# pg_values DATABASE: a line for each row and large object of pg-values.sql, and one for the sequence.
pg_values() {
    query pg 'SELECT md5(t::text) FROM v_types t; SELECT t FROM "v_odd "" \ é" t; SELECT last_value FROM v_types_id_seq;
        SELECT md5(lo_get(n::oid)) FROM generate_series(9, 10) n' -d "$1"
}

# move NAME OPTIONS…: pushes a page that prints its time zone and its rows of the table resident.
move() {
    mkdir -p site && cat >site/index.php <<'END' && scpctl app push site --name "$1" --share-size 64MiB "${@:2}"
<?php
$is_mysql = getenv('DB_PORT') == 3306;
$db = new PDO(($is_mysql ? 'mysql' : 'pgsql') . ':host=127.0.0.1;dbname=' . getenv('DB_NAME'), getenv('DB_USER'), getenv('DB_PASSWORD'));
echo date_default_timezone_get(), ' ', $db->query($is_mysql ? 'SELECT @@time_zone' : 'SHOW timezone')->fetchColumn(), ' ';
echo implode(' ', $db->query('SELECT name FROM resident ORDER BY name')->fetchAll(PDO::FETCH_COLUMN)), " .\n";
END
}
moved() { scpctl app run "$1" -- php index.php; }

# in_reg USER SQL: with the password in reg.USER.
in_reg() { PGPASSWORD=$(cat "reg.$1") scpctl db connect reg -U "$1" -- -qAt -F ' ' -v ON_ERROR_STOP=1 -c "$2"; }
in_copy() { MYSQL_PWD=$(cat before.password) scpctl db connect before -d old -- -BNe "$1"; }

# in_inner USER DATABASE SQL: in an inner database of my, with the password in my.USER.
in_inner() { MYSQL_PWD=$(cat "my.$1") scpctl db connect my -U "$1" -d "$2" -- -BNe "$3"; }

# rights_page USER PASSWORD DRIVER: prints a page that says what its login may do. The first two are PHP expressions.
rights_page() {
    cat <<END
<?php
\$db = new PDO('$3:host=127.0.0.1;dbname=' . getenv('DB_NAME'), $1, $2, [PDO::ATTR_ERRMODE => PDO::ERRMODE_SILENT]);
if (isset(\$argv[1])) {
    echo "connected\n";
    while (\$db->query('SELECT 1')) sleep(1);
    exit("its session has ended\n");
}
\$db->exec('SET ROLE NONE');
\$rows = \$db->query('SELECT name FROM resident ORDER BY name');
echo $1, ' sees ', \$rows ? implode(' ', \$rows->fetchAll(PDO::FETCH_COLUMN)) : 'nothing';
echo \$db->exec("DELETE FROM resident WHERE name = ''") === false ? ", cannot delete.\n" : ", can delete.\n";
END
}

# move_unchanged NAME DRIVER USER OWNER OPTIONS…: pushes a page and a job, whose logins are in their code.
move_unchanged() {
    mkdir "$1" && rights_page "'$3'" "'tulip'" "$2" >"$1/index.php" && rights_page "'$4'" "'rose'" "$2" >"$1/job.php" &&
        scpctl app push "$1" --instances 1 --shared '' --memory 128MiB "${@:5}"
}
run_page() { scpctl app run "$1" -- sh -c 'for page; do php $page; done' sh "${@:2}"; }

# import_while_connected DRIVER USER ENGINE DUMP
import_while_connected() {
    local name=after-$1
    move_unchanged "$name" "$1" "$2" oldapp --db "$3" && eventually shows "$2" app show "$name" || return
    scpctl db user password "$name" "$name" --wait | password | tee pg.after >my.after
    scpctl app run "$name" -- php index.php stay >"$name.out" 2>&1 &
    eventually grep connected "$name.out" && AS=after db import "$name" "dumps/$4" && wait $! && cat "$name.out" &&
        run_page "$name" index.php && scpctl app delete "$name" --purge && scpctl db delete "$name" --yes --purge
}
