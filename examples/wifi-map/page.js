// The page, with the map as SVG.
const VIEW = { west: -2.265, north: 53.49, scaleX: 15500, scaleY: 24000 };

const escape = (text) => String(text).replace(/[&<>"']/g, (character) => `&#${character.charCodeAt(0)};`);

function marker(spot) {
  const x = Math.round((spot.longitude - VIEW.west) * VIEW.scaleX);
  const y = Math.round((VIEW.north - spot.latitude) * VIEW.scaleY);
  return `<g transform="translate(${x} ${y})" class="${spot.reports > 0 ? 'reported' : ''}">
    <circle class="range" r="${spot.kind === 'outdoor' ? 48 : 28}"/><circle class="spot" r="7"/>
    <text y="24">${escape(spot.name)}</text></g>`;
}

const row = (spot) => `<tr><td>${escape(spot.name)}<td>${escape(spot.speed_mbps)}<td>${escape(spot.reports)}`;
const option = (spot) => `<option value="${escape(spot.id)}">${escape(spot.name)}</option>`;
const card = (report) => `<article class="card"><span class="tag">${escape(report.hotspot)}</span><p>${escape(report.text)}</p></article>`;

module.exports = ({ hotspots, reports, source }) => `<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>Free WiFi map</title>
<link rel="stylesheet" href="/style.css">
<header><h1>Free WiFi map</h1><p>${hotspots.length} public hotspots in the city centre</p></header>
<main>
  <div class="columns">
    <section class="card">
      <svg viewBox="0 0 700 520" role="img" aria-label="Map of the hotspots">
        <rect class="park" x="50" y="60" width="150" height="115" rx="24"/>
        <rect class="park" x="490" y="370" width="160" height="110" rx="24"/>
        <path class="canal" d="M0 440C160 360 260 430 380 370S560 290 700 320"/>
        <path class="street" d="M0 215L700 130M0 350L700 235M215 0L300 520M480 0L420 520M20 0L170 520M630 0L690 520M300 500L700 505"/>
        ${hotspots.map(marker).join('')}
      </svg>
      <small>Orange: a problem was reported in the last seven days.</small>
    </section>
    <div>
      <section class="card"><table><tr><th>Hotspot<th>Mbit/s<th>Reports${hotspots.map(row).join('')}</table></section>
      <form class="card" method="post" action="/reports">
        <h2>Report a problem</h2>
        <label>Hotspot <select name="hotspot">${hotspots.map(option).join('')}</select></label>
        <label>What happened? <input name="text" maxlength="300" required></label>
        <button>Send</button>
      </form>
    </div>
  </div>
  <div class="grid">${reports.map(card).join('')}</div>
</main>
<footer>An example with invented hotspots, read from ${source}.
  Open data: <a href="/hotspots.json">hotspots</a>, <a href="/reports.json">reports</a></footer>
</html>`;
