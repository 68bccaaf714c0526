# For verdict.txt.

# A site whose pages fail in the way that the file uploads/mode names.
office_package() {
    mkdir -p office/uploads && cat >office/index.php <<'PHP'
<?php
if (isset($_GET['mode'])) exit(file_put_contents('uploads/mode', $_GET['mode']) ? 'set' : 'not set');
$mode = @file_get_contents('uploads/mode');
$page = $_GET['page'] ?? '';
if ($mode == 'maintenance') { http_response_code(503); exit('Closed for maintenance'); }
if ($mode == 'loop') exit(header('Location: https://' . $_SERVER['HTTP_HOST'] . '/'));
if ($mode == 'login' && !$page) exit(header('Location: ?page=login'));
if ($page == 'login') http_response_code(401);
if ($page == 'broken' || $page == 'news' && $mode == 'query' || $page && $mode == 'pages') http_response_code(500);
if ($page == 'apply' && $mode == 'form') exit('Database error: the table of applications is missing');
if ($page == 'news' && $mode == 'hang') sleep(8);
echo "page $page";
PHP
}

# redirect_package STATUS: a site whose first page redirects to one with that status.
redirect_package() {
    mkdir -p hall && echo "<?php if (!isset(\$_GET['page'])) exit(header('Location: /?page=start')); http_response_code($1); echo 'start';" >hall/index.php
}

at_office() { visit "https://office.apps.internal/$1" "${@:2}"; }
office_mode() { page 'set status' "https://office.apps.internal/?mode=$1" >/dev/null; }

# One client reads the first page and the news, and applies for something.
use_office() {
    local pids=()
    at_office '' -m 3 & pids+=($!)
    at_office '?page=news' -m 3 & pids+=($!)
    at_office '?page=apply' -m 3 -d name=Ana & pids+=($!)
    wait "${pids[@]}"
    sleep 0.5
}

# Three people apply for something.
apply_at_office() { local who && for who in Ana Rui Eva; do at_office '?page=apply' -m 3 -A "$who" -d "name=$who"; done; sleep 0.5; }

# with_visitors TEXT [USE]: uses the office until the first line of status has that text, and prints the status.
with_visitors() {
    local end=$((SECONDS + 60))
    until scpctl status >status.txt && head -1 status.txt | grep -q -- "$1" || ((SECONDS >= end)); do
        "${2:-use_office}" >/dev/null 2>&1
    done
    cat status.txt && head -1 status.txt | grep -q -- "$1"
}

# scan_office SECONDS: a scanner, and a client that repeats a broken URL. Fails if a service is reported meanwhile.
scan_office() {
    local end=$((SECONDS + $1)) path
    while ((SECONDS < end)); do
        for path in .git/HEAD wp-login.php admin/ backup.zip '?page=broken&id=%27'; do at_office "$path" -A scanner; done >/dev/null
        for path in 1 2 3; do at_office '?page=broken'; done >/dev/null
        ! shows 'office is' status || return
    done
}

# drop_ports PORTS: a host firewall on this server. open_ports removes it.
drop_ports() { nft "add table inet wall; add chain inet wall input { type filter hook input priority 0; }; add rule inet wall input iifname != lo tcp dport { $1 } drop"; }
open_ports() { nft delete table inet wall; }

# short_certificate HOST SECONDS: a certificate of a private CA that expires soon, as short.pem and short.key.
short_certificate() {
    local key=(-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes)
    printf '[ca]\ndefault_ca=own\n[own]\ndatabase=issued.txt\nnew_certs_dir=.\nrand_serial=yes\ndefault_md=sha256\npolicy=any\ncopy_extensions=copy\n[any]\ncommonName=supplied\n' >private.cnf &&
        : >issued.txt &&
        openssl req -x509 "${key[@]}" -keyout private.key -out private.pem -subj /CN=private &&
        openssl req "${key[@]}" -keyout short.key -out short.csr -subj "/CN=$1" -addext "subjectAltName=DNS:$1" &&
        openssl ca -batch -notext -config private.cnf -cert private.pem -keyfile private.key -in short.csr -out short.pem \
            -enddate "$(date -u -d "+$2 seconds" +%y%m%d%H%M%SZ)"
}

# stays_up_until COMMAND…: watches the status until the command succeeds. Fails if a service is down at two checks in a row.
stays_up_until() {
    local failures=0
    until "$@" >/dev/null; do
        scpctl status >status.txt && head -1 status.txt
        if grep -E '^Warning: (application|database|share) .* down' status.txt; then ((++failures < 2)) || return; else failures=0; fi
        sleep 2
    done
}
