//! Applies log files without a primary: a replica's relay logs after a restart, and archived binlogs in a restore.
//!
//! The engine's SQL thread applies them event by event. `mariadb-binlog | mariadb` would make one packet of each statement, which
//! has to fit `max_allowed_packet` and, several times over, the member's memory.
//!
//! MariaDB deletes relay logs when replication is started or reset, although a primary was told that they are here. So they are
//! first linked into a staging directory, which stays until everything in it is applied.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use scp_host::{
    file::{ignore_missing, make_dir, sync_dir},
    lock,
};
use scp_model::database::Position;
use tokio::time::sleep;

use super::{
    MariaDb,
    binlog::{self, Transaction},
    config,
    keyless::ScanCheck,
    replica::Replica,
};
use crate::engine::{LOOK_EVERY, Site, write_settings};

/// Cached result of the last scan of the relay logs. It is valid while their names and sizes are unchanged.
#[derive(Default)]
pub(super) struct Scanned {
    files: Vec<(String, u64)>,
    end: Position,
}

pub(super) fn staging(site: &Site) -> PathBuf {
    site.data.join("replay")
}

fn relay_logs(dir: &Path) -> Vec<PathBuf> {
    config::logs(dir, "relay").into_iter().map(|(name, _)| dir.join(name)).collect()
}

impl MariaDb {
    /// The position of the last transaction that this replica has received completely. MariaDB forgets it at
    /// a restart, so it is then read from the relay logs.
    pub(super) async fn received(&self, replica: Option<&Replica>) -> io::Result<Position> {
        let known = replica.map(|replica| replica.received).unwrap_or_default();
        let is_applying = replica.is_some_and(|replica| replica.applies);
        let staged = staging(&self.site);
        let dir = if staged.exists() {
            staged
        } else if known == Position::default() && !is_applying {
            self.data()
        } else {
            return Ok(known);
        };

        let files = config::logs(&dir, "relay");
        if lock(&self.scanned).files != files {
            let transactions = binlog::transactions(relay_logs(&dir)).await?;
            let end = transactions.last().map(Transaction::position).unwrap_or_default();
            *lock(&self.scanned) = Scanned { files, end };
        }

        Ok(lock(&self.scanned).end.max(known))
    }

    /// Applies the relay logs up to `received`. Replication is stopped before and afterwards.
    pub(super) async fn apply_relay_logs(&self, received: Position) -> io::Result<()> {
        let staged = staging(&self.site);
        let (_, applied) = self.applied().await?;
        if applied < received {
            if !staged.exists() {
                self.stage(&staged)?;
            }

            let files = relay_logs(&staged);
            let mut pending = binlog::transactions(files.clone()).await?;
            pending.retain(|transaction| transaction.number > applied.offset);
            self.apply(&files, &pending).await?;

            // Check that everything received was applied. Crash recovery logs a DDL statement under a replica's server
            // id, which has no timeline, so compare only the transaction number in that case.
            let (signer, applied) = self.applied().await?;
            if applied < received && !(signer.is_replica() && applied.offset == received.offset) {
                return Err(io::Error::other("its relay log lacks transactions that it had received"));
            }
        }

        self.drop_replay_indexes().await;
        ignore_missing(fs::remove_dir_all(&staged))
    }

    /// Called before a start. The engine syncs neither `master.info` nor `relay-log.info`, and cannot
    /// replicate if a power cut has damaged one. Only the relay logs matter, so they are staged and the rest
    /// is removed.
    pub(super) fn reset_replication_files(&self) -> io::Result<()> {
        let data = self.data();
        let staged = staging(&self.site);

        if !data.join("master.info").exists() {
            return Ok(());
        }

        if !staged.exists() {
            self.stage(&staged)?;
        }

        let others = ["relay.index", "relay-log.info", "master.info"].map(|name| data.join(name));
        relay_logs(&data).into_iter().chain(others).filter(|file| file.exists()).try_for_each(fs::remove_file)
    }

    fn stage(&self, staged: &Path) -> io::Result<()> {
        let partial = staged.with_extension("partial");
        ignore_missing(fs::remove_dir_all(&partial))?;
        make_dir(&partial)?;

        for (name, _) in config::logs(&self.data(), "relay") {
            fs::hard_link(self.data().join(&name), partial.join(name))?;
        }
        sync_dir(&partial)?;
        fs::rename(partial, staged)?;
        sync_dir(&self.site.data)
    }

    /// Applies the consecutive transactions in `pending` from log files outside the data directory, without a
    /// time limit. The files must have no complete transaction after the last one in `pending`.
    pub(super) async fn apply(&self, files: &[PathBuf], pending: &[Transaction]) -> io::Result<()> {
        let outcome = self.replay_until_applied(files, pending).await;

        // Drop the temporary replay indexes after an error too, because they can make a later `ALTER TABLE` fail.
        self.drop_replay_indexes().await;
        outcome
    }

    /// Runs the SQL thread, and starts it again each time that it was stopped to add an index.
    async fn replay_until_applied(&self, files: &[PathBuf], pending: &[Transaction]) -> io::Result<()> {
        let Some(last) = pending.last() else { return Ok(()) };
        loop {
            let applied = self.applied_number().await?;
            let Some(first) = pending.iter().find(|transaction| transaction.number > applied) else {
                return Ok(());
            };
            self.start_sql_thread(files, first).await?;
            self.wait_for_sql_thread(last.number).await?;
            self.run(&["STOP SLAVE"]).await?;
        }
    }

    async fn start_sql_thread(&self, files: &[PathBuf], first: &Transaction) -> io::Result<()> {
        let applied = self.applied_number().await?;
        if first.number != applied + 1 {
            let missing = format!("the log lacks transactions {} to {}", applied + 1, first.number - 1);
            return Err(io::Error::other(missing));
        }

        self.run(&["STOP SLAVE", "RESET SLAVE ALL"]).await?;
        self.install_as_relay_logs(&files[first.file..])?;

        self.run(&[
            // Replay on one thread, which needs the least memory, in case the engine's last run died from
            // lack of memory.
            "SET GLOBAL slave_parallel_threads = 0, GLOBAL slave_transaction_retries = DEFAULT",
            // Turn GTIDs off, or MariaDB would delete the relay logs. Give a dummy `MASTER_LOG_FILE`, because
            // MariaDB 10.11 crashes without one.
            &format!(
                "CHANGE MASTER TO MASTER_HOST = 'none', MASTER_USE_GTID = no, MASTER_LOG_FILE = 'binlog.000001', \
                 MASTER_LOG_POS = 4, RELAY_LOG_FILE = 'relay.000001', RELAY_LOG_POS = {}",
                first.offset
            ),
            "START SLAVE SQL_THREAD",
        ])
        .await
    }

    fn install_as_relay_logs(&self, files: &[PathBuf]) -> io::Result<()> {
        // Remove old relay logs first, because an interrupted attempt may have left files that the engine
        // does not know.
        relay_logs(&self.data()).into_iter().try_for_each(fs::remove_file)?;

        let mut index = String::new();
        for (file, number) in files.iter().zip(1..) {
            fs::hard_link(file, self.data().join(format!("relay.{number:06}")))?;
            index += &format!("./relay.{number:06}\n");
        }
        write_settings(self.data().join("relay.index"), index)?;
        self.site.own(&self.data().join("relay.index"))
    }

    /// Waits until transaction `number` is applied, or the SQL thread was stopped to add an index.
    async fn wait_for_sql_thread(&self, number: u64) -> io::Result<()> {
        let mut scans = ScanCheck::new();
        while !self.interrupt_scan(&mut scans).await? {
            let replica = self.replica().await;
            if let Ok((_, applied)) = self.applied().await {
                if applied.offset >= number {
                    return Ok(());
                }
                if let Ok(Some(Replica { applies: false, error, .. })) = replica {
                    let why = error.unwrap_or_else(|| "the SQL thread stopped".into());
                    return Err(io::Error::other(format!("its log cannot be applied: {why}")));
                }
            }

            if !self.site.is_running() {
                return Err(self.last_words());
            }
            // Keep waiting, because the engine may be slow to answer during a large transaction.
            sleep(LOOK_EVERY * 5).await;
        }

        Ok(())
    }
}
