# Functions of quiet.txt.

# An application that mails on request, with a worker and a cron job that leave a file each.
reminders_package() {
    mkdir -p reminders && printf 'worker: php worker.php\n' >reminders/Procfile &&
        echo '<?php while (true) { touch("worked"); sleep(1); }' >reminders/worker.php && cat >reminders/index.php <<'PHP'
<?php
$host = explode('.', $_SERVER['HTTP_HOST'])[0];
if (isset($_GET['forget'])) @unlink('worked');
if (isset($_GET['mail'])) echo mail("$host@example.org", 'Reminder', 'It is due.') ? 'mail accepted ' : 'mail refused ';
if (isset($_GET['connect'])) echo @fsockopen('10.77.0.12', 2526, $code, $why, 2) ? 'connected ' : 'blocked ';
echo file_exists('worked') ? 'worked' : 'idle';
PHP
}

# reminders APP QUERY TEXT: waits until the answer has that text.
reminders() { page "$3" "https://$1.apps.internal/?$2"; }

# A server outside the city that accepts connections.
start_listener() { php -r '$server = stream_socket_server("tcp://10.77.0.12:2526"); sleep(600);' >/dev/null 2>&1 & }
