<?php
$search = field($_GET, 'q');
$shops = query(
    "SELECT shops.*,
            (SELECT AVG(rating) FROM reviews WHERE shop_id = shops.id) AS rating,
            (SELECT COUNT(*) FROM reviews WHERE shop_id = shops.id) AS reviews
     FROM shops WHERE LOCATE(?, CONCAT_WS(' ', name, category, description)) ORDER BY name",
    array($search)
);
?>
<form class="search">
  <input name="q" value="<?= h($search) ?>" placeholder="Bread, books, bicycles…" aria-label="Search"> <button>Search</button>
</form>
<?php if (!$shops): ?><p class="notice">No shop matches your search.</p><?php endif ?>
<div class="grid">
<?php foreach ($shops as $listed): ?>
  <article class="card">
    <?= awning($listed) ?>
    <h2><a href="<?= BASE_URL ?>shop/<?= (int) $listed['id'] ?>"><?= h($listed['name']) ?></a></h2>
    <p><span class="tag"><?= h($listed['category']) ?></span>
      <span class="stars"><?= stars((float) $listed['rating']) ?></span> <small>(<?= (int) $listed['reviews'] ?>)</small></p>
    <p><?= h($listed['description']) ?></p>
    <?php foreach (query('SELECT * FROM offers WHERE shop_id = ? ORDER BY id', array($listed['id'])) as $offer): ?>
    <p><small><?= h($offer['title']) ?></small> <span class="price"><?= h($offer['price']) ?> €</span></p>
    <?php endforeach ?>
  </article>
<?php endforeach ?>
</div>
