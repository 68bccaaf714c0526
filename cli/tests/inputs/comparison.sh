# For comparison.txt.

# gazette_package STATUS: a site whose news have that status, and which /?mode=closed puts into maintenance.
gazette_package() {
    mkdir -p gazette && cat >gazette/index.php <<PHP
<?php
if (isset(\$_GET['mode'])) exit(file_put_contents('mode', \$_GET['mode']) ? 'set' : 'not set');
if (@file_get_contents('mode') == 'closed') { http_response_code(503); exit('In maintenance'); }
if (isset(\$_GET['page'])) http_response_code($1);
echo 'The gazette of the town, in edition $1';
PHP
}

at_gazette() { page "$1" "https://gazette.apps.internal/$2" "${@:3}"; }

# Three people read the news.
read_gazette() { local who && for who in Ana Rui Eva; do at_gazette 'status 200' '?page=news' -A "$who" || return; done; }

# Three people try to read the news, and then the status names the rollback.
suggests_rollback() {
    local who && for who in Ana Rui Eva; do at_gazette 'status 500' '?page=news' -A "$who"; done
    { scpctl status; scpctl app show gazette; } 2>&1 | grep 'follow a new release.*scpctl app rollback'
}
