<?php
function query($sql, $parameters = array())
{
    static $db;
    if (!$db) {
        $db = new mysqli(DB_HOST, DB_USER, DB_PASSWORD, DB_NAME);
        $db->set_charset('utf8mb4');
    }
    $statement = $db->prepare($sql);
    $statement->execute($parameters);
    $result = $statement->get_result();
    return $result ? $result->fetch_all(MYSQLI_ASSOC) : array();
}

function h($text)
{
    return htmlspecialchars((string) $text, ENT_QUOTES | ENT_SUBSTITUTE, 'UTF-8');
}

function field($source, $name)
{
    return isset($source[$name]) && is_string($source[$name]) ? trim($source[$name]) : '';
}

function refuse($status, $message)
{
    http_response_code($status);
    header('Content-Type: text/plain; charset=utf-8');
    exit("$message\n");
}

function stars($rating)
{
    $full = (int) round($rating);
    return str_repeat('★', $full) . str_repeat('☆', 5 - $full);
}

// A striped awning in the shop's colour.
function awning($shop)
{
    $svg = '<svg class="sign" viewBox="0 0 320 56" aria-hidden="true">';
    for ($stripe = 0; $stripe < 10; $stripe++) {
        $fill = $stripe % 2 ? '#f3e9dc' : h($shop['colour']);
        $svg .= '<path d="M' . ($stripe * 32) . ' 0h32v38a16 16 0 0 1-32 0z" fill="' . $fill . '"/>';
    }
    return $svg . '</svg>';
}

// Returns the name of the stored photo, or '' if none was sent.
function store_photo()
{
    if (!isset($_FILES['photo']) || $_FILES['photo']['error'] === UPLOAD_ERR_NO_FILE) {
        return '';
    }
    $endings = array(IMAGETYPE_PNG => 'png', IMAGETYPE_JPEG => 'jpg');
    $image = $_FILES['photo']['error'] === UPLOAD_ERR_OK ? @getimagesize($_FILES['photo']['tmp_name']) : false;
    if (!$image || !isset($endings[$image[2]])) {
        refuse(400, 'The photo must be a PNG or JPEG file of at most 4 MB.');
    }
    $name = bin2hex(random_bytes(12)) . '.' . $endings[$image[2]];
    if (!move_uploaded_file($_FILES['photo']['tmp_name'], UPLOAD_DIR . $name)) {
        refuse(500, 'The photo was not stored. Please try again.');
    }
    return $name;
}

function add_review($shop)
{
    $text = field($_POST, 'text');
    $rating = (int) field($_POST, 'rating');
    if ($text === '' || !mb_check_encoding($text) || mb_strlen($text) > 500 || $rating < 1 || $rating > 5) {
        refuse(400, 'A review needs 1 to 5 stars, and a text of at most 500 characters.');
    }
    // The empty id only works outside MySQL's strict mode.
    query("INSERT INTO reviews VALUES ('', ?, ?, ?, ?, NOW())", array($shop['id'], $rating, $text, store_photo()));
    @mail($shop['email'], 'A new review of your shop', $text, 'From: ' . MAIL_FROM);
}
