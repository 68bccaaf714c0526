<?php
// A shop with the habits of old applications: a hard-coded login at localhost, and uploads beside its code.
const VERSION = 1;

$db = new mysqli('localhost', 'root', '', 'town_shop');

if ($_SERVER['REQUEST_METHOD'] === 'POST' && isset($_FILES['photo'])) {
    $name = preg_replace('/[^a-z0-9-]/i', '', pathinfo($_FILES['photo']['name'], PATHINFO_FILENAME));
    if ($name === '' || !move_uploaded_file($_FILES['photo']['tmp_name'], __DIR__ . "/uploads/$name.bin")) {
        http_response_code(500);
        exit("the file was not stored\n");
    }
    exit("stored $name\n");
}
if ($_SERVER['REQUEST_METHOD'] === 'POST') {
    $number = (int) ($_POST['number'] ?? random_int(1_000_000, 2_000_000_000));
    $db->execute_query('INSERT INTO orders (number, product) VALUES (?, ?)', [$number, (int) $_POST['product']]);
    exit("ordered $number\n");
}
if (isset($_GET['orders'])) {
    header('Content-Type: text/plain');
    exit(implode("\n", array_column($db->query('SELECT number FROM orders')->fetch_all(), 0)) . "\n");
}
?>
<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>Town shop</title>
<body style="font: 1.1rem/1.6 system-ui; max-width: 36rem; margin: 3rem auto; padding: 0 1rem">
<h1>Town shop</h1>
<?php foreach ($db->query('SELECT id, name, price FROM products') as $product): ?>
<form method="post">
  <button name="product" value="<?= (int) $product['id'] ?>">Order</button>
  <?= htmlspecialchars($product['name']) ?>, <?= htmlspecialchars($product['price']) ?> €
</form>
<?php endforeach ?>
<p><?= (int) $db->query('SELECT count(*) FROM orders')->fetch_column() ?> orders so far.</p>
<form method="post" enctype="multipart/form-data"><input type="file" name="photo" required> <button>Upload</button></form>
<p><small>Version <?= VERSION ?>, served by instance <?= (int) getenv('CF_INSTANCE_INDEX') ?>.</small></p>
</body>
</html>
