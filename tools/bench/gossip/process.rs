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

/// Killed when it is dropped.
pub struct Process {
    child: Child,
    stdin: ChildStdin,
}

impl Process {
    /// Each line goes to `heard` with the moment at which it was read, on a thread of its own.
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

    /// Writes a line to it. A process that was killed does not read it.
    pub fn send_line(&mut self, line: &str) {
        let _ = self.stdin.write_all(format!("{line}\n").as_bytes());
    }

    pub fn signal(&self, signal: Signal) -> Result<()> {
        let pid = i32::try_from(self.child.id()).ok().and_then(Pid::from_raw);
        rustix::process::kill_process(pid.context("a pid is a positive i32")?, signal)?;
        Ok(())
    }

    /// As `kill -9`, and gone when this returns.
    pub fn kill(&mut self) {
        // It may have ended by itself.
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

    /// Memory that is in RAM, in KiB.
    pub fn memory_kib(&self) -> u64 {
        memory_kib(self.child.id(), "VmRSS").unwrap_or_default()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
