//! MariaDB's side of backups: which binlogs are complete, and how they are applied to a full backup.

use std::{fs, io, process::Stdio, sync::atomic::Ordering, time::Duration};

use async_trait::async_trait;
use tokio::time::{Instant, sleep};

use super::{
    MariaDb, PULSE, SOCKET, WAITS_FOR_REPLICA,
    binlog::{self, Transaction},
    binlogs::Binlog,
    client::{column, quoted},
    copies,
};
use crate::{
    backup::source::{BackupSource, ClosedLogs, Recovery, backlog_bytes, ended_early},
    engine::{ADMIN, Engine, LOOK_EVERY, Log},
};

/// The row of the table [`PULSE`] that holds the marker: the value by which a test restore checks which point
/// in time it has reached.
const MARKER_ROW: u32 = 1_000;
/// Acknowledgement timeout while a replica is connected. It may have a slow disk, or be receiving a large
/// transaction.
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_secs(60);
/// Time within which a replica reconnects.
const CONNECTED_WITHIN: Duration = Duration::from_secs(1);
/// Shell code that fails if the report of `mariadb-check` shows damage, because that program exits with 0
/// regardless. The report has a table's name, and then its findings. Findings of the type "note" are
/// harmless: some versions print one for each MEMORY table.
const FAIL_AT_DAMAGE: &str = r#"while read -r line; do case $line in
    'note     : '*) ;; ?????????': '*) echo "$table: ${line#*: }" >&2; exit 1 ;; *) table=$line ;;
esac; done"#;

/// Where the replay of one archived binlog stops.
#[derive(Clone, Copy)]
enum Stop {
    Never,
    /// Stops before the first transaction of this second or a later one.
    AtSecond(u64),
    After(u64),
}

impl Stop {
    fn excludes(self, transaction: &Transaction) -> bool {
        match self {
            Self::Never => false,
            Self::AtSecond(seconds) => transaction.seconds >= seconds,
            Self::After(number) => transaction.number > number,
        }
    }
}

/// The numbers in an archived binlog's name, which is its range of transactions, `FROM_TO`. With diverged transactions it
/// is `FROM_TO_SIGNER_FORK`, where `SIGNER` is the former primary's server id.
#[derive(Clone, Copy)]
enum NamePart {
    /// The binlog's last transaction.
    To = 1,
    /// The transaction after which the former primary diverged.
    Fork = 3,
}

fn parse_part(name: &str, part: NamePart) -> Option<u64> {
    name.split(['_', '.']).nth(part as usize)?.parse().ok()
}

impl MariaDb {
    /// Waits for the commits that are currently waiting for a replica. They must not be archived before then,
    /// because a failover may undo them.
    async fn await_acknowledgements(&self) -> io::Result<()> {
        let since = Instant::now();
        while self.is_any_commit_waiting().await? {
            let waiting = format!(
                "SELECT COUNT(*) AS waiting FROM information_schema.PROCESSLIST
                 WHERE State LIKE '{WAITS_FOR_REPLICA}%' AND TIME_MS >= {}",
                since.elapsed().as_millis()
            );

            if column(&self.here.one(&waiting).await?, "waiting") == "0" {
                return Ok(());
            }

            if since.elapsed() > ACKNOWLEDGED_WITHIN
                || since.elapsed() > CONNECTED_WITHIN && !self.is_ready_for_commits().await?
            {
                return Err(io::Error::other("transactions wait for a replica"));
            }

            sleep(LOOK_EVERY + since.elapsed() / 10).await;
        }

        Ok(())
    }

    /// Applies the new transactions of a binlog in `/data/restore`. Returns whether it has a transaction
    /// beyond `stop`.
    async fn apply_archived(&self, log: &str, stop: Stop) -> io::Result<bool> {
        let (signer, applied) = self.applied().await?;
        if parse_part(log, NamePart::To).is_some_and(|end| end < applied.offset) {
            return Ok(false);
        }

        let unpack = format!("zstd -dqf /data/restore/{log} -o /data/tmp/binlog");
        self.site.shell(&unpack, Stdio::null(), Stdio::null()).await?;

        let files = vec![self.site.data.join("tmp/binlog")];
        let mut pending = binlog::transactions(files.clone()).await?;
        let has_conflict = pending
            .iter()
            .any(|transaction| transaction.number == applied.offset && transaction.signer != signer);
        if has_conflict {
            return Err(io::Error::other(format!(
                "two primaries archived different transactions with the number {}",
                applied.offset
            )));
        }

        pending.retain(|transaction| transaction.number > applied.offset);
        if pending.first().is_some_and(|next| next.number != applied.offset + 1) {
            return Err(ended_early());
        }

        let excluded = pending.iter().position(|transaction| stop.excludes(transaction));
        if let Some(index) = excluded {
            fs::File::options().write(true).open(&files[0])?.set_len(pending[index].offset)?;
            pending.truncate(index);
        }

        self.apply(&files, &pending).await?;
        fs::remove_file(&files[0])?;
        fs::remove_file(self.site.data.join("restore").join(log))?;
        self.binlogs.purge().await?;
        Ok(excluded.is_some())
    }

    /// Applies the binlogs in order. Returns whether it stopped before their end.
    async fn apply_all(&self, logs: &[String], stop: Stop) -> io::Result<bool> {
        for log in logs {
            if self.apply_archived(log, stop).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Shuts the engine down without a time limit, because flushing a large buffer pool is slow.
    pub(super) async fn shut_down(&self) -> io::Result<()> {
        self.run(&["SHUTDOWN"]).await?;
        self.site.gone().await;
        Ok(())
    }
}

#[async_trait]
impl BackupSource for MariaDb {
    async fn full(&self, to: Stdio) -> io::Result<()> {
        let (near, far) = tokio::net::UnixStream::pair()?;
        let compressed = self.site.shell("zstd -qc", crate::engine::blocking_stdio(far.into_std()?)?, to);
        tokio::try_join!(self.backups.stream(near), compressed).map(drop)
    }

    async fn close_logs(&self) -> io::Result<ClosedLogs> {
        self.await_acknowledgements().await?;
        let applied = self.applied_number().await?;
        let end_of = |files: &[Binlog]| files.last().map_or(0, |open| open.before);
        let mut files = self.binlogs.list().await?;
        if end_of(&files) < applied && self.idle_until.load(Ordering::Relaxed) != applied {
            // Use a separate connection: the flush may queue behind a commit, and polls must not queue behind
            // the flush.
            self.here.separate().ask(&["FLUSH BINARY LOGS".into()]).await?;
            files = self.binlogs.list().await?;
            if end_of(&files) < applied {
                return Err(io::Error::other(format!("its closed binlogs end before transaction {applied}")));
            }
            self.idle_until.store(applied, Ordering::Relaxed);
        }

        self.await_acknowledgements().await?;
        let logs = files.windows(2).filter(|pair| pair[0].before < pair[1].before).map(|pair| {
            let from = pair[0].before;
            let to = pair[1].before;
            Log { name: format!("{from:020}_{to:020}"), from, to, path: self.data().join(pair[0].name()) }
        });
        Ok(ClosedLogs { logs: logs.collect(), end: end_of(&files) })
    }

    async fn retain_logs_after(&self, number: u64) -> io::Result<()> {
        self.binlogs.archived.store(number, Ordering::Relaxed);
        Ok(())
    }

    async fn has_backlog(&self) -> io::Result<bool> {
        // Report a backlog only once a replica has acknowledged the pending commits, because a large
        // transaction cannot be archived before that.
        Ok(self.binlogs.unarchived_bytes() > backlog_bytes(&self.site)
            && self.await_acknowledgements().await.is_ok())
    }

    async fn write_marker(&self, value: u32) -> io::Result<()> {
        self.await_acknowledgements().await?;
        let write = format!("REPLACE INTO {PULSE} VALUES ({MARKER_ROW}, FROM_UNIXTIME({value}))");
        self.here.replicated().ask(&[write]).await.map(drop)
    }

    async fn unpack(&self, from: Stdio) -> io::Result<()> {
        copies::unpack(&self.site, from, "zstd -dqc |").await
    }

    async fn recover(&self, how: &Recovery) -> io::Result<()> {
        self.here.lift_timeouts();
        // Skip syncs: an interrupted restore starts over, and the final shutdown flushes everything.
        self.launch(&["--sync-binlog=0", "--innodb-flush-log-at-trx-commit=2"]).await?;

        // Mark all binlogs as archived so that they can be purged: no backup needs those that the replay writes.
        self.binlogs.archived.store(u64::MAX, Ordering::Relaxed);

        let mut logs: Vec<String> = fs::read_dir(self.site.data.join("restore"))?
            .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
            .collect();
        logs.sort();

        let (diverged, logs): (Vec<String>, Vec<String>) =
            logs.into_iter().partition(|log| how.aside.iter().any(|aside| log.starts_with(aside)));
        if let Some(fork) = diverged.first().and_then(|name| parse_part(name, NamePart::Fork)) {
            self.apply_all(&logs, Stop::After(fork)).await?;
            self.apply_all(&diverged, Stop::Never).await?;
        } else {
            let stop = how.to.map_or(Stop::Never, |to| Stop::AtSecond(to.0.div_ceil(1000)));
            if !self.apply_all(&logs, stop).await? {
                let applied = self.applied_number().await?;
                if how.complete_at.is_none_or(|number| applied < number) {
                    return Err(ended_early());
                }
            }
        }

        self.know_confirmers(&[]).await?;
        let password = format!("SET PASSWORD FOR '{ADMIN}'@'%' = PASSWORD({})", quoted(&how.password));
        self.run(&["RESET SLAVE ALL", &password]).await?;
        self.shut_down().await?;
        Ok(rustix::fs::syncfs(fs::File::open(self.data())?)?)
    }

    async fn check(&self) -> io::Result<Option<u32>> {
        self.launch(&[]).await?;
        let check = format!(
            "mariadb-check --no-defaults --skip-ssl --socket={SOCKET} --user={ADMIN} --all-databases --check --silent | {FAIL_AT_DAMAGE}"
        );
        self.site.shell(&check, Stdio::null(), Stdio::null()).await?;

        let read = format!("SELECT FLOOR(UNIX_TIMESTAMP(at)) AS value FROM {PULSE} WHERE id = {MARKER_ROW}");
        let marker = self.here.ask(&[read]).await?.first().and_then(|row| column(row, "value").parse().ok());
        self.stop().await?;
        Ok(marker)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_fails_a_test_restore_and_a_note_does_not() {
        let note = "a.cache\nnote     : The storage engine for the table doesn't support check";
        let damage = format!("{note}\na.orders\nerror    : Corrupt");
        for (report, error) in [("", ""), (note, ""), (damage.as_str(), "a.orders: Corrupt\n")] {
            let script = format!("echo \"$0\" | {FAIL_AT_DAMAGE}");
            let output = std::process::Command::new("bash").args(["-c", &script, report]).output().unwrap();
            assert_eq!(String::from_utf8_lossy(&output.stderr), error);
            assert_eq!(output.status.success(), error.is_empty());
        }
    }
}
