<?php
// The staff's site. It needs a table, because a database without tables accepts any login for a web installer.
header('Cache-Control: no-store');
$database = new mysqli('localhost', 'registrar', 'register-secret', 'permits');
$database->query('CREATE TABLE IF NOT EXISTS permits (id INT PRIMARY KEY)');
echo 'PERMITS for ', $_SERVER['REMOTE_USER'] ?? 'nobody', '.';
