<?php
// An application that knows nothing of proxies or directories.
header('Cache-Control: no-store');
if (isset($_POST['letter'])) {
    $to = 'ana@town.example, unknown@town.example, rui@town.example';
    exit(mail($to, $_POST['letter'], 'Your permit is ready.', 'From: Permits <permits@vendor.example>') ? 'accepted' : 'refused');
}
echo '<!doctype html><title>Permits</title><h1>PERMITS</h1><pre>', "\n", json_encode([
    'client' => (empty($_SERVER['HTTPS']) ? 'http ' : 'https ') . $_SERVER['REMOTE_ADDR'],
    'user' => $_SERVER['REMOTE_USER'] ?? null,
    'cookies' => array_keys($_COOKIE),
], JSON_HEX_TAG), "\n</pre>";
