<?php
// Causes the faults that come from inside an application. Each lasts until a request names the fault `none`.
require 'common.php';

// Completes the response. The script continues, and its database sessions stay open.
function respond(): void {
    header('Content-Length: 0');
    header('Connection: close');
    while (ob_get_level()) ob_end_flush();
    flush();
}

function await_repair(): void {
    respond();
    while (fault() != 'none') sleep(1);
}

function hold_connections(): void {
    $sessions = [];
    // Several rounds also take the connections that visitors were using.
    for ($round = 0; $round < 10; $round++) {
        try {
            while (true) $sessions[] = connect();
        } catch (PDOException) {
            usleep(300_000);
        }
    }
    await_repair();
}

// Runs one statement now, and one at the repair.
function change_database(string $change, string $undo): void {
    $session = connect();
    $session->exec($change);
    await_repair();
    $session->exec($undo);
}

function fill_database(): void {
    connect()->exec('CREATE TABLE scans (page text); ALTER TABLE scans ALTER page SET STORAGE EXTERNAL');
    respond();

    // A checkpoint frees some space, which the import takes too.
    while (fault() != 'none') {
        try {
            connect()->exec("INSERT INTO scans SELECT repeat('x', 1000000) FROM generate_series(1, 4)");
        } catch (PDOException) {
            sleep(1);
        }
    }
}

function fill_share(): void {
    foreach ([1 << 20, 1 << 10] as $bytes) {
        while (@file_put_contents('scans.bin', str_repeat('x', $bytes), FILE_APPEND));
    }
}

function replace_file(string $path, string $replacement): void {
    rename($path, $replacement);
    await_repair();
    rename($replacement, $path);
}

ignore_user_abort(true);
set_time_limit(0);
file_put_contents(FAULT_FILE, $_POST['fault']);

$database = getenv('DB_NAME');
match (fault()) {
    'install' => connect()->exec('CREATE TABLE IF NOT EXISTS forms (form text)'),
    'used_up_connections' => hold_connections(),
    'refused_logins' => connect()->exec("SET ROLE NONE; ALTER ROLE SESSION_USER PASSWORD 'changed-by-a-script'"),
    'read_only_database' => change_database(
        'SET ROLE NONE; ALTER ROLE SESSION_USER SET default_transaction_read_only = on',
        'ALTER ROLE SESSION_USER RESET default_transaction_read_only',
    ),
    'locked_table' => change_database('LOCK TABLES forms WRITE', 'UNLOCK TABLES'),
    'full_database' => fill_database(),
    'full_share' => fill_share(),
    'denied_pages' => replace_file('deny.txt', '.htaccess'),
    'deleted_code' => replace_file('index.php', 'index.txt'),
    default => null,
};
