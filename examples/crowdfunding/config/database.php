<?php
// The server's own MariaDB knows this user by the socket, without a password.
function database(): mysqli
{
    static $db;
    if (!$db) {
        $db = new mysqli('localhost', 'www-data', '', 'crowdfunding');
        $db->set_charset('utf8mb4');
    }
    return $db;
}
