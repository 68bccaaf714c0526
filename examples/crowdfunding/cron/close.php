<?php
// Closes the campaigns whose last day has passed.
require __DIR__ . '/../config/database.php';

database()->query("
    UPDATE campaigns
    SET state = IF((SELECT COALESCE(SUM(amount), 0) FROM pledges WHERE campaign_id = campaigns.id) >= goal, 'funded', 'not funded')
    WHERE state = 'open' AND last_day < CURRENT_DATE");
