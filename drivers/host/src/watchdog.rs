//! Tells a hung process from a busy one.
//!
//! The caller sends the process a real request about once a second and reports the outcome. A process that does not answer
//! is *busy* while it uses the CPU, waits for the CPU, or waits for a disk. Otherwise it is stopped or deadlocked. Failed
//! probes are counted, not seconds, so a server that was suspended as a whole kills nothing when it resumes.
//!
//! On an overloaded server the caller itself may be too slow for its probe, so only a stopped process counts as idle there.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use rustix::process::Pid;
use tokio::time::Instant;

use crate::{patience, process};

/// How long a probe may take, and the time from one probe to the next.
pub const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The probe interval for a volume's or share's process that has answered its last probe. It is longer,
/// because a server has hundreds of them.
pub const HEALTHY_PROBE_INTERVAL: Duration = Duration::from_secs(3);
/// Number of consecutive failed probes after which an idle process counts as hung. For a recovery within 15
/// s, that leaves more than half of the time to replace the process.
pub const IDLE_PROBES_MAX: u32 = 5;
/// Number of consecutive failed probes after which a busy process counts as being in an endless loop.
const BUSY_PROBES_MAX: u32 = 120;

/// Paces the probes of a group of processes, and counts those that fail.
#[derive(Debug, Default)]
pub struct Watchdog {
    /// The processes that have failed their last probe, by their pid files.
    silent: BTreeMap<PathBuf, (Pid, Silence)>,
    round_started_at: Option<Instant>,
}

impl Watchdog {
    /// Starts a round of probes and returns true, unless the last round started less than `interval` ago.
    pub fn start_round(&mut self, interval: Duration) -> bool {
        let is_due = self.round_started_at.is_none_or(|at| at.elapsed() >= interval);
        if is_due {
            self.round_started_at = Some(Instant::now());
        }
        is_due
    }

    /// Whether the process has failed its last probe.
    pub fn suspects(&self, pid_file: &Path) -> bool {
        self.silent.contains_key(pid_file)
    }

    /// Records the outcome of a probe. Returns whether the process is hung and must be killed.
    pub fn is_hung(&mut self, pid_file: &Path, has_answered: bool) -> bool {
        let before = self.silent.remove(pid_file);
        if has_answered {
            return false;
        }

        let Some(pid) = process::find(pid_file) else { return false };
        let mut silence =
            before.filter(|(known, _)| *known == pid).map(|(_, silence)| silence).unwrap_or_default();
        let is_hung = silence.is_hung(activity(pid, patience::is_overloaded));
        self.silent.insert(pid_file.to_owned(), (pid, silence));
        is_hung
    }
}

/// The probes that one process has failed in a row. It does no I/O, so that the simulator runs it too.
#[derive(Debug, Default)]
pub struct Silence {
    cpu_ticks: Option<u64>,
    probes: u32,
    idle_probes: u32,
}

impl Silence {
    /// Records another failed probe. Returns whether the process is hung.
    pub fn is_hung(&mut self, activity: Activity) -> bool {
        let before = self.cpu_ticks.replace(activity.cpu_ticks);
        let before = if scp_mutant::on("stopped-taken-for-busy") { Some(0) } else { before };
        let is_waiting = activity.is_waiting && !scp_mutant::on("busy-taken-for-hung");
        let is_busy = is_waiting || before.is_some_and(|before| before != activity.cpu_ticks);
        self.probes += 1;
        self.idle_probes = if is_busy { 0 } else { self.idle_probes + 1 };
        self.idle_probes >= IDLE_PROBES_MAX || self.probes >= BUSY_PROBES_MAX
    }
}

/// What the kernel reports about a process.
#[derive(Clone, Copy, Default)]
pub struct Activity {
    pub cpu_ticks: u64,
    /// A thread is runnable, or waits for a disk.
    pub is_waiting: bool,
}

fn activity(pid: Pid, is_overloaded: fn() -> bool) -> Activity {
    let mut activity = Activity::default();
    let mut is_stopped = false;
    for thread in fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero())).into_iter().flatten().flatten()
    {
        let stat = fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        let Some((_, fields)) = stat.rsplit_once(") ") else { continue };
        activity.is_waiting |= fields.starts_with(['R', 'D']);
        is_stopped |= fields.starts_with('T');
        // utime and stime, fields 14 and 15 in proc(5).
        let times = fields.split(' ').skip(11).take(2).filter_map(|ticks| ticks.parse::<u64>().ok());
        activity.cpu_ticks += times.sum::<u64>();
    }

    activity.is_waiting |= !is_stopped && is_overloaded();
    activity
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use rustix::process::{Signal, kill_process};

    use super::*;

    #[tokio::test]
    async fn a_sleeping_process_is_not_idle_on_an_overloaded_server() {
        let dir = tempfile::tempdir().unwrap();
        let [file, log] = ["pid", "log"].map(|name| dir.path().join(name));
        process::start(Command::new("sleep").arg("60"), &file, &log).unwrap();

        let pid = process::find(&file).unwrap();
        while activity(pid, || false).is_waiting {
            tokio::task::yield_now().await;
        }

        let is_waiting = activity(pid, || true).is_waiting;
        process::kill(&file).await.unwrap();
        assert!(is_waiting);
    }

    #[tokio::test]
    async fn a_stopped_process_is_hung_and_a_busy_one_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let [file, log] = ["pid", "log"].map(|name| dir.path().join(name));
        process::start(Command::new("sha256sum").arg("/dev/zero"), &file, &log).unwrap();

        let pid = process::find(&file).unwrap();
        while activity(pid, || false).cpu_ticks < 2 {
            tokio::task::yield_now().await;
        }

        let mut watchdog = Watchdog::default();
        let mut probes_until_hung = || {
            assert!(!watchdog.is_hung(&file, true));
            (1..).find(|_| watchdog.is_hung(&file, false))
        };
        let busy = probes_until_hung();
        kill_process(pid, Signal::STOP).unwrap();

        while activity(pid, || true).is_waiting {
            tokio::task::yield_now().await;
        }

        let stopped = probes_until_hung();
        process::kill(&file).await.unwrap();
        assert_eq!((busy, stopped), (Some(BUSY_PROBES_MAX), Some(IDLE_PROBES_MAX)));
    }
}
