//! Clock faults: `scpd` runs with libfaketime, which adds an offset from a file to the wall clock.
//!
//! Only the wall clock is shifted. The monotonic clock, which timers and elections use, belongs to the kernel: no administrator
//! or NTP server changes it.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use anyhow::{Context, Result};
use rustls::{pki_types::UnixTime, time_provider::TimeProvider};

/// Path of the library in Debian's package `libfaketime`.
const LIBRARY: &str = "/usr/lib/x86_64-linux-gnu/faketime/libfaketimeMT.so.1";

/// All clocks of a run, that of the clients included.
#[derive(Debug)]
pub struct Clocks {
    dir: PathBuf,
    clients: Arc<ClientClock>,
}

impl Clocks {
    /// Creates clocks without an offset, whose files are in `dir`.
    pub fn new(dir: &Path) -> Self {
        Self { dir: dir.into(), clients: Arc::default() }
    }

    fn file(&self, server: &str) -> PathBuf {
        self.dir.join(format!("{server}.clock"))
    }

    /// Makes `command` run with the server's clock.
    pub fn govern(&self, server: &str, command: &mut Command) -> Result<()> {
        let file = self.file(server);
        if !file.exists() {
            self.shift(server, 0)?;
        }
        command.env("LD_PRELOAD", LIBRARY).env("FAKETIME_TIMESTAMP_FILE", file);
        command.env("FAKETIME_NO_CACHE", "1").env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        Ok(())
    }

    /// Sets the server's clock `seconds` ahead of this machine's.
    pub fn shift(&self, server: &str, seconds: i64) -> Result<()> {
        let (file, new) = (self.file(server), self.file(&format!("{server}.new")));
        // Replace the file atomically: libfaketime reads it at each clock reading.
        fs::write(&new, format!("{seconds:+}\n"))
            .and_then(|()| fs::rename(&new, &file))
            .with_context(|| format!("{} cannot be written", file.display()))
    }

    /// The clock with which clients validate certificates.
    pub fn of_clients(&self) -> Arc<ClientClock> {
        self.clients.clone()
    }
}

/// The clients' wall clock, which is shifted when all servers' clocks are.
#[derive(Debug, Default)]
pub struct ClientClock {
    ahead_s: AtomicI64,
}

impl ClientClock {
    pub fn shift(&self, seconds: i64) {
        self.ahead_s.store(seconds, Ordering::Relaxed);
    }
}

impl TimeProvider for ClientClock {
    #[allow(clippy::disallowed_methods)] // Real processes are judged by real time.
    fn current_time(&self) -> Option<UnixTime> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).ok()?;
        let seconds = now.as_secs().checked_add_signed(self.ahead_s.load(Ordering::Relaxed))?;
        Some(UnixTime::since_unix_epoch(Duration::from_secs(seconds)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_follows_the_clock_that_is_moved_under_it() {
        let dir = std::env::temp_dir().join(format!("scp-chaos-clocks-{}", std::process::id()));
        fs::create_dir_all(&dir).expect("writable");

        let clocks = Clocks::new(&dir);
        let year = || {
            let mut date = Command::new("date");
            date.args(["-u", "+%s"]);
            clocks.govern("n1", &mut date).expect("writable");
            let printed = scp_servers::output(&mut date).expect("date runs");
            printed.trim().parse::<i64>().expect("a number")
        };

        let real = clocks.of_clients().current_time().expect("after 1970").as_secs().cast_signed();
        assert!((year() - real).abs() < 60);

        clocks.shift("n1", 86_400 * 400).expect("writable");
        assert!((year() - real - 86_400 * 400).abs() < 60);

        clocks.shift("n1", -86_400).expect("writable");
        assert!((year() - real + 86_400).abs() < 60);
        fs::remove_dir_all(&dir).expect("it is ours");
    }
}
