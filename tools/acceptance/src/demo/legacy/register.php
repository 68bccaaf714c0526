<?php
// A register of numbers in SQLite, with PHP's file sessions. Its database is in the document root, as in many old applications.
header('Content-Type: text/plain');
if (isset($_GET['login'])) {
    session_start();
    $_SESSION['visitor'] = (int) $_GET['login'];
    exit('session ' . session_id());
}
if (isset($_GET['session'])) {
    session_id($_GET['session']);
    session_start(['use_cookies' => false, 'read_and_close' => true]);
    exit((string) ($_SESSION['visitor'] ?? 'unknown'));
}
$database = new PDO('sqlite:' . __DIR__ . '/register.sqlite');
$database->exec('CREATE TABLE IF NOT EXISTS confidential (number INTEGER)');
if (isset($_POST['number'])) {
    $database->prepare('INSERT INTO confidential VALUES (?)')->execute([$_POST['number']]);
    exit('stored');
}
echo "The register\n";
if (isset($_GET['rows'])) {
    echo implode("\n", $database->query('SELECT number FROM confidential')->fetchAll(PDO::FETCH_COLUMN));
}
