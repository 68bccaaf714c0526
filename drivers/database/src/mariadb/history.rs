//! MariaDB's log of transactions as backups need it: which files are complete, and how they are applied to an older copy.

use std::{
    fs::{self, File},
    io::{self, Read},
    path::Path,
};

use scp_model::Timestamp;

use super::{
    DATA, MariaDb, WAITS_FOR_REPLICA,
    client::{column, quoted},
    config,
    identity::last,
};
use crate::engine::{ADMIN, Engine, Log, Recovery};

/// A magic number, then events: a head, of which the length of the event matters here, and a body.
const MAGIC_BYTES: usize = 4;
const HEAD_BYTES: usize = 19;
const LENGTH_AT: usize = 9;
const KIND_AT: usize = 4;
/// The event that says which transactions are in earlier files: how many servers, and of each the domain, itself and a number.
const LIST: u8 = 163;
const BEGINNING_BYTES_MAX: u64 = 64 << 10;

fn number<const BYTES: usize>(bytes: &[u8], at: usize) -> Option<u64> {
    let part = bytes.get(at..at + BYTES)?;
    Some(part.iter().rev().fold(0, |number, byte| number << 8 | u64::from(*byte)))
}

/// The last transaction before a file, by how the file begins.
pub(super) fn before(file: &Path) -> io::Result<u64> {
    let mut bytes = Vec::new();
    File::open(file)?.take(BEGINNING_BYTES_MAX).read_to_end(&mut bytes)?;
    let list = || {
        let mut at = MAGIC_BYTES;
        while *bytes.get(at + KIND_AT)? != LIST {
            at += usize::try_from(number::<4>(&bytes, at + LENGTH_AT)?).ok()?.max(HEAD_BYTES);
        }
        let body = at + HEAD_BYTES;
        let count = number::<4>(&bytes, body)? & 0x0fff_ffff;
        let numbers = (0..count).map_while(|entry| {
            let at = body + 4 + 16 * usize::try_from(entry).ok()?;
            number::<8>(&bytes, at + 8)
        });
        Some(numbers.max().unwrap_or_default())
    };
    list().ok_or_else(|| io::Error::other(format!("{} does not begin as a log does", file.display())))
}

impl MariaDb {
    pub(super) async fn closed_logs(&self) -> io::Result<Vec<Log>> {
        let late = format!(
            "SELECT COUNT(*) AS late FROM information_schema.PROCESSLIST
             WHERE State LIKE '{WAITS_FOR_REPLICA}%' AND TIME_MS > 1000"
        );
        if column(&self.here.one(&late).await?, "late") != "0" {
            // What nobody confirms may be taken back.
            return Err(io::Error::other("transactions wait for a replica"));
        }
        let files = config::logs(&self.data(), "binlog");
        let applied = self.applied().await?.1.offset;
        if let Some((last, _)) = files.last()
            && before(&self.data().join(last))? < applied
        {
            self.run(&["FLUSH BINARY LOGS"]).await?;
        }
        let files = config::logs(&self.data(), "binlog");
        let begins: io::Result<Vec<u64>> =
            files.iter().map(|(name, _)| before(&self.data().join(name))).collect();
        let begins = begins?;
        let closed = files.iter().zip(begins.windows(2)).filter(|(_, ends)| ends[0] < ends[1]);
        let log = |((file, _), ends): (&(String, u64), &[u64])| Log {
            name: format!("{:020}_{:020}", ends[0], ends[1]),
            from: ends[0],
            to: ends[1],
            path: self.data().join(file),
        };
        Ok(closed.map(log).collect())
    }

    /// Removes the oldest logs, so that they fill no disk.
    pub(super) async fn bound_logs(&self) -> io::Result<()> {
        let logs = config::logs(&self.data(), "binlog");
        let mut total: u64 = logs.iter().map(|(_, bytes)| bytes).sum();
        let most = config::log_bytes_max(&self.site);
        let kept = logs.iter().find(|(_, bytes)| {
            let fits = total <= most;
            total -= bytes;
            fits
        });
        match (kept, logs.first()) {
            (Some(kept), Some(first)) if kept != first => {
                self.run(&[&format!("PURGE BINARY LOGS TO {}", quoted(&kept.0))]).await
            }
            _ => Ok(()),
        }
    }

    pub(super) async fn recover_to(&self, how: &Recovery) -> io::Result<()> {
        self.start(crate::engine::Mode::Primary).await?;
        let mut logs: Vec<String> = fs::read_dir(self.site.data.join("restore"))?
            .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
            .collect();
        let fork = how.aside.first().and_then(|name| {
            let mut parts = name.split('_').skip(2);
            Some((parts.next()?.to_owned(), parts.next()?.parse::<u64>().ok()?))
        });
        // Those that were set aside come last.
        logs.sort_by_key(|log| (how.aside.iter().any(|aside| log.starts_with(aside)), log.clone()));
        let until = how.to.map(|Timestamp(ms)| {
            // It knows whole seconds, and stops before the first transaction of the one that it is told.
            format!("--stop-datetime=\"$(date -d @{} '+%Y-%m-%d %H:%M:%S')\"", ms.div_ceil(1000))
        });
        for log in logs {
            let line = self.here.one("SELECT @@gtid_binlog_pos AS at").await?;
            let reaches = log.split(['_', '.']).nth(1).and_then(|number| number.parse().ok());
            let applied = last(column(&line, "at")).1.offset;
            let is_aside = how.aside.iter().any(|aside| log.starts_with(aside));
            // Up to where the former primary went alone, and then with it.
            let fork = fork.as_ref().filter(|_| !is_aside);
            if reaches <= Some(applied) || fork.is_some_and(|(_, number)| *number <= applied) {
                continue;
            }
            let until = match fork {
                Some((signed, number)) => Some(format!("--stop-position=0-{signed}-{number}")),
                None => until.clone(),
            };
            let from = match column(&line, "at") {
                "" => String::new(),
                at => format!("--start-position={at}"),
            };
            let script = format!(
                "zstd -dqf /data/restore/{log} -o /data/tmp/log && \
                 mariadb-binlog --no-defaults {from} {} /data/tmp/log | \
                 mariadb --no-defaults --binary-mode --socket=/data/run/my.sock --user={ADMIN}; \
                 result=$?; rm -f /data/tmp/log; exit $result",
                until.as_deref().unwrap_or_default()
            );
            self.site.shell(&script, (std::process::Stdio::null(), std::process::Stdio::null())).await?;
        }
        self.know_confirmers(&[]).await?;
        self.run(&[&format!("SET PASSWORD FOR '{ADMIN}'@'%' = PASSWORD({})", quoted(&how.password))]).await?;
        // In order, as nobody else is there: what it was told now is on its disk.
        self.run(&["SHUTDOWN"]).await?;
        if self.site.has_ended().await {
            Ok(())
        } else {
            Err(io::Error::other(format!("{DATA} is still in use")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_says_what_is_before_it() {
        let event = |kind: u8, body: &[u8]| {
            let mut event = vec![0; HEAD_BYTES];
            event[KIND_AT] = kind;
            event[LENGTH_AT] = (HEAD_BYTES + body.len()) as u8;
            [event, body.to_vec()].concat()
        };
        let entry = |server: u8, number: u8| {
            let mut entry = [0; 16];
            (entry[4], entry[8]) = (server, number);
            entry
        };
        let list = [&[2, 0, 0, 0][..], &entry(1, 40), &entry(2, 77)].concat();
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = [b"\xfebin".to_vec(), event(15, &[9; 30]), event(LIST, &list)].concat();
        fs::write(file.path(), &text).unwrap();
        assert_eq!(before(file.path()).unwrap(), 77);
        fs::write(file.path(), &text[..30]).unwrap();
        assert!(before(file.path()).is_err());
    }
}
