<?php
require __DIR__ . '/../config/database.php';

function rows(string $sql, array $parameters = []): array
{
    return database()->execute_query($sql, $parameters)->fetch_all(MYSQLI_ASSOC);
}

function h(string|int $text): string
{
    return htmlspecialchars((string) $text);
}

function refuse(string $message): never
{
    http_response_code(400);
    header('Content-Type: text/plain; charset=utf-8');
    exit("$message\n");
}

function pledge(): void
{
    $amount = filter_input(INPUT_POST, 'amount', FILTER_VALIDATE_INT, ['options' => ['min_range' => 1, 'max_range' => 1000]]);
    $email = filter_input(INPUT_POST, 'email', FILTER_VALIDATE_EMAIL);
    $text = trim((string) filter_input(INPUT_POST, 'text'));
    if (!$amount || !$email || strlen($email) > 100 || !preg_match('/^.{0,200}$/u', $text)) {
        refuse('A pledge needs 1 to 1000 €, an e-mail address, and a message of at most 200 characters.');
    }
    database()->execute_query(
        "INSERT INTO pledges (campaign_id, amount, email, text)
         SELECT id, ?, ?, ? FROM campaigns WHERE id = ? AND state = 'open' AND last_day >= CURRENT_DATE",
        [$amount, $email, $text, (int) filter_input(INPUT_POST, 'campaign', FILTER_VALIDATE_INT)]
    );
    if (database()->insert_id === 0) {
        refuse('That campaign is not open.');
    }
}

if ($_SERVER['REQUEST_METHOD'] === 'POST') {
    pledge();
    header('Location: /?thanks', true, 303);
    exit;
}
if (isset($_GET['export'])) {
    header('Content-Type: application/json');
    exit(json_encode(rows('SELECT campaign_id, amount, text FROM pledges ORDER BY id')));
}
$campaigns = rows('
    SELECT campaigns.*, COALESCE(SUM(amount), 0) AS raised, COUNT(amount) AS pledges, DATEDIFF(last_day, CURRENT_DATE) AS days
    FROM campaigns LEFT JOIN pledges ON campaign_id = campaigns.id GROUP BY campaigns.id');
?>
<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>Fund your city</title>
<link rel="stylesheet" href="/style.css">
<header><h1>Fund your city</h1><p>Neighbourhood projects that go ahead when they reach their goal</p></header>
<main>
<?php if (isset($_GET['thanks'])): ?><p class="notice">Thank you. Your pledge is recorded.</p><?php endif ?>
<div class="grid">
<?php foreach ($campaigns as $campaign): ?>
  <article class="card">
    <h2><?= h($campaign['title']) ?></h2>
    <p><?= h($campaign['summary']) ?></p>
    <p><span class="total"><?= number_format($campaign['raised']) ?> €</span> of <?= number_format($campaign['goal']) ?> €</p>
    <progress max="<?= h($campaign['goal']) ?>" value="<?= h($campaign['raised']) ?>"></progress>
    <p><span class="tag"><?= h($campaign['state'] === 'open' ? max(0, $campaign['days']) . ' days left' : $campaign['state']) ?></span>
      <small><?= h($campaign['pledges']) ?> pledges</small></p>
    <?php foreach (rows("SELECT text FROM pledges WHERE campaign_id = ? AND text <> '' ORDER BY id DESC LIMIT 2", [$campaign['id']]) as $pledge): ?>
    <p><small>“<?= h($pledge['text']) ?>”</small></p>
    <?php endforeach ?>
    <?php if ($campaign['state'] === 'open'): ?>
    <form method="post">
      <input type="hidden" name="campaign" value="<?= h($campaign['id']) ?>">
      <label>Amount in € <input name="amount" type="number" min="1" max="1000" value="20" required></label>
      <label>E-mail (not published) <input name="email" type="email" maxlength="100" required></label>
      <label>Message (optional) <input name="text" maxlength="200"></label>
      <button>Pledge</button>
    </form>
    <?php endif ?>
  </article>
<?php endforeach ?>
</div>
</main>
<footer>An example with invented campaigns. No money is collected. <a href="/?export">Pledges as open data</a></footer>
</html>
