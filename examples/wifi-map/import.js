// node import.js FILE: creates the tables, and adds or updates the hotspots of a CSV file. A bad row changes nothing.
const fs = require('node:fs');
const { primary } = require('./db');

const COLUMNS = ['id', 'name', 'kind', 'latitude', 'longitude', 'speed_mbps'];
const SCHEMA = `
  CREATE TABLE IF NOT EXISTS hotspots (
    id integer PRIMARY KEY,
    name text NOT NULL,
    kind text NOT NULL CHECK (kind IN ('indoor', 'outdoor')),
    latitude double precision NOT NULL,
    longitude double precision NOT NULL,
    speed_mbps integer NOT NULL
  );
  CREATE TABLE IF NOT EXISTS reports (
    id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    hotspot_id integer NOT NULL REFERENCES hotspots,
    text text NOT NULL,
    created timestamptz NOT NULL DEFAULT now()
  )`;
const UPSERT = `
  INSERT INTO hotspots VALUES ($1, $2, $3, $4, $5, $6)
  ON CONFLICT (id) DO UPDATE SET name = $2, kind = $3, latitude = $4, longitude = $5, speed_mbps = $6`;

// A field in double quotes may contain commas and doubled quotes, but no line break.
function fields(line) {
  const matches = `${line},`.matchAll(/(?:"((?:[^"]|"")*)"|([^,]*)),/g);
  return Array.from(matches, ([, quoted, plain]) => plain ?? quoted.replaceAll('""', '"'));
}

async function main(file) {
  const [header, ...rows] = fs.readFileSync(file, 'utf8').trim().split(/\r?\n/).map(fields);
  if (header.join() !== COLUMNS.join()) throw new Error(`the first line must be: ${COLUMNS.join()}`);
  const db = await primary.connect();
  await db.query('BEGIN');
  await db.query(SCHEMA);
  for (const [index, row] of rows.entries()) {
    await db.query(UPSERT, row).catch((error) => {
      throw new Error(`line ${index + 2}: ${error.message}`);
    });
  }
  await db.query('COMMIT');
  db.release();
  await primary.end();
  console.log(`imported ${rows.length} hotspots`);
}

main(process.argv[2]).catch((error) => {
  console.error(`nothing was imported: ${error.message}`);
  process.exit(1);
});
