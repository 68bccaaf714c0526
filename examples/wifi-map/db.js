// Writes go to the primary. Reads go to the replicas, if READ_HOST names them.
const { Pool } = require('pg');

function pool(url) {
  const connections = new Pool({ connectionString: url, max: 5, connectionTimeoutMillis: 15000, query_timeout: 15000 });
  // An idle connection breaks in a failover; the pool opens another one.
  connections.on('error', (error) => console.error(`database: ${error.message}`));
  return connections;
}

const readUrl = new URL(process.env.DATABASE_URL);
readUrl.host = process.env.READ_HOST || readUrl.host;

module.exports = { primary: pool(process.env.DATABASE_URL), replicas: pool(readUrl.href) };
