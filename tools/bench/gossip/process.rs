//! One process under test: its output lines, resource usage and termination.

use std::{
    io::{BufRead, BufReader, Write},
    process::{Child, ChildStdin, Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal};
use scp_bench::process::{cpu_of, memory_kib};
use tokio::time::Instant;

/// A child process, which is killed on drop.
pub struct Process {
    child: Child,
    stdin: ChildStdin,
}

impl Process {
    /// Starts a process. A separate thread passes each output line to `heard`, with the time at which it was read.
    pub fn spawn(
        command: &mut Command,
        heard: impl Fn(Instant, &str) -> bool + Send + 'static,
    ) -> Result<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = command.spawn().with_context(|| format!("{command:?} cannot be started"))?;
        let stdin = child.stdin.take().context("stdin is a pipe")?;

        let mut lines = BufReader::new(child.stdout.take().context("stdout is a pipe")?);
        std::thread::Builder::new().stack_size(256 << 10).spawn(move || {
            let mut line = String::new();
            while lines.read_line(&mut line).is_ok_and(|bytes| bytes > 0) {
                if !heard(Instant::now(), line.trim_end()) {
                    return;
                }
                line.clear();
            }
        })?;
        Ok(Self { child, stdin })
    }

    /// Writes a line to the process's stdin. Has no effect on a killed process.
    pub fn send_line(&mut self, line: &str) {
        let _ = self.stdin.write_all(format!("{line}\n").as_bytes());
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        rustix::process::kill_process(pid.context("a pid is a positive i32")?, signal)?;
        Ok(())
    }

    /// Sends SIGKILL, and waits for the process to exit.
    pub fn kill(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    pub fn is_running(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// CPU time so far, of all threads.
    pub fn cpu(&self) -> Duration {
        cpu_of(&self.child.id().to_string())
    }

    /// Resident memory, in KiB.
    pub fn memory_kib(&self) -> u64 {
        memory_kib(self.child.id(), "VmRSS").unwrap_or_default()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
