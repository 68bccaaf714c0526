// A map of public WiFi hotspots. Visitors mostly read, and sometimes report a problem.
const fs = require('node:fs');
const http = require('node:http');
const path = require('node:path');
const { primary, replicas } = require('./db');
const page = require('./page');

const BODY_BYTES_MAX = 8192;
const STYLE = fs.readFileSync(path.join(__dirname, 'public/style.css'));
const HOTSPOTS = `
  SELECT *, (SELECT count(*)::integer FROM reports WHERE hotspot_id = hotspots.id AND created > now() - interval '7 days') AS reports
  FROM hotspots ORDER BY name`;
const REPORTS = `
  SELECT name AS hotspot, text, created FROM reports JOIN hotspots ON hotspots.id = hotspot_id ORDER BY reports.id DESC LIMIT $1`;

const rows = async (db, sql, parameters) => (await db.query(sql, parameters)).rows;
const answer = (status, type, body) => ({ status, headers: { 'Content-Type': `${type}; charset=utf-8` }, body });
const json = (value) => answer(200, 'application/json', JSON.stringify(value));

async function index(request, url) {
  // A replica may lag, and whoever has just sent a report expects to see it.
  const db = url.searchParams.has('sent') ? primary : replicas;
  const [{ standby }] = await rows(db, 'SELECT pg_is_in_recovery() AS standby');
  const source = standby ? 'a replica' : 'the primary';
  return answer(200, 'text/html', page({ hotspots: await rows(db, HOTSPOTS), reports: await rows(db, REPORTS, [6]), source }));
}

async function addReport(request) {
  let body = '';
  for await (const chunk of request.setEncoding('utf8')) {
    body += chunk;
    if (body.length > BODY_BYTES_MAX) return answer(413, 'text/plain', 'The report is too long.');
  }
  const form = new URLSearchParams(body);
  const [hotspot, text] = [form.get('hotspot') ?? '', (form.get('text') ?? '').trim()];
  if (!/^\d{1,9}$/.test(hotspot) || !/^[^\0]{1,300}$/u.test(text)) {
    return answer(400, 'text/plain', 'A report needs a hotspot, and a text of at most 300 characters.');
  }
  const added = await primary.query('INSERT INTO reports (hotspot_id, text) SELECT id, $2 FROM hotspots WHERE id = $1', [hotspot, text]);
  return added.rowCount ? { status: 303, headers: { Location: '/?sent' } } : answer(400, 'text/plain', 'There is no such hotspot.');
}

const ROUTES = new Map([
  ['GET /', index],
  ['GET /style.css', () => answer(200, 'text/css', STYLE)],
  ['GET /hotspots.json', async () => json(await rows(replicas, HOTSPOTS))],
  ['GET /reports.json', async () => json(await rows(replicas, REPORTS, [null]))],
  ['POST /reports', addReport],
]);

async function route(request) {
  const url = new URL(request.url, 'http://localhost');
  const handler = ROUTES.get(`${request.method === 'HEAD' ? 'GET' : request.method} ${url.pathname}`);
  return handler ? handler(request, url) : answer(404, 'text/plain', 'There is no such page.');
}

http.createServer(async (request, response) => {
  const { status, headers, body } = await route(request).catch((error) => {
    // A failure to connect has one error for each address of the host, and no message of its own.
    console.error(`${request.method} ${request.url}: ${error.errors ?? error.message}`);
    return answer(503, 'text/plain', 'The service is not available. Please try again.');
  });
  response.writeHead(status, headers).end(body);
}).listen(process.env.PORT || 8080, '0.0.0.0');
