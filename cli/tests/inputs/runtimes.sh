# For runtimes.txt and updates.txt.

former_version() { [ "$1" = pg ] && echo 15 || echo 10.11; }
later_version() { [ "$1" = pg ] && echo 17 || echo 11.8; }

# create_former DATABASE: of Debian 12's version, with an index whose order depends on the collation.
create_former() {
    scpctl db create "$1" --engine "$(engine "$1")" --engine-version "$(former_version "$1")" --locale pt_PT \
        --memory 512M --storage 1G --wait | password >"$1.password"
    scpctl db connect "$1" --listen "$(port "$1")" >/dev/null 2>&1 &
    eventually is_whole "$1" && eventually sql "$1" "SET NAMES 'utf8'; CREATE TABLE name (name varchar(40) PRIMARY KEY);
        INSERT INTO name VALUES ('Zé'), ('Évora'), ('beja'), ('Águeda')" && scpctl db backup "$1" --wait >/dev/null
}

# version_and_names DATABASE
version_and_names() {
    eventually sql "$1" 'SELECT 1' && sql "$1" "SET NAMES 'utf8'; SELECT version(); SELECT name FROM name ORDER BY name"
}

# php_package DIRECTORY CONSTRAINT
php_package() {
    mkdir -p "$1" && echo "{\"require\": {\"php\": \"$2\"}}" >"$1/composer.json"
    echo '<?php echo "PHP ", PHP_VERSION, " ldap ", +extension_loaded("ldap"), " apcu ", +extension_loaded("apcu"),
        " jq ", +is_file("/usr/bin/jq"), " ldap-ca ", +is_file(getenv("LDAPTLS_CACERT"));' >"$1/index.php"
}

# python_package DIRECTORY VERSION
python_package() {
    mkdir -p "$1" && echo "$2" >"$1/.python-version"
    printf '%s\n' 'import http.server, os, sys' 'class Page(http.server.BaseHTTPRequestHandler):' '    def do_GET(self):' \
        '        self.send_response(200); self.end_headers(); self.wfile.write(b"Python " + sys.version.encode())' \
        'http.server.HTTPServer(("", int(os.environ["PORT"])), Page).serve_forever()' >"$1/app.py"
}

ruby_package() { mkdir -p "$1" && echo 'run ->(_) { [200, {}, ["Ruby #{RUBY_VERSION}"]] }' >"$1/config.ru"; }

# apt_change PACKAGE FROM TO: asks the hook that apt runs before it changes anything.
apt_change() { echo "$1 $2 < $3 **REMOVE**" | "$HERE/../../../debian/check-engines"; }
host_release() { dpkg-query -W -f '${Version}' base-files; }
host_php() { php -r 'echo PHP_MAJOR_VERSION, ".", PHP_MINOR_VERSION;'; }

# fill_versioned DATABASE: a table that 11.8 must rebuild, and that fits on the disk once but not twice.
fill_versioned() {
    local batch
    sql "$1" 'CREATE TABLE versioned (n int PRIMARY KEY, line varchar(4000)) WITH SYSTEM VERSIONING' || return
    for batch in $(seq 0 10); do
        sql "$1" "INSERT INTO versioned SELECT seq + $batch * 10000, repeat(md5(seq), 110) FROM seq_1_to_10000" || return
    done
    scpctl db resize "$1" --storage 1120MiB --wait >/dev/null && scpctl db backup "$1" --wait >/dev/null
}

# push_host_bound NAME: an application that starts only on the servers' packages, because no root has mmdebstrap.
push_host_bound() {
    php_package "$1" '~8.2.0' && scpctl app push "$1" --command 'test -e /usr/bin/mmdebstrap && exec php -S 0.0.0.0:$PORT'
}

# record_versions NAME: writes the running versions to NAME.php and NAME.my.
record_versions() {
    page PHP https://site.apps.internal/ | grep -o 'PHP 8[0-9.]*' | cut -d' ' -f2 | grep . >"$1.php" &&
        soon sql my 'SELECT version()' | grep -o '10\.11\.[0-9]*' >"$1.my" && cat "$1.php" "$1.my"
}

# has_later_version FILE FILE: whether the first has a later version than the second.
has_later_version() { dpkg --compare-versions "$(cat "$1")" gt "$(cat "$2")"; }

# Prints a text that changes with each restart of the application or of a member.
service_starts() {
    local node pid_file && pid_file=$(dirname "$(mounted my)")/engine.pid
    for node in n1 n2 n3; do on $node cat "$pid_file" && echo || return; done
    scpctl events --since 0 | grep -o 'app site starts.*'
}

# other_mariadb_root FILE: an archive with the paths of MariaDB 11.8.
other_mariadb_root() {
    mkdir -p other-root/{usr/sbin,var/lib/dpkg} && touch other-root/usr/sbin/mariadbd &&
        printf 'Package: mariadb-server-core\nVersion: 1:11.8.3-0\n' >other-root/var/lib/dpkg/status &&
        tar --zstd -cf "$1" -C other-root .
}
