<?php
// A cron job that runs at night, so only a search of the files can find its login.
$database = new PDO('mysql:host=localhost;dbname=town_blog', 'archivist', 'archive-secret');
echo 'archived ', $database->query('SELECT COUNT(*) FROM wp_posts')->fetchColumn(), " posts\n";
