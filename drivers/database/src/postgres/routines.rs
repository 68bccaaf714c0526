//! Installs the platform's routines in each logical database, and makes its unlogged tables logged.
//!
//! An unlogged table is not replicated, so it would be empty after a switchover or a restore. An event trigger makes each new one logged.
//!
//! The routines are members of the built-in extension `plpgsql`, so `pg_dump` and `pg_upgrade` leave them out. After a major
//! upgrade they are installed again.

use std::{io, path::PathBuf, time::Duration};

use postgres_protocol::escape::escape_literal;
use scp_model::{Name, ResourceId};
use tokio::time::sleep;
use tokio_postgres::Client;

use super::{Postgres, column};

/// Overrides the defaults that a tenant can set for its database.
const OWN_SESSION: &str = "SET ROLE NONE; SET search_path = pg_catalog, pg_temp; SET default_transaction_read_only = off; SET lock_timeout = '1s'";
const IS_INSTALLED: &str = "SELECT 1 FROM pg_event_trigger WHERE evtname = 'scp_keep_tables_logged'";
const UNLOGGED: &str =
    "SELECT oid::regclass FROM pg_class WHERE relpersistence = 'u' AND relkind IN ('r', 'S') ORDER BY oid";
/// A conversion writes the table once more, and once to the WAL. The third share is a margin.
const SPACE_FACTOR: u64 = 3;
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

impl Postgres {
    pub(super) async fn settle_routines(&self, database: &Name) -> io::Result<()> {
        let client = self.connect(database.as_str()).await?;
        column(&client, OWN_SESSION).await?;
        if column(&client, IS_INSTALLED).await?.is_empty() {
            column(&client, include_str!("routines.sql")).await?;
        }

        // Convert in the background, because a large table takes minutes. The task ends with its connection.
        let conversion = Conversion { client, disk: self.site.data.clone(), database: self.site.database };
        tokio::spawn(conversion.run());
        Ok(())
    }
}

/// Converts the unlogged tables that are older than the event trigger.
struct Conversion {
    client: Client,
    disk: PathBuf,
    database: ResourceId,
}

impl Conversion {
    async fn run(self) {
        while let Err(error) = self.convert_all().await {
            if self.client.is_closed() {
                return;
            }
            tracing::warn!(database = %self.database, %error, "an unlogged table is not converted yet");
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Tries each table. One fails while it is in use, or while a table that it references is still unlogged.
    async fn convert_all(&self) -> io::Result<()> {
        // Only one task works on a database. Its lock ends with its session.
        let is_first = "SELECT 1 WHERE pg_try_advisory_lock('pg_event_trigger'::regclass::int, 0)";
        let tables = column(&self.client, UNLOGGED).await?;
        if tables.is_empty() || column(&self.client, is_first).await?.is_empty() {
            return Ok(());
        }

        let mut outcome = Ok(());
        for table in tables {
            outcome = outcome.and(self.convert(&table).await);
        }
        outcome
    }

    async fn convert(&self, table: &str) -> io::Result<()> {
        let disk = rustix::fs::statvfs(&self.disk)?;
        let bytes_max = disk.f_bavail * disk.f_frsize / SPACE_FACTOR;
        let fits = format!("SELECT 1 WHERE pg_total_relation_size({}) < {bytes_max}", escape_literal(table));
        if column(&self.client, &fits).await?.is_empty() {
            return Err(io::Error::other(format!("the disk has too little free space for {table}")));
        }
        column(&self.client, &format!("ALTER TABLE {table} SET LOGGED")).await.map(drop)
    }
}
