//! Keeps a long-lived process running, across restarts and upgrades of `scpd`.
//!
//! ```text
//!  absent ──start──▶ starting ──answers──▶ ready ──ends, hangs, or is outdated──▶ absent
//! ```
//! The only records are `NAME.pid` and `NAME.log`, so a new `scpd` adopts the process. The supervisor has no task of its own:
//! the driver calls it whenever it reconciles, and the agent or the service repeats a failed start. The driver supplies the
//! probe and the time limits, and decides when a replacement is safe.

use std::{
    fs, io,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::Errno,
    process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open},
};
use tokio::{net::UnixStream, time::sleep};

use crate::{process, watchdog::Watchdog};

/// The process that a pid file names, whether or not it runs.
pub struct Supervised {
    pid_file: PathBuf,
}

impl Supervised {
    pub fn at(pid_file: PathBuf) -> Self {
        Self { pid_file }
    }

    /// Returns `None` if the process is not running.
    pub fn pid(&self) -> Option<Pid> {
        process::find(&self.pid_file)
    }

    pub fn log(&self) -> PathBuf {
        self.pid_file.with_extension("log")
    }

    /// The last log line, for error messages: a failing process usually logs the cause last.
    pub fn last_log_line(&self) -> String {
        let log = fs::read(self.log()).unwrap_or_default();
        String::from_utf8_lossy(&log).lines().last().unwrap_or("the process logged nothing").to_owned()
    }

    /// Whether the process runs, and an upgrade has replaced `program` since it started.
    pub fn is_outdated(&self, program: &Path) -> bool {
        self.pid().is_some_and(|pid| process::is_outdated(pid, program))
    }

    /// Starts the process. Only the program and the arguments of `command` are used.
    pub fn start(&self, command: &Command) -> io::Result<()> {
        self.start_holding(command, None)
    }

    /// Like [`Self::start`], and the process inherits the descriptor `held`.
    pub fn start_holding(&self, command: &Command, held: Option<OwnedFd>) -> io::Result<()> {
        process::start_holding(command, &self.pid_file, &self.log(), held)
    }

    /// Adopts a daemon that has forked into the background. The caller has checked that `pid` is that daemon.
    pub fn adopt(&self, pid: Pid) -> io::Result<()> {
        if self.pid() == Some(pid) {
            return Ok(());
        }
        process::note(pid.as_raw_nonzero().get().unsigned_abs(), &self.pid_file)
    }

    /// Adopts a process that runs `command`, and kills one with an earlier program or other arguments. Returns whether the
    /// process was adopted; otherwise the caller starts it.
    pub async fn adopt_or_kill(&self, command: &Command) -> io::Result<bool> {
        if process::runs(&self.pid_file, command) {
            return Ok(true);
        }
        self.kill().await.map(|()| false)
    }

    /// Repeats `probe` until it has an answer. Fails with the last log line if the process ends first. The caller sets the
    /// time limit.
    pub async fn until_ready<T, F>(&self, interval: Duration, probe: impl Fn() -> F) -> io::Result<T>
    where
        F: Future<Output = Option<T>>,
    {
        loop {
            if let Some(answer) = probe().await {
                return Ok(answer);
            }
            if self.pid().is_none() {
                return Err(io::Error::other(self.last_log_line()));
            }
            sleep(interval).await;
        }
    }

    /// [`Self::until_ready`] for a process that is ready when `socket` accepts connections.
    pub async fn until_listening(&self, interval: Duration, socket: &Path) -> io::Result<()> {
        self.until_ready(interval, || async { UnixStream::connect(socket).await.ok() }).await.map(drop)
    }

    /// Records the outcome of a probe, and returns whether the process was killed as hung. It does not wait: a process whose
    /// disk hangs takes long to end, and others must still be probed.
    pub fn kill_if_hung(&self, watchdog: &mut Watchdog, has_answered: bool) -> bool {
        let is_hung = watchdog.is_hung(&self.pid_file, has_answered);
        if is_hung {
            process::signal_kill(&self.pid_file);
        }
        is_hung
    }

    /// Kills the process, and waits until it is gone.
    pub async fn kill(&self) -> io::Result<()> {
        process::kill(&self.pid_file).await
    }

    /// Sends a signal, if the process runs.
    pub fn signal(&self, signal: Signal) {
        if let Some(pid) = self.pid() {
            // Ignore the error: the process may just have exited.
            let _ = kill_process(pid, signal);
        }
    }

    /// Sends SIGTERM and then SIGKILL, and blocks for at most `limit` after each. For threads without a runtime.
    pub fn stop_blocking(&self, limit: Duration) -> io::Result<()> {
        let Some(pid) = self.pid() else { return Ok(()) };
        let handle = match pidfd_open(pid, PidfdFlags::empty()) {
            Err(Errno::SRCH) => return Ok(()),
            handle => handle?,
        };

        let limit = Timespec::try_from(limit).expect("a limit of seconds fits");
        for signal in [Signal::TERM, Signal::KILL] {
            self.signal(signal);
            if poll(&mut [PollFd::new(&handle, PollFlags::IN)], Some(&limit))? > 0 {
                return Ok(());
            }
        }

        Err(Errno::TIMEDOUT.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn another_command_replaces_a_process_and_a_failed_start_reports_its_cause() {
        let (dir, interval) = (tempfile::tempdir().unwrap(), Duration::from_millis(2));
        let daemon = Supervised::at(dir.path().join("daemon.pid"));
        let [mut old, mut new] = ["sleep", "sh"].map(Command::new);
        daemon.start(old.arg("600")).unwrap();

        let runs = || async { process::runs(&daemon.pid_file, &old).then_some(()) };
        daemon.until_ready(interval, runs).await.unwrap();
        assert!(daemon.adopt_or_kill(&old).await.unwrap());
        assert!(!daemon.adopt_or_kill(new.args(["-c", "echo starting; echo no port"])).await.unwrap());
        assert_eq!(daemon.pid(), None);

        daemon.start(&new).unwrap();
        let error = daemon.until_listening(interval, &dir.path().join("socket")).await.unwrap_err();
        assert_eq!(error.to_string(), "no port");
    }
}
