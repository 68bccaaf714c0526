<div class="columns">
  <div>
    <section class="card">
      <?= awning($shop) ?>
      <h2><?= h($shop['name']) ?></h2>
      <p><?= h($shop['description']) ?></p>
      <p><small><?= h($shop['address']) ?></small></p>
    </section>
    <?php foreach (query('SELECT * FROM reviews WHERE shop_id = ? ORDER BY id DESC LIMIT 20', array($shop['id'])) as $review): ?>
    <article class="card">
      <p><span class="stars"><?= stars($review['rating']) ?></span> <small><?= h($review['created']) ?></small></p>
      <p><?= h($review['text']) ?></p>
      <?php if ($review['photo']): ?>
      <img class="photo" src="<?= BASE_URL ?>uploads/<?= h($review['photo']) ?>" alt="A customer's photo">
      <?php endif ?>
    </article>
    <?php endforeach ?>
  </div>
  <form class="card" method="post" enctype="multipart/form-data">
    <h2>Write a review</h2>
    <label>Rating <select name="rating">
      <?php for ($rating = 5; $rating >= 1; $rating--): ?><option value="<?= $rating ?>"><?= stars($rating) ?></option><?php endfor ?>
    </select></label>
    <label>Your review <textarea name="text" rows="4" maxlength="500" required></textarea></label>
    <label>Photo (optional) <input type="file" name="photo" accept="image/png,image/jpeg"></label>
    <button>Publish</button>
  </form>
</div>
