# notes_package VERSION [broken]: writes it into notes/. It migrates its file forwards, and refuses a later version's.
# A broken one fails after the migration.
notes_package() {
    mkdir -p notes && sed "s/VERSION/$1/g; s/FAULT/${2:-none}/" >notes/index.php <<'PHP'
<?php
$format = (int) @file_get_contents('format.txt');
if ($format < VERSION) file_put_contents('format.txt', 'VERSION');
if ($format > VERSION || 'FAULT' == 'broken') {
    http_response_code(500);
    exit('cannot read the notes');
}
if (isset($_GET['note'])) file_put_contents('notes.txt', $_GET['note'], FILE_APPEND);
echo 'version VERSION has (', @file_get_contents('notes.txt'), ')';
PHP
    echo 'health_timeout = 5' >notes/scp.toml
}

notes() { page "$1" "https://notes.apps.internal/${2:-}"; }

# redirecting_notes STATUS: writes a site into wiki/ whose / redirects to a page with that status.
redirecting_notes() {
    mkdir -p wiki && sed "s/STATUS/$1/g" >wiki/index.php <<'PHP'
<?php
if (!isset($_GET['page'])) exit(header('Location: /?page=start'));
http_response_code(STATUS);
echo 'edition STATUS';
PHP
    echo 'health_timeout = 5' >wiki/scp.toml
}
