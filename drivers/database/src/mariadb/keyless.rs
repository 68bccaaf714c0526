//! Keeps tables without a key from delaying a replica, a failover or a restore.
//!
//! MariaDB applies a changed row of such a table by scanning the table, so deleting 50,000 rows can take an hour. The
//! platform watches the applier for that. It then rolls the transaction back, and adds an index on this member alone.
//! The caller applies the transaction again, and drops the index afterwards. Queries never use the index.

use std::{collections::BTreeMap, fs, io, path::PathBuf, sync::MutexGuard, time::Duration};

use scp_host::lock;
use scp_model::{ResourceId, database::Position};
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::{
    MariaDb,
    client::{Client, Line, column, quoted, quoted_name},
    config::UNLOGGED_SCHEMA,
    replica::Replica,
};
use crate::engine::{ADMIN, write_settings};

const INDEX: &str = "scp$replay";
/// Interval between checks for a table scan. It must exceed 100 ms, because InnoDB refreshes `INNODB_TRX`
/// only when nobody has read it for that long.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Query that finds replication applier threads that are scanning a table. It skips transactions that have
/// changed fewer than five rows, because building an index costs as much as a few scans.
const SCANNING: &str = "
    SELECT ID, DB FROM information_schema.PROCESSLIST JOIN information_schema.INNODB_TRX ON trx_mysql_thread_id = ID
    WHERE USER = 'system user' AND STATE LIKE '%rows_log_event::find_row%' AND trx_rows_modified >= 5
        AND trx_started < NOW() - INTERVAL 1 SECOND";
/// Maximum number of columns in an added index. At four bytes a character, the key stays below InnoDB's limit
/// of 3,072 bytes.
const COLUMNS_MAX: usize = 8;
const PREFIX_MAX: u64 = 90;
/// Maximum number of attempts to add an index, which a crash or a reader's lock can prevent. Each attempt
/// discards the applier's progress.
const ATTEMPTS_MAX: u32 = 5;
/// Interval between attempts to drop an index, each of which blocks the table's queries while it waits for
/// its lock.
const DROP_INTERVAL: Duration = Duration::from_secs(10);

/// When the applier was last checked.
pub(super) struct ScanCheck(Instant);

impl ScanCheck {
    pub(super) fn new() -> Self {
        Self(Instant::now())
    }
}

/// The statements that end an applier's table scan.
struct Remedy {
    database: ResourceId,
    kills: Vec<String>,
    indexes: Vec<String>,
}

impl Remedy {
    async fn apply(self, client: Client, stop: &str) -> io::Result<()> {
        // Disable retries, or a parallel applier would retry the killed transaction. The next start of the
        // applier resets this.
        client.ask(&["SET GLOBAL slave_transaction_retries = 0".into()]).await?;

        // Ignore errors, because killing one applier thread may already have ended the others.
        for kill in self.kills {
            let _ = client.ask(&[kill]).await;
        }
        client.ask(&[stop.into()]).await?;

        for index in self.indexes {
            match alter_locally(&client, &index).await {
                Ok(()) => {
                    tracing::info!(database = %self.database, index, "a table without a key has a temporary index")
                }
                Err(error) => {
                    tracing::warn!(database = %self.database, index, %error, "the log is applied without an index")
                }
            }
        }

        Ok(())
    }
}

/// The applier of a replica that follows its primary.
#[derive(Default)]
pub(super) struct Applier {
    /// The position at which the applier is stuck although more was received, and since when.
    stuck: Option<(Position, Instant)>,
    checked_at: Option<Instant>,
    /// The task that adds indexes. The applier is stopped while it runs.
    indexing: Option<JoinHandle<io::Result<()>>>,
    /// The added indexes stay until the transaction with this number is applied.
    indexed_until: u64,
}

impl Applier {
    /// How long the applier has been stuck. MariaDB reports no lag while the applier is stopped.
    pub(super) fn stuck_ms(&self) -> Option<u64> {
        self.stuck.and_then(|(_, since)| since.elapsed().as_millis().try_into().ok())
    }

    fn is_indexing(&self) -> bool {
        self.indexing.as_ref().is_some_and(|task| !task.is_finished())
    }
}

impl MariaDb {
    pub(super) fn applier(&self) -> MutexGuard<'_, Applier> {
        lock(&self.applier)
    }

    /// Adds a temporary index if a connected replica's applier is scanning a table without a key. The replica
    /// keeps receiving and acknowledging, so commits do not wait. Returns whether the applier runs, or is
    /// stopped only while the index is built.
    pub(super) async fn tend_applier(&self, replica: &Replica, applied: Position) -> io::Result<bool> {
        let (is_indexed, needs_indexes, is_check_due) = {
            let mut applier = self.applier();
            let stuck = applier.stuck.filter(|(at, _)| *at == applied).unwrap_or((applied, Instant::now()));
            applier.stuck = (applied < replica.received).then_some(stuck);
            if applier.is_indexing() {
                return Ok(true);
            }
            let is_check_due = applier.stuck.is_some_and(|(_, since)| since.elapsed() >= CHECK_INTERVAL)
                && applier.checked_at.is_none_or(|at| at.elapsed() >= CHECK_INTERVAL);
            (applier.indexing.take().is_some(), applied.offset < applier.indexed_until, is_check_due)
        };

        if is_indexed {
            // Start the applier only while the receiver runs, or MariaDB would delete the relay logs.
            if !self.replica().await?.is_some_and(|replica| replica.receives) {
                return Ok(false);
            }
            self.run(&["SET GLOBAL slave_transaction_retries = DEFAULT", "START SLAVE SQL_THREAD"]).await?;
            return Ok(true);
        }

        if replica.applies && is_check_due {
            let remedy = self.find_scan().await?;
            let mut applier = self.applier();
            applier.checked_at = Some(Instant::now());
            if let Some(remedy) = remedy {
                applier.indexed_until = replica.received.offset;
                applier.indexing =
                    Some(tokio::spawn(remedy.apply(self.here.patient(), "STOP SLAVE SQL_THREAD")));
                return Ok(true);
            }
        }

        if replica.applies && !needs_indexes {
            self.drop_leftover_indexes().await;
        }

        Ok(replica.applies)
    }

    /// Path of the file that counts the attempts to add a temporary index to each table. It also tells a
    /// restarted member that there are indexes to drop.
    fn indexed_tables_file(&self) -> PathBuf {
        self.site.data.join("conf/replay-indexes")
    }

    /// Records that cloned data may contain temporary replay indexes, because its source may not have dropped
    /// them yet.
    pub(super) fn expect_copied_indexes(&self) -> io::Result<()> {
        write_settings(self.indexed_tables_file(), "{}")
    }

    /// Stops replication and adds an index if the applier is scanning a table without a key. Returns whether it stopped.
    pub(super) async fn interrupt_scan(&self, check: &mut ScanCheck) -> io::Result<bool> {
        if check.0.elapsed() < CHECK_INTERVAL {
            return Ok(false);
        }
        let remedy = self.find_scan().await?;
        *check = ScanCheck::new();
        let Some(remedy) = remedy else { return Ok(false) };
        remedy.apply(self.here.patient(), "STOP SLAVE").await.map(|()| true)
    }

    /// Finds a table scan, and counts an attempt for each table involved.
    async fn find_scan(&self) -> io::Result<Option<Remedy>> {
        let noted = fs::read(self.indexed_tables_file()).unwrap_or_default();
        let mut attempts: BTreeMap<String, u32> = serde_json::from_slice(&noted).unwrap_or_default();
        let mut kills = Vec::new();
        let mut indexes = Vec::new();

        // Ignore errors, because the engine may be slow to answer during a large transaction.
        for applier in self.here.ask(&[SCANNING.into()]).await.unwrap_or_default() {
            kills.push(format!("KILL {}", column(&applier, "ID")));
            let tables = keyless_in_use(&self.here, column(&applier, "DB")).await.unwrap_or_default();
            for (table, parts) in tables {
                let count = attempts.entry(table.clone()).or_default();
                if *count < ATTEMPTS_MAX {
                    *count += 1;
                    indexes.push(format!(
                        "ALTER TABLE {table} ADD INDEX {} ({parts}) IGNORED",
                        quoted_name(INDEX)
                    ));
                }
            }
        }

        if indexes.is_empty() {
            return Ok(None);
        }

        write_settings(self.indexed_tables_file(), serde_json::to_string(&attempts)?)?;
        Ok(Some(Remedy { database: self.site.database, kills, indexes }))
    }

    /// Waits for index builds in progress, which the engine continues when the member's role changes or
    /// `scpd` restarts. An unfinished index can be neither used nor found.
    pub(super) async fn wait_for_replay_indexes(&self) -> io::Result<()> {
        while self.applier().is_indexing() {
            sleep(CHECK_INTERVAL).await;
        }
        *self.applier() = Applier::default();

        let building = [format!(
            "SELECT 1 FROM information_schema.PROCESSLIST WHERE USER = '{ADMIN}' AND INFO LIKE 'ALTER TABLE %{INDEX}%'"
        )];
        while self.indexed_tables_file().exists() && !self.here.ask(&building).await?.is_empty() {
            sleep(CHECK_INTERVAL).await;
        }

        Ok(())
    }

    /// Drops leftover temporary indexes, which were needed only to replay changes to tables without a key.
    pub(super) async fn drop_leftover_indexes(&self) {
        let tried_at = || lock(&self.index_drop_tried_at);
        let is_due = tried_at().is_none_or(|at| at.elapsed() >= DROP_INTERVAL);
        if is_due {
            self.drop_replay_indexes().await;
            *tried_at() = Some(Instant::now());
        }
    }

    /// Drops the indexes that were added for replay. An index that cannot be dropped now is left to
    /// [`Self::drop_leftover_indexes`], so that it does not delay a failover.
    pub(super) async fn drop_replay_indexes(&self) {
        if !self.indexed_tables_file().exists() {
            return;
        }

        let dropped = drop_all(&self.here.patient()).await;
        if let Err(error) = dropped.and_then(|()| fs::remove_file(self.indexed_tables_file())) {
            tracing::warn!(database = %self.site.database, %error, "a temporary index was not dropped");
        }
    }
}

/// Runs an `ALTER TABLE` that never reaches the binlog, by using a default schema that the binlog ignores.
/// `sql_log_bin` is not enough: crash recovery completes an interrupted `ALTER TABLE` and logs it regardless, under the
/// number of the primary's next transaction, which this member would then skip. Recovery does obey the schema filter.
async fn alter_locally(client: &Client, statement: &str) -> io::Result<()> {
    client.ask(&[format!("USE {UNLOGGED_SCHEMA}"), statement.to_owned()]).await.map(drop)
}

/// Drops all indexes that were added for replay. They are found by name, because replay may have renamed or
/// copied their tables.
async fn drop_all(client: &Client) -> io::Result<()> {
    let find = format!(
        "SELECT DISTINCT TABLE_SCHEMA, TABLE_NAME FROM information_schema.STATISTICS WHERE INDEX_NAME = {}",
        quoted(INDEX)
    );

    for line in client.ask(&[find]).await? {
        let table = qualified(column(&line, "TABLE_SCHEMA"), column(&line, "TABLE_NAME"));
        alter_locally(client, &format!("ALTER TABLE {table} WAIT 1 DROP INDEX {}", quoted_name(INDEX)))
            .await?;
    }

    Ok(())
}

fn qualified(schema: &str, table: &str) -> String {
    format!("{}.{}", quoted_name(schema), quoted_name(table))
}

/// Returns a schema's tables that are in use and have neither a key nor a replay index, each with the column
/// list for such an index.
async fn keyless_in_use(client: &Client, schema: &str) -> io::Result<Vec<(String, String)>> {
    let mut keyless = Vec::new();
    let show_open = format!("SHOW OPEN TABLES FROM {} WHERE In_use > 0", quoted_name(schema));
    for open in client.ask(&[show_open]).await? {
        let table = column(&open, "Table");
        let of_table = format!("TABLE_SCHEMA = {} AND TABLE_NAME = {}", quoted(schema), quoted(table));
        let select_columns = format!(
            "SELECT COLUMN_NAME, COLUMN_KEY, CHARACTER_MAXIMUM_LENGTH AS length, DATA_TYPE, IS_GENERATED
             FROM information_schema.COLUMNS WHERE {of_table}
                AND NOT EXISTS (SELECT 1 FROM information_schema.STATISTICS WHERE {of_table} AND INDEX_NAME = {})
             ORDER BY ORDINAL_POSITION",
            quoted(INDEX)
        );

        let columns = client.ask(&[select_columns]).await?;
        if let Some(parts) = index_parts(&columns) {
            keyless.push((qualified(schema, table), parts));
        }
    }
    Ok(keyless)
}

/// Returns the column list for a table's temporary index, or `None` if the table has a key. A unique key
/// without NULLs counts, because MariaDB shows it as `PRI` too.
fn index_parts(columns: &[Line]) -> Option<String> {
    if columns.iter().any(|line| column(line, "COLUMN_KEY") == "PRI") {
        return None;
    }

    let part = |line: &Line| {
        let name = quoted_name(column(line, "COLUMN_NAME"));
        let kind = column(line, "DATA_TYPE");
        let is_spatial =
            ["geometry", "point", "linestring", "polygon"].iter().any(|word| kind.contains(word));
        if is_spatial || column(line, "IS_GENERATED") != "NEVER" {
            return None;
        }
        if matches!(kind, "enum" | "set") {
            return Some(name);
        }

        match column(line, "length").parse::<u64>().ok() {
            Some(0) => None,
            Some(length) => Some(format!("{name}({})", length.min(PREFIX_MAX))),
            None => Some(name),
        }
    };

    let parts: Vec<String> = columns.iter().filter_map(part).take(COLUMNS_MAX).collect();
    (!parts.is_empty()).then(|| parts.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(name: &str, kind: &str, length: &str, key: &str) -> Line {
        let values = [
            ("COLUMN_NAME", name),
            ("DATA_TYPE", kind),
            ("length", length),
            ("COLUMN_KEY", key),
            ("IS_GENERATED", "NEVER"),
        ];
        values.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    #[test]
    fn an_index_has_prefixes_of_texts_and_no_geometry_and_a_keyed_table_gets_none() {
        let mut columns = vec![
            described("a`b", "int", "", "MUL"),
            described("page", "longtext", "4294967295", ""),
            described("kind", "enum", "5", ""),
            described("place", "multipoint", "", ""),
            described("code", "char", "2", ""),
        ];

        assert_eq!(index_parts(&columns).as_deref(), Some("`a``b`, `page`(90), `kind`, `code`(2)"));
        columns.push(described("id", "int", "", "PRI"));
        assert_eq!(index_parts(&columns), None);
    }
}
