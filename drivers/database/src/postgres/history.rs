//! PostgreSQL's log as backups need it: which files are complete, and how they are applied to an older copy.

use std::{fs, io, process::Stdio};

use postgres_protocol::escape::{escape_identifier, escape_literal};
use scp_model::Timestamp;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use tokio::time::sleep;

use super::{Postgres, program};
use crate::engine::{ADMIN, Engine, LOOK_EVERY, Log, Mode, Recovery};

const SEGMENTS_OF_A_FILE: u64 = 0x100;

/// The number of a file, across timelines: `TTTTTTTTHHHHHHHHLLLLLLLL`.
pub(super) fn number(name: &str) -> Option<u64> {
    let is_file = name.len() == 24 && name.bytes().all(|byte| byte.is_ascii_hexdigit());
    let part = |at: usize| u64::from_str_radix(name.get(at..at + 8)?, 16).ok();
    if is_file { Some(part(8)? * SEGMENTS_OF_A_FILE + part(16)?) } else { None }
}

impl Postgres {
    pub(super) async fn closed_logs(&self) -> io::Result<Vec<Log>> {
        // What the server says to itself all the time is no reason to end a file.
        let ended = self.query("SELECT pg_current_snapshot()").await?.concat().concat();
        let mut saved = self.saved.lock().await;
        if *saved != ended {
            self.query("SELECT pg_switch_wal()").await?;
            *saved = ended;
        }
        drop(saved);
        // One further: at the very end of a file its name would still be given.
        let current = self.query("SELECT pg_walfile_name(pg_current_wal_lsn() + 1)").await?.concat().concat();
        let now = number(&current).ok_or_else(|| io::Error::other("PostgreSQL names a file otherwise"))?;
        let dir = self.data().join("pg_wal");
        let names = fs::read_dir(&dir)?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        let log = |name: String| {
            let path = dir.join(&name);
            if let Some(timeline) = name.strip_suffix(".history") {
                return Some(Log { name: format!("{timeline}_history"), from: now, to: now, path });
            }
            let from = number(&name).filter(|from| *from < now)?;
            Some(Log { name, from, to: from + 1, path })
        };
        let mut logs: Vec<Log> = names.filter_map(log).collect();
        logs.sort_by(|a, b| (a.from, &a.name).cmp(&(b.from, &b.name)));
        Ok(logs)
    }

    pub(super) async fn read_all(&self, to: Stdio) -> io::Result<()> {
        let backup = format!(
            "{} --host=/data/run --username={ADMIN} --no-password --format=tar --wal-method=fetch --checkpoint=fast \
             --pgdata=- | zstd -qc",
            program("pg_basebackup")
        );
        self.site.shell(&backup, (Stdio::null(), to)).await
    }

    pub(super) async fn unpack_all(&self, from: Stdio) -> io::Result<()> {
        for old in ["new", "pg"] {
            let _ = fs::remove_dir_all(self.site.data.join(old));
        }
        let unpack = "mkdir --mode=700 /data/new && zstd -dqc | tar --extract --directory=/data/new";
        self.site.shell(unpack, (from, Stdio::null())).await?;
        fs::rename(self.site.data.join("new"), self.data())
    }

    pub(super) async fn recover_to(&self, how: &Recovery) -> io::Result<()> {
        let aside = how.aside.first().and_then(|name| u32::from_str_radix(name.get(..8)?, 16).ok());
        let replay = self.replay((how.to, aside)).await;
        match replay {
            // Nothing was written after that time: all there is, is what was asked for.
            Err(error) if error.to_string().contains("before configured recovery target") => {
                self.replay((None, None)).await?
            }
            replay => replay?,
        }
        let (name, password) = (escape_identifier(ADMIN), escape_literal(&how.password));
        self.query(&format!("ALTER ROLE {name} PASSWORD {password}")).await?;
        self.stop().await?;
        fs::write(self.data().join("postgresql.auto.conf"), "")
    }

    pub(super) async fn check_all(&self) -> io::Result<()> {
        let nothing = || (Stdio::null(), Stdio::null());
        let sums = format!("{} --check --pgdata=/data/pg", program("pg_checksums"));
        self.site.shell(&sums, nothing()).await?;
        self.start(Mode::Primary).await?;
        let tables = format!(
            "PGOPTIONS=--synchronous_commit=local {} --all --install-missing --host=/data/run --username={ADMIN} --no-password",
            program("pg_amcheck")
        );
        self.site.shell(&tables, nothing()).await?;
        self.stop().await
    }

    /// Applies the log, and takes writes.
    async fn replay(&self, (to, timeline): (Option<Timestamp>, Option<u32>)) -> io::Result<()> {
        let until = to.map(|to| {
            let at = OffsetDateTime::from_unix_timestamp_nanos(i128::from(to.0) * 1_000_000).ok()?;
            // It knows no letters for zones while it starts.
            let at = at.format(&Rfc3339).ok()?.replace('Z', "+00");
            Some(format!("recovery_target_time = '{at}'\n"))
        });
        let until = match until {
            Some(until) => until.ok_or_else(|| io::Error::other("there is no such time"))?,
            None => String::new(),
        };
        // Otherwise it would go on where the later primaries went.
        let timeline = timeline.map(|number| format!("recovery_target_timeline = '{number}'\n"));
        let until = until + &timeline.unwrap_or_default();
        let settings = format!(
            "restore_command = 'f=%f; zstd -dqf \"/data/restore/$(echo $f | tr . _).zst\" -o \"%p\"'\n\
             recovery_target_action = 'promote'\n{until}"
        );
        fs::write(self.data().join("postgresql.auto.conf"), settings)?;
        let signal = self.data().join("recovery.signal");
        fs::write(&signal, "")?;
        self.site.own(&signal)?;
        self.start(Mode::Primary).await?;
        while self.look().await.map_or(true, |seen| seen.is_replica) {
            if !self.is_running() {
                return Err(self.last_words());
            }
            sleep(LOOK_EVERY).await;
        }
        Ok(())
    }
}
