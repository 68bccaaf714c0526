<?php
// Has the database server write all pledges to a file for the treasury, and starts a new audit log. Needs FILE and SUPER.
$db = new mysqli('localhost', 'root', '', 'crowdfunding');

// INTO OUTFILE takes no parameter. The name comes from the clock alone.
$file = '/var/lib/mysql-files/pledges-' . gmdate('Ymd-His') . '.csv';
$db->query("SELECT id, campaign_id, amount, email, created FROM pledges INTO OUTFILE '$file' FIELDS TERMINATED BY ',' ENCLOSED BY '\"'");
$db->query('SET GLOBAL server_audit_file_rotate_now = ON');
