<?php
// A cron job with a login of its own, which the site never uses.
$database = new mysqli('localhost', 'reporter', 'report-secret', 'town_blog');
$database->query('CREATE TABLE IF NOT EXISTS reports (id INT AUTO_INCREMENT PRIMARY KEY)');
$database->query('INSERT INTO reports VALUES ()');
exit(mail('ana@town.example', "report-$database->insert_id", 'All is well.') ? 0 : 1);
