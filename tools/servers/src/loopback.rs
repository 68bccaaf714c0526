//! Daemons as plain child processes, for tests and benchmarks that need neither root nor namespaces.

use std::{
    fs,
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus},
};

use anyhow::{Context, Result, ensure};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open},
};

use crate::{SOON, command::spawn_logged, wait_until};

/// How long a process may take to end.
const END_MAX: Timespec = Timespec { tv_sec: 10, tv_nsec: 0 };

/// One process and its log; ended when it is dropped.
pub struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    pub fn spawn(command: &mut Command, log: &Path) -> Result<Self> {
        Ok(Self { child: spawn_logged(command, log)?, log: log.into() })
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    fn number(&self) -> Result<Pid> {
        i32::try_from(self.pid()).ok().and_then(Pid::from_raw).context("a pid is a positive i32")
    }

    fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(self.number()?, signal)?)
    }

    /// Waits for the process to exit, for at most `limit`.
    fn ends_within(&self, limit: Timespec) -> Result<()> {
        let process = pidfd_open(self.number()?, PidfdFlags::empty())?;
        poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&limit))?;
        Ok(())
    }

    /// Sends a signal, and waits until the process has ended.
    pub fn end(&mut self, signal: Signal) -> Result<ExitStatus> {
        self.signal(signal)?;
        Ok(self.child.wait()?)
    }

    pub fn try_wait(&mut self) -> Result<Option<ExitStatus>> {
        Ok(self.child.try_wait()?)
    }

    /// Sends SIGKILL, and waits for the process to exit.
    pub fn kill(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Returns the end of the process's log, for error messages.
    pub fn log_end(&self) -> String {
        let text = fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<_> = text.lines().collect();
        lines[lines.len().saturating_sub(15)..].join("\n")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Signal only a running process, because the pid of one that has exited may be reused.
        if matches!(self.child.try_wait(), Ok(None)) && self.signal(Signal::TERM).is_ok() {
            // Ignore a timeout: the process is then killed.
            let _ = self.ends_within(END_MAX);
        }
        self.kill();
    }
}

/// An `scpd` on a loopback address that runs no VMs. Dropping it kills the process.
pub struct LoopbackNode {
    pub process: Process,
    pub socket: PathBuf,
    pub data_dir: PathBuf,
    command: Command,
}

impl LoopbackNode {
    /// Starts node `number` with its data, socket and `scpd.log` in `dir`, and blocks until it listens. `command` has the
    /// program, and any further flags and variables.
    pub fn start(mut command: Command, dir: &Path, address: &str, number: usize) -> Result<Self> {
        fs::create_dir_all(dir)?;
        let (socket, data_dir) = (dir.join("sock"), dir.join("data"));
        command.arg("--data-dir").arg(&data_dir).arg("--socket").arg(&socket);
        command.args(["--listen", address, "--name", &format!("n{number}"), "--accelerator", "none"]);

        let mut process = Process::spawn(&mut command, &dir.join("scpd.log"))?;
        let started = wait_until(SOON, || {
            let is_up = UnixStream::connect(&socket).is_ok();
            (is_up || !matches!(process.try_wait(), Ok(None))).then_some(is_up)
        });
        ensure!(started == Some(true), "scpd does not come up. The end of its log:\n{}", process.log_end());
        Ok(Self { process, socket, data_dir, command })
    }

    /// Restarts the node after its process has exited, without waiting for it to be ready.
    pub fn restart(&mut self) -> Result<()> {
        // Remove a killed process's socket, which would be mistaken for the new one's.
        let _ = fs::remove_file(&self.socket);
        self.process = Process::spawn(&mut self.command, &self.process.log)?;
        Ok(())
    }
}

impl Drop for LoopbackNode {
    fn drop(&mut self) {
        self.process.kill();
    }
}
