//! PostgreSQL's health checks: the probe write, and counts of waiting commits and of transactions.

use std::{io, path::Path, sync::atomic::Ordering};

use super::{Postgres, column};

/// SQL of the health check's test write. It runs in the database `postgres`, which tenants cannot connect to.
/// The lock timeout ends a probe that is blocked by an earlier, still waiting probe.
const PROBE: &str = "
    SET lock_timeout = '3s'; SET client_min_messages = warning;
    CREATE TABLE IF NOT EXISTS public.scp_probe (id int PRIMARY KEY, at timestamptz);
    INSERT INTO public.scp_probe VALUES (1, now()) ON CONFLICT (id) DO UPDATE SET at = now()
        RETURNING pg_current_xact_id()";

/// Limit on the age of transaction ids. Autovacuum freezes tables at an age of 200 million transactions, and
/// at about 2,100 million PostgreSQL refuses writes.
const XID_AGE_MAX: u32 = 1_000_000_000;

impl Postgres {
    pub(super) async fn check_wraparound(&self) -> io::Result<()> {
        let old = format!(
            "SELECT datname FROM pg_database WHERE greatest(age(datfrozenxid), mxid_age(datminmxid)) > {XID_AGE_MAX}
             ORDER BY oid DESC LIMIT 1"
        );

        let advice = self.query(&old).await?.concat().pop().map(|name| {
            format!(
                "{name} is halfway to transaction ID wraparound, which stops writes. An old transaction or temporary table \
                 usually holds up autovacuum. To end all sessions: scpctl db restart {}",
                self.site.database
            )
        });

        self.advice.send_replace(advice);
        Ok(())
    }

    pub(super) async fn commit_probe(&self, socket: &Path) -> io::Result<()> {
        let client = self.connect_to(socket, "postgres").await?;
        let id = column(&client, PROBE).await?.concat().parse::<u64>().ok();
        self.probes.fetch_add(1, Ordering::Relaxed);

        // If the probe is the only transaction since the last WAL switch, count it as already backed up. Otherwise
        // probes would make the backup close a WAL segment, and an idle database would write 16 MiB a minute.
        let idle_snapshot = |next_id: u64| format!("{next_id}:{next_id}:");
        let mut saved = self.saved.lock().await;
        if let Some(id) = id.filter(|id| *saved == idle_snapshot(*id)) {
            *saved = idle_snapshot(id + 1);
        }

        Ok(())
    }

    /// Each transaction that writes takes an id. An open one below the snapshot's end would commit without moving that end.
    pub(super) async fn count_writes(&self) -> io::Result<Option<u64>> {
        const NEXT_ID: &str = "
            SELECT pg_snapshot_xmax(seen) FROM pg_current_snapshot() AS seen
            WHERE pg_snapshot_xmin(seen) = pg_snapshot_xmax(seen)";
        let next_id = self.query(NEXT_ID).await?.concat().concat().parse::<u64>().ok();
        Ok(next_id.and_then(|id| id.checked_sub(self.probes.load(Ordering::Relaxed))))
    }

    /// Counts the transactions, excluding the platform's own queries, which go to the database `postgres`.
    pub(super) async fn count_transactions(&self) -> io::Result<u64> {
        const ENDED: &str = "
            SELECT coalesce(sum(xact_commit + xact_rollback), 0) FROM pg_stat_database WHERE datname <> 'postgres'";
        self.query(ENDED).await?.concat().concat().parse().map_err(io::Error::other)
    }

    pub(super) async fn count_waiting_commits(&self) -> io::Result<u64> {
        const WAITING: &str = "
            SELECT count(*) FROM pg_stat_activity
            WHERE wait_event = 'SyncRep' AND usename <> 'scp' AND query_start < clock_timestamp() - interval '1 s'";
        self.query(WAITING).await?.concat().concat().parse().map_err(io::Error::other)
    }
}
