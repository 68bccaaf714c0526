//! MariaDB's health checks: the probe write, and counts of waiting commits and of transactions.

use std::{io, path::Path, sync::atomic::Ordering};

use super::{
    MariaDb, PULSE, WAITS_FOR_REPLICA,
    client::{Client, Way, column},
    identity::last,
};
use crate::engine::ADMIN;

/// Id of the table row that health probes write. Lower ids are for the dummy writes that prompt a replica to acknowledge.
const PROBE_ROW: u32 = 100;

impl MariaDb {
    pub(super) async fn commit_probe(&self, socket: &Path) -> io::Result<()> {
        let client = Client::new(Way::Socket(socket.into()), self.site.password()).replicated().patient();
        let started_at = tokio::time::Instant::now();

        // Check explicitly, because the platform's own user can write even when the engine is read-only.
        if column(&client.one("SELECT @@read_only AS refuses").await?, "refuses") != "0" {
            return Err(io::Error::other("MariaDB is read-only"));
        }

        let statements = [
            // Time out if this probe is queued behind an earlier probe that waits for a replica.
            "SET innodb_lock_wait_timeout = 3".to_owned(),
            format!("REPLACE INTO {PULSE} VALUES ({PROBE_ROW}, NOW(3))"),
            "SELECT @@last_gtid AS at".to_owned(),
        ];
        let written = client.ask(&statements).await?;
        self.polled().commit_time = started_at.elapsed();
        self.probes.fetch_add(1, Ordering::Relaxed);

        // Record that only probes were written, so that the backup does not close a binlog just for them.
        let number = written.first().map_or(0, |line| last(column(line, "at")).1.offset);
        let follows_idle = |idle_until: u64| (idle_until + 1 == number).then_some(number);
        let _ = self.idle_until.try_update(Ordering::Relaxed, Ordering::Relaxed, follows_idle);
        Ok(())
    }

    pub(super) async fn count_writes(&self) -> io::Result<Option<u64>> {
        Ok(self.applied_number().await?.checked_sub(self.probes.load(Ordering::Relaxed)))
    }

    /// Counts transactions. MariaDB has no counter that includes autocommit transactions, so this counts each
    /// statement's commit, in the storage engine and in the binlog.
    pub(super) async fn count_transactions(&self) -> io::Result<u64> {
        const ENDED: &str =
            "SHOW GLOBAL STATUS LIKE 'Handler_commit'; SHOW GLOBAL STATUS LIKE 'Handler_rollback'";
        let counters = self.here.ask(&[ENDED.into()]).await?;
        counters.iter().map(|counter| column(counter, "Value").parse::<u64>().map_err(io::Error::other)).sum()
    }

    /// Whether a commit waits for a replica. Far cheaper than a query of `information_schema`.
    pub(super) async fn is_any_commit_waiting(&self) -> io::Result<bool> {
        let sessions = self.here.ask(&["SHOW PROCESSLIST".into()]).await?;
        Ok(sessions.iter().any(|session| column(session, "State").starts_with(WAITS_FOR_REPLICA)))
    }

    /// Counts the commits that wait for a replica. In a group commit only the leader waits for it directly;
    /// the other sessions wait for the leader, in the state `Commit`.
    pub(super) async fn count_waiting_commits(&self) -> io::Result<u64> {
        if !self.is_any_commit_waiting().await? {
            return Ok(0);
        }

        let waiting = format!(
            "SELECT COUNT(*) AS waiting FROM information_schema.PROCESSLIST
             WHERE (State LIKE '{WAITS_FOR_REPLICA}%' OR State = 'Commit') AND User <> '{ADMIN}' AND TIME_MS > 1000"
        );
        column(&self.here.one(&waiting).await?, "waiting").parse().map_err(io::Error::other)
    }
}
