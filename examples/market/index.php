<?php
require 'config.inc.php';
require 'includes/functions.php';

if (isset($_GET['export'])) {
    header('Content-Type: application/json');
    exit(json_encode(query('SELECT shop_id, rating, text, photo, created FROM reviews ORDER BY id')));
}

session_start();
$shop = null;
if (isset($_GET['shop'])) {
    $found = query('SELECT * FROM shops WHERE id = ?', array((int) $_GET['shop']));
    $shop = $found ? $found[0] : refuse(404, 'There is no such shop.');
}
if ($shop && $_SERVER['REQUEST_METHOD'] === 'POST') {
    add_review($shop);
    $_SESSION['notice'] = 'Thank you. Your review is published.';
    header('Location: ' . BASE_URL . 'shop/' . $shop['id'], true, 303);
    exit;
}
$notice = field($_SESSION, 'notice');
unset($_SESSION['notice']);
?>
<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>City market</title>
<link rel="stylesheet" href="<?= BASE_URL ?>style.css">
<header><h1><a href="<?= BASE_URL ?>">City market</a></h1><p>Local shops and this week's offers</p></header>
<main>
<?php if ($notice): ?><p class="notice"><?= h($notice) ?></p><?php endif ?>
<?php include $shop ? 'includes/shop.php' : 'includes/directory.php' ?>
</main>
<footer>An example with invented shops. <a href="<?= BASE_URL ?>reviews.json">Reviews as open data</a></footer>
</html>
