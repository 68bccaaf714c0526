//! Finds what in a tenant's schema will cause trouble later, so that `scpctl status` warns beforehand.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use tokio::{sync::watch, task::AbortHandle, time::sleep};

use super::client::{Client, column, quoted_name};

/// Minimum pause between checks. The query opens every table, so with many tables the pause grows until
/// checking takes 1% of the time.
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_FACTOR: u32 = 100;
/// Number of checks after the last write, because the engine updates its row counts a few seconds later.
const CHECKS_AFTER_WRITE: u32 = 3;
/// Number of rows above which a table without a key causes a warning. A replica scans such a table once for
/// each changed row, which up to this size takes seconds at most.
const KEYLESS_ROWS_MAX: u64 = 5_000;
const TENANTS: &str = "NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema')";

/// Task that checks the schema in the background until it is dropped.
pub(super) struct Advisor {
    advice: watch::Receiver<Option<String>>,
    task: AbortHandle,
}

impl Drop for Advisor {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Advisor {
    /// Starts the task. `probes` counts the probe transactions, which change no schema.
    pub(super) fn start(client: Client, probes: Arc<AtomicU64>) -> Self {
        let (sender, advice) = watch::channel(None);
        let task = tokio::spawn(check_after_writes(client, probes, sender));
        Self { advice, task: task.abort_handle() }
    }

    pub(super) fn advice(&self) -> Option<String> {
        self.advice.borrow().clone()
    }
}

/// Checks the schema a few times after each of the tenant's writes, and publishes the advice.
async fn check_after_writes(client: Client, probes: Arc<AtomicU64>, sender: watch::Sender<Option<String>>) {
    let mut last_writes = None;
    let mut checks = 0;
    loop {
        let started = tokio::time::Instant::now();
        let line = client.one("SELECT @@gtid_binlog_pos AS at").await.unwrap_or_default();
        let (_, position) = super::last(column(&line, "at"));
        let writes = position.offset.wrapping_sub(probes.load(Ordering::Relaxed));
        if last_writes != Some(writes) {
            last_writes = Some(writes);
            checks = 0;
        }

        if checks < CHECKS_AFTER_WRITE {
            checks += 1;
            match check(&client).await {
                Ok(advice) => drop(sender.send_replace(advice)),
                Err(error) => tracing::debug!(%error, "a schema was not checked"),
            }
        }

        sleep(PAUSE_MIN.max(started.elapsed() * PAUSE_FACTOR)).await;
    }
}

async fn check(client: &Client) -> io::Result<Option<String>> {
    let keyless = format!(
        "SELECT TABLE_SCHEMA AS db, TABLE_NAME AS name FROM information_schema.TABLES
         WHERE TABLE_SCHEMA {TENANTS} AND TABLE_ROWS > {KEYLESS_ROWS_MAX} AND (TABLE_SCHEMA, TABLE_NAME) NOT IN
            (SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.STATISTICS
             WHERE TABLE_SCHEMA {TENANTS} AND NON_UNIQUE = 0)
         ORDER BY db, name LIMIT 1"
    );

    if let Some(table) = client.ask(&[keyless]).await?.first() {
        let table = format!("{}.{}", quoted_name(column(table, "db")), quoted_name(column(table, "name")));
        return Ok(Some(format!(
            "table {table} has no primary key, so a large UPDATE or DELETE in it can make replicas lag by an hour. Add one \
             that applications do not see: ALTER TABLE {table} ADD row_id BIGINT AUTO_INCREMENT PRIMARY KEY INVISIBLE"
        )));
    }

    let latin1 = format!(
        "SELECT SCHEMA_NAME AS db FROM information_schema.SCHEMATA
         WHERE SCHEMA_NAME {TENANTS} AND DEFAULT_CHARACTER_SET_NAME = 'latin1' ORDER BY db LIMIT 1"
    );

    Ok(client.ask(&[latin1]).await?.first().map(|schema| {
        let schema = quoted_name(column(schema, "db"));
        format!(
            "new tables in {schema} are latin1, which cannot store names such as Łucja. Change the default (existing \
             tables stay as they are): ALTER DATABASE {schema} CHARACTER SET utf8mb4"
        )
    }))
}
