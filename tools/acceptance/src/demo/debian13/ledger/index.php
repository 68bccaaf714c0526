<?php
// Stores a number, lists the stored numbers, or shows the versions of PHP and of the database.
$driver = str_starts_with(getenv('DATABASE_URL'), 'postgres') ? 'pgsql' : 'mysql';
$source = sprintf('%s:host=%s;port=%s;dbname=%s', $driver, getenv('DB_HOST'), getenv('DB_PORT'), getenv('DB_NAME'));
$database = new PDO($source, getenv('DB_USER'), getenv('DB_PASSWORD'));
if (isset($_GET['write'])) {
    $database->prepare('INSERT INTO ledger VALUES (?)')->execute([$_GET['write']]);
    echo "stored\n";
} elseif (isset($_GET['read'])) {
    echo implode("\n", $database->query('SELECT n FROM ledger')->fetchAll(PDO::FETCH_COLUMN)), "\n";
} else {
    $database->exec('CREATE TABLE IF NOT EXISTS ledger (n bigint PRIMARY KEY)');
    preg_match($driver === 'pgsql' ? '/\d+/' : '/\d+\.\d+/', $database->query('SELECT version()')->fetchColumn(), $major);
    printf("PHP %d.%d\n%s %s\n", PHP_MAJOR_VERSION, PHP_MINOR_VERSION, $driver, $major[0]);
}
