<?php
const FAULT_FILE = '/tmp/fault';

function fault(): string {
    return (string) @file_get_contents(FAULT_FILE);
}

function connect(): PDO {
    $driver = getenv('DB_PORT') == 5432 ? 'pgsql' : 'mysql';
    $address = sprintf('%s:host=%s;port=%d;dbname=%s', $driver, getenv('DB_HOST'), getenv('DB_PORT'), getenv('DB_NAME'));
    return new PDO($address, getenv('DB_USER'), getenv('DB_PASSWORD'));
}

function fail(int $status, string $text): never {
    http_response_code($status);
    exit($text);
}

set_exception_handler(fn (Throwable $error) => fail(500, $error->getMessage()));
header('Cache-Control: no-store');
