<?php
// A job leaves the queue only when it is done. After an error the process ends, and is restarted.
require __DIR__ . '/stores.php';

while (true) {
    $number = redis('LINDEX jobs 0');
    if ($number === null) {
        usleep(200000);
        continue;
    }
    sql('UPDATE tickets SET is_done = true WHERE number = $1', [$number]);
    redis('LPOP jobs');
    echo "ticket $number is done\n";
}
