<?php
// A town's site. As on many real ones, the first page needs neither the database nor a write.
require 'common.php';

function redirect(string $path): never {
    header("Location: $path");
    exit;
}

function store(string $form): void {
    if (getenv('DB_NAME')) {
        connect()->prepare('INSERT INTO forms VALUES (?)')->execute([$form]);
    } elseif (@file_put_contents('forms.txt', $form, FILE_APPEND) !== strlen($form)) {
        fail(500, error_get_last()['message']);
    }
}

$page = $_SERVER['PATH_INFO'] ?? '/';
match (fault()) {
    'failing_pages' => $page == '/' || fail(500, 'Fatal error'),
    'missing_pages' => $page == '/' || fail(404, 'Not found'),
    'bad_query' => $page != '/news' || fail(500, 'Unknown column'),
    'redirect_to_error' => $page == '/start' ? fail(500, 'The migration has not run') : redirect('/index.php/start'),
    'redirect_loop' => redirect($page == '/' ? '/index.php/start' : '/'),
    'hanging_pages' => $page == '/' || sleep(600),
    'maintenance_page' => fail(503, '<h1>This site is down for maintenance</h1>'),
    'blank_pages' => exit,
    'error_text' => exit('Internal Error: SQL Error: no such table'),
    default => null,
};

match ($page) {
    '/', '/start' => null,
    '/news' => getenv('DB_NAME') && connect()->query('SELECT 1 FROM forms LIMIT 1'),
    '/apply' => store(bin2hex(random_bytes(4096))),
    '/report' => fail(500, 'This page has always been broken'),
    default => fail(404, 'Not found'),
};
echo '<!doctype html><title>Town hall</title><h1>WELCOME</h1>';
