//! Processes under test: their resource usage and termination.

use std::{
    fs::{self, File},
    net::{SocketAddr, TcpListener, UdpSocket},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    process::{Pid, PidfdFlags, Signal, kill_process, pidfd_open},
};

/// How long a process may take to end.
const END_MAX: Timespec = Timespec { tv_sec: 10, tv_nsec: 0 };

/// One process and its log; ended when it is dropped.
pub struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    pub fn spawn(command: &mut Command, log: &Path) -> Result<Self> {
        let file = File::options().create(true).append(true).open(log)?;
        command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file);
        let name = command.get_program().to_string_lossy().into_owned();
        let child = command.spawn().with_context(|| format!("{name} cannot be started"))?;
        Ok(Self { child, log: log.into() })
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
    pub fn end(&mut self, signal: Signal) -> Result<()> {
        self.signal(signal)?;
        self.child.wait()?;
        Ok(())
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

    pub fn cpu(&self) -> Duration {
        cpu_of(&self.pid().to_string())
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

/// CPU time of a process so far, all threads; `self` for this one.
pub fn cpu_of(pid: &str) -> Duration {
    cpu(&fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default()).unwrap_or_default()
}

/// User and system time from `/proc/PID/stat`: fields 14 and 15. The name of the process, in parentheses,
/// may hold anything.
fn cpu(stat: &str) -> Option<Duration> {
    // `/proc` counts in hundredths of a second, regardless of the kernel's tick rate.
    const TICK_MS: u64 = 10;
    let (_, fields) = stat.rsplit_once(") ")?;
    let mut ticks = fields.split(' ').skip(11).map(str::parse::<u64>);
    Some(Duration::from_millis((ticks.next()?.ok()? + ticks.next()?.ok()?) * TICK_MS))
}

/// A field of `/proc/PID/status`, such as `VmRSS`.
pub fn memory_kib(pid: u32, field: &str) -> Option<u64> {
    kib(&fs::read_to_string(format!("/proc/{pid}/status")).ok()?, field)
}

fn kib(status: &str, field: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'))?;
    line.split_whitespace().next()?.parse().ok()
}

/// The flags of an `scpd` on the loopback that runs no VMs.
pub fn scpd_flags(number: usize, data: &Path, socket: &Path, mesh_port: u16, api_port: u16) -> Vec<String> {
    vec![
        format!("--data-dir={}", data.display()),
        format!("--socket={}", socket.display()),
        "--listen=127.0.0.1".into(),
        format!("--mesh-port={mesh_port}"),
        format!("--api-port={api_port}"),
        format!("--name=n{number}"),
        format!("--zone=z{number}"),
        "--accelerator=none".into(),
    ]
}

/// Ports that are free now, for TCP and UDP; another process may be faster, then the start fails.
pub fn free_ports(count: usize) -> Result<Vec<u16>> {
    let mut held = Vec::new();
    while held.len() < count {
        let tcp = TcpListener::bind("127.0.0.1:0")?;
        let port = tcp.local_addr()?.port();
        if let Ok(udp) = UdpSocket::bind(SocketAddr::from(([127, 0, 0, 1], port))) {
            held.push((port, tcp, udp));
        }
    }
    Ok(held.iter().map(|(port, ..)| *port).collect())
}

/// A process that keeps a core awake, and yields to everything else.
pub fn spinner() -> Result<Process> {
    let mut command = Command::new("nice");
    command.args(["-n", "19", "sh", "-c", "while :; do :; done"]);
    Process::spawn(&mut command, Path::new("/dev/null"))
}

/// Counts the syncs of some processes until `end` is called.
pub struct Syncs {
    strace: Process,
    report: PathBuf,
}

impl Syncs {
    pub fn count(pids: &[u32], dir: &Path) -> Result<Self> {
        let report = dir.join("syncs");
        let mut command = Command::new("strace");
        command.args(["-f", "-q", "-e", "trace=fdatasync,fsync,sync_file_range,msync", "-o"]).arg(&report);
        pids.iter().for_each(|pid| {
            command.args(["-p", &pid.to_string()]);
        });
        Ok(Self { strace: Process::spawn(&mut command, &dir.join("strace.log"))?, report })
    }

    /// Stops counting, and returns the number of successful `fsync` and `fdatasync` calls.
    pub fn end(self) -> Result<usize> {
        let mut strace = self.strace;
        strace.end(Signal::INT)?;
        let text = fs::read_to_string(&self.report)?;
        ensure!(!text.is_empty(), "strace saw nothing: {}", strace.log_end());
        let is_sync = |line: &&str| {
            (line.contains("fdatasync") || line.contains("fsync")) && line.trim_end().ends_with("= 0")
        };
        Ok(text.lines().filter(is_sync).count())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processor_time_and_memory_are_parsed() {
        let stat = "42 (a) b) S 1 42 42 0 -1 4194560 1 0 0 0 150 25 0 0 20 0 4 0 100 1000 10";
        assert_eq!(cpu(stat), Some(Duration::from_millis(1_750)));
        let status = "VmHWM:\t 9 kB\nVmRSS:\t   3072 kB\nRssAnon:\t    2048 kB\n";
        assert_eq!([kib(status, "VmRSS"), kib(status, "RssAnon")], [Some(3072), Some(2048)]);
    }
}
