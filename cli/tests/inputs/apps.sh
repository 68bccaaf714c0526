# For apps.txt, persistent.txt and catalog.txt.

# soon COMMAND…: like `eventually`, but it gives up after 40 seconds, and prints the last attempt's output.
soon() {
    local end=$((SECONDS + 40)) output
    until output=$("$@" 2>&1); do
        ((SECONDS < end)) || { echo "$output" && return 1; }
        sleep 0.2
    done
    echo "$output"
}

# visit URL OPTIONS…: as a browser for which every name resolves to $ROUTER, and which trusts only $TRUST.
visit() { curl -sS --max-time 20 --connect-to "::${ROUTER:-10.77.0.11}:" --cacert "${TRUST:-apps-ca.pem}" -w ' status %{http_code}\n' "$@"; }

# page TEXT URL OPTIONS…: waits until the answer has that text.
page() { soon has_text "$1" visit "${@:2}"; }
has_text() { local all && all=$("${@:2}" 2>&1); echo "$all" && grep -q -- "$1" <<<"$all"; }

# market TEXT [PATH] [OPTIONS…]: the same for the application market.
market() { page "$1" "https://market.apps.internal/${2:-}" "${@:3}"; }

# market_login USER PASSWORD DATABASE: lets the database check a visitor's login, once.
market_login() { visit "https://market.apps.internal/?do=login&user=$1&password=$2&name=$3"; }

# fingerprint USER PASSWORD: the hash by which the city knows a login.
fingerprint() {
    python3 - "$@" <<'PYTHON'
import hashlib, sys
user, password = (text.encode() for text in sys.argv[1:])
digest = hashlib.sha1(password).digest()
mask = hashlib.sha1(b"login.of.application" + hashlib.sha1(digest).digest()).digest()
print(hashlib.sha1(user + b"\0" + bytes(a ^ b for a, b in zip(digest, mask))).hexdigest())
PYTHON
}

# market_package VERSION: writes it into market/. Its database login is hard-coded.
market_package() {
    mkdir -p market/uploads && echo "seed of version $1" >market/uploads/seed.txt
    echo '<?php file_put_contents("uploads/$argv[1]", "written by a task"); echo "cleaned\n";' >market/cleanup.php
    sed "s/VERSION/$1/" >market/index.php <<'PHP'
<?php
switch ($_GET['do'] ?? '') {
    case 'orders':
        try {
            $db = new mysqli('localhost', 'root', 'hard-coded', 'town');
            $db->query('CREATE TABLE IF NOT EXISTS orders (n int AUTO_INCREMENT PRIMARY KEY)');
            $db->query('INSERT INTO orders VALUES ()');
            exit("order $db->insert_id");
        } catch (mysqli_sql_exception) {
            exit('no database');
        }
    case 'login':
        isset($_GET['pause']) && touch('uploads/paused') && sleep($_GET['pause']);
        try {
            $db = new mysqli('localhost', $_GET['user'], $_GET['password'], $_GET['name']);
            isset($_GET['install']) && $db->query('CREATE TABLE settings (n int PRIMARY KEY)');
            exit('logged in');
        } catch (mysqli_sql_exception $error) {
            exit($error->getMessage());
        }
    case 'write':
        exit(file_put_contents($_GET['file'], $_GET['text']) ? 'written' : 'not written');
    case 'read':
        exit(file_get_contents($_GET['file']));
    case 'space':
        exit('over ' . intdiv(disk_total_space($_GET['file']), 100 << 20) * 100 . ' MiB');
    case 'log':
        exit(error_log('the token is ' . getenv('API_TOKEN')) ? 'logged' : 'not logged');
    case 'mail':
        exit(mail('ana@example.org', 'Your order', 'It is ready.') ? 'mail accepted' : 'mail refused');
}
echo 'version VERSION, release ', getenv('SCP_RELEASE'), ', site ', getenv('SITE_NAME') ?: 'unnamed', ', memory ', ini_get('memory_limit'),
    ', https ', $_SERVER['HTTPS'] ?? 'off', ', client ', $_SERVER['REMOTE_ADDR'], ', instance ', getenv('CF_INSTANCE_INDEX');
PHP
}

# register_package VERSION: the same package, which also counts rows in SQLite and visits in a session.
register_package() {
    market_package "$1" && echo sample >market/sample.txt
    cat >market/register.php <<'PHP'
<?php
session_start();
$db = new SQLite3('register.sqlite');
$db->busyTimeout(60000);
$db->exec('CREATE TABLE IF NOT EXISTS entries (n INTEGER PRIMARY KEY); INSERT INTO entries DEFAULT VALUES');
echo 'row ', $db->lastInsertRowID(), ', visit ', $_SESSION['visits'] = ($_SESSION['visits'] ?? 0) + 1;
PHP
}
register() { has_text "$1" visit -X POST -b cookies -c cookies https://market.apps.internal/register.php; }
market_write() { has_text '^written' visit -X POST "https://market.apps.internal/?do=write&file=$1&text=$2"; }
has_own_files() {
    local it
    for it in settings.php sample.txt uploads/a.txt /home/user/state; do
        has_text '^own ' visit "https://market.apps.internal/?do=read&file=$it" || return
    done
}
server_of() { scpctl app show "$1" --output json | jq -r '.instances[] | select(.phase == "healthy") | .node.name'; }
instance_of() { scpctl app show "$1" --output json | jq -r '.instances[] | select(.phase == "healthy") | .addresses[0]'; }
share_address() { scpctl share show "$1" --output json | jq -r .share.address; }

# reaches APP ADDRESS PORT: whether a task of that application can connect.
reaches() { scpctl app run "$1" -- "timeout 1 bash -c ': </dev/tcp/${2:?}/$3'"; }

# claims_localhost APP: what that application answers to a task of `town` that connects directly, and claims to be a proxy.
claims_localhost() {
    local request='GET / HTTP/1.0\r\nHost: a\r\nX-Forwarded-For: 127.0.0.1\r\nX-Forwarded-User: mayor\r\n\r\n'
    scpctl app run town -- "bash -c 'exec 3<>/dev/tcp/$(instance_of "$1")/8080; printf \"$request\" >&3; cat <&3'"
}

# answered_by COUNT WORD URL OPTIONS…: whether twelve requests are answered by so many different instances or members.
answered_by() { [ "$(for _ in {1..12}; do visit "${@:3}"; done | grep -o "$2 [^ ]*" | sort -u | tee /dev/stderr | wc -l)" = "$1" ]; }

# without_failure COMMAND…: every request to market succeeds while the command runs.
without_failure() {
    local status
    rm -f finished
    until [ -e finished ]; do visit https://market.apps.internal/; sleep 0.05; done >answers 2>&1 &
    "$@"
    status=$?
    touch finished && wait $! && grep -q 'status 200' answers && ! grep -v 'status 200' answers && return $status
}

# certify FILE NAMES: FILE.pem and FILE.key, signed by the CA in town.pem.
certify() {
    local new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes)
    [ -e town.pem ] || "${new[@]}" -keyout town.key -out town.pem -subj /CN=Town 2>/dev/null
    "${new[@]}" -keyout "$1.key" -out "$1.pem" -subj "/CN=$1" -CA town.pem -CAkey town.key -days "${DAYS:-90}" \
        -addext "subjectAltName=$2" -addext basicConstraints=CA:FALSE 2>/dev/null
}

# An SMTP server at port 2525, which appends what it is told to mailbox.
start_mail_sink() {
    php -r '
        $server = stream_socket_server("tcp://10.77.0.11:2525");
        touch("mailbox");
        while ($client = stream_socket_accept($server, 3600)) {
            fwrite($client, "220 sink\r\n");
            for ($in_data = false; $line = fgets($client);) {
                file_put_contents("mailbox", $line, FILE_APPEND);
                if ($in_data && $line != ".\r\n") continue;
                $in_data = $line == "DATA\r\n";
                fwrite($client, $in_data ? "354 go on\r\n" : ($line == "QUIT\r\n" ? "221 bye\r\n" : "250 ok\r\n"));
            }
        }' >mail-sink.log 2>&1 &
    soon test -e mailbox
}

# An ACME server, for which every name resolves to n2. Its root is in pebble-root.pem.
start_pebble() {
    certify pebble IP:10.77.0.11
    echo '{"pebble": {"listenAddress": "10.77.0.11:14000", "managementListenAddress": "10.77.0.11:15000",
        "certificate": "pebble.pem", "privateKey": "pebble.key", "httpPort": 80, "tlsPort": 443}}' >pebble.json
    pebble-challtestsrv -dns01=127.0.0.1:8053 -management=127.0.0.1:8055 -http01= -https01= -tlsalpn01= \
        -defaultIPv4=10.77.0.12 -defaultIPv6= >pebble-dns.log 2>&1 &
    PEBBLE_VA_NOSLEEP=1 pebble -config pebble.json -dnsserver 127.0.0.1:8053 >pebble.log 2>&1 &
    soon curl -fsS --cacert town.pem https://10.77.0.11:15000/roots/0 -o pebble-root.pem
}

# web_guest NAME: a VM with an HTTP server at port 8080. A request for /cgi-bin/fail makes its /health fail.
web_guest() {
    cat >web.sh <<'GUEST'
#!/bin/sh
mkdir -p /www/cgi-bin && cd /www && echo ok >health && printf 'member %s' "$(hostname)" >index.html
printf '#!/bin/sh\necho; echo "$HTTP_X_FORWARDED_PROTO from $HTTP_X_FORWARDED_FOR"' >cgi-bin/client
printf '#!/bin/sh\necho; rm /www/health && echo failing' >cgi-bin/fail
chmod +x cgi-bin/* && httpd -p 8080 -h /www
GUEST
    scpctl vm create "$1" --image guest --flavor a --user-data web.sh
}

# as_user NAME WORDS…: scpctl with that user's token.
as_user() { with_token "$1" scpctl "${@:2}"; }

# treaty QUESTIONS: between lisboa here and valladolid on n2.
treaty() {
    scpctl federate invite valladolid --allow "$1" --until 2099-12-31 --controller 'Town hall' --file "$1.txt" &&
        on n2 scpctl federate accept "$1.txt" --yes --controller Ayuntamiento && scpctl federate accept "$1.signed.txt" --yes
}
