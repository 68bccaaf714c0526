//! A standby that never accepts connections, because its WAL ends in a transaction with over 64 subtransactions.
//!
//! Only a primary's later WAL would open it. Without a primary, its position is read from its files, and a signal promotes it.

use std::{fs, io};

use rustix::process::{Signal, kill_process};
use scp_host::process;
use scp_model::database::Position;
use tokio::time::sleep;

use super::{Postgres, SLOW_START_POLL, history::number};
use crate::engine::vitals::STATEMENT_TIMEOUT;

/// Parses a WAL position such as `0/3000148`.
pub(super) fn lsn(text: &str) -> Option<u64> {
    let (high, low) = text.trim().split_once('/')?;
    let [high, low] = [high, low].map(|part| u64::from_str_radix(part, 16).ok());
    Some(high? << 32 | low?)
}

/// The position after a label in the output of `pg_controldata`.
fn control_value(control: &str, label: &str) -> io::Result<u64> {
    let value = control.lines().find_map(|line| lsn(line.strip_prefix(label)?.strip_prefix(':')?));
    value.ok_or_else(|| io::Error::other(format!("pg_controldata prints no {label}")))
}

/// The end of the last record, from the output of `pg_waldump --stats`. Fails if the data is not consistent there, as in the
/// middle of a copy or a rewind: PostgreSQL would refuse the promotion.
fn consistent_end(statistics: &str, control: &str) -> io::Result<u64> {
    let range = statistics.lines().find_map(|line| line.strip_prefix("WAL statistics between "));
    let end = range.and_then(|range| lsn(range.split_once(" and ")?.1.trim_end_matches(':')));
    let end =
        end.ok_or_else(|| io::Error::other(format!("its WAL cannot be read: {}", statistics.trim())))?;

    // PostgreSQL resets the backup's start to zero when it has replayed the whole base backup.
    if end < control_value(control, "Minimum recovery ending location")?
        || control_value(control, "Backup start location")? != 0
    {
        return Err(io::Error::other("its WAL ends before its data is consistent"));
    }
    Ok(end)
}

impl Postgres {
    /// Reads the position at which the WAL ends from the files, because the standby answers no query.
    pub(super) async fn read_wal_end(&self) -> io::Result<Position> {
        // The name of a WAL file starts with its timeline, in eight hexadecimal digits.
        let dir = self.data().join("pg_wal");
        let names = fs::read_dir(&dir)?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        let segments = names.filter(|name| number(name).is_some());
        let timelines = segments.filter_map(|name| u32::from_str_radix(&name[..8], 16).ok());
        let timeline = timelines.max().ok_or_else(|| io::Error::other("it has no WAL"))?;

        let control = self.run_in_english(&format!("{} /data/pg", self.program("pg_controldata"))).await?;

        // The last restartpoint can be on an earlier timeline. The history's last line has the start of the newest one.
        let history = if timeline > 1 { self.history_of(timeline).await? } else { String::new() };
        let switched = history.lines().filter_map(|line| lsn(line.split('\t').nth(1)?)).max().unwrap_or(0);
        let start = control_value(&control, "Latest checkpoint's REDO location")?.max(switched);

        // `pg_waldump` reports reaching the end of the WAL as a failure.
        let dump = format!(
            "{} --stats --path=/data/pg/pg_wal --timeline={timeline} --start={:X}/{:X} 2>&1 || true",
            self.program("pg_waldump"),
            start >> 32,
            start & u64::from(u32::MAX)
        );
        let offset = consistent_end(&self.run_in_english(&dump).await?, &control)?;
        Ok(Position { timeline: timeline.into(), offset })
    }

    async fn history_of(&self, timeline: u32) -> io::Result<String> {
        self.run_in_english(&format!("cat /data/pg/pg_wal/{timeline:08X}.history")).await
    }

    async fn run_in_english(&self, script: &str) -> io::Result<String> {
        self.site.sandboxes.run(&self.site.name, &["sh", "-c", script], &[("LC_ALL", "C")]).await
    }

    /// Does what `pg_ctl promote` does. PostgreSQL removes an unused request when it starts.
    pub(super) async fn promote_by_signal(&self) -> io::Result<()> {
        let pid = process::find(&self.site.pid).ok_or_else(|| self.last_words())?;
        self.site.sandboxes.run(&self.site.name, &["touch", "/data/pg/promote"], &[]).await?;
        kill_process(pid, Signal::USR1)?;

        let opened = async {
            while self.query("SELECT 1").await.is_err() {
                sleep(SLOW_START_POLL).await;
            }
        };
        self.site.vitals().while_working(STATEMENT_TIMEOUT, opened).await.ok_or_else(|| self.last_words())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_the_wal_counts_only_if_the_data_is_consistent_there() {
        let statistics =
            "pg_waldump: error: error in WAL record\nWAL statistics between 0/3001A50 and 1/29C8:\nType";
        let end = |minimum: &str, backup: &str| {
            let control = format!(
                "Minimum recovery ending location:     {minimum}\nBackup start location:     {backup}\n"
            );
            consistent_end(statistics, &control).ok()
        };

        assert_eq!(end("1/29C8", "0/0"), Some(0x1_0000_29C8));
        assert_eq!([end("1/29D0", "0/0"), end("0/0", "0/2000028")], [None, None]);
        assert!(consistent_end("pg_waldump: error: could not find a valid record", "").is_err());
    }
}
