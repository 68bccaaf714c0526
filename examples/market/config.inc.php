<?php
define('DB_HOST', 'localhost');
define('DB_USER', 'root');
define('DB_PASSWORD', '');
define('DB_NAME', 'city_market');

define('BASE_URL', '/market/');
define('UPLOAD_DIR', dirname(__FILE__) . '/uploads/');
define('MAIL_FROM', 'market@example.org');
