//! Processes under test: their ports and resource usage.

use std::{
    fs,
    net::{SocketAddr, TcpListener, UdpSocket},
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Result, ensure};
pub use scp_servers::Process;
use scp_servers::{LoopbackNode, Signal};

pub fn cpu_time(process: &Process) -> Duration {
    cpu_of(&process.pid().to_string())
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

/// Starts an `scpd` that logs only warnings, in a zone of its own.
pub fn start_node(
    scpd: &Path,
    dir: &Path,
    number: usize,
    mesh_port: u16,
    api_port: u16,
) -> Result<LoopbackNode> {
    let mut command = Command::new(scpd);
    command.args([
        format!("--mesh-port={mesh_port}"),
        format!("--api-port={api_port}"),
        format!("--zone=z{number}"),
    ]);
    command.env("SCPD_LOG", "warn,openraft=error").env("NO_COLOR", "1");
    LoopbackNode::start(command, dir, "127.0.0.1", number)
}

/// Finds ports that are currently free for TCP and UDP. They are not reserved, so a server fails to start if
/// another process takes one first.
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

/// Starts a lowest-priority busy loop, which keeps a CPU core from sleeping.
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
