<?php
// A ticket is a row, a file that is not synced, and a job for the worker.
require __DIR__ . '/stores.php';

if (isset($_POST['ticket'])) {
    $number = (int) $_POST['ticket'];
    sql('CREATE TABLE IF NOT EXISTS tickets (number int PRIMARY KEY, is_done bool)');
    sql('INSERT INTO tickets VALUES ($1, false)', [$number]);
    file_put_contents("/data/$number", "$number\n");
    redis("RPUSH jobs $number");
    echo "stored $number\n";
} elseif (isset($_GET['done'])) {
    foreach (sql('SELECT number FROM tickets WHERE is_done') as $row) {
        echo $row['number'], "\n";
    }
} else {
    readfile('/etc/image');
}
