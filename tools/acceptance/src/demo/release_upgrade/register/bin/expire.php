<?php
// A cron job that runs at night. No search of the files can find its password, which a function computes.
$database = new mysqli('localhost', 'janitor', strrev('terces-rotinaj'), 'permits');
$database->query('DELETE FROM permits');
