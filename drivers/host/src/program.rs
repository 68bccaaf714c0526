//! Runs a program to its end, always with a [`Limit`]. Daemons are started by [`crate::supervisor`].
//!
//! At its limit, the program is killed with all its descendants, and the error has the kind `TimedOut`.

use std::{
    fs, io,
    process::{Output, Stdio},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use tokio::process::{Child, Command};

/// Maximum number of consecutive periods in which a program may only wait for its disk, as in one `fsync` of
/// gigabytes.
const DISK_WAITS_MAX: u32 = 12;
/// Interval between the checks of [`while_working`]. Most work ends before the first one.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum I/O or processor time that [`while_working`] counts as progress.
const WORK_MIN: Work = Work { bytes: 16 << 10, ticks: 300 };
/// [`while_computing`] counts processes as idle if they use less than 1/`IDLE_DIVISOR` of a core.
const IDLE_DIVISOR: u32 = 1000;

#[derive(Debug, Clone, Copy)]
pub enum Limit {
    /// The program ends within this time.
    Deadline(Duration),
    /// The program may take any time, but it or a descendant reads, writes or computes in each period of this length.
    Stall(Duration),
}

impl Limit {
    /// The limit for a program that does its own I/O or computation. A client that waits for a server looks
    /// stalled, so the server's progress must be checked instead.
    pub const PROGRESS: Self = Self::Stall(Duration::from_secs(300));

    fn period(self) -> Duration {
        let (Self::Deadline(period) | Self::Stall(period)) = self;
        period
    }
}

/// Returns the standard output. An error has the program's own message. Dropping the future kills the program.
pub async fn run(command: &mut Command) -> io::Result<String> {
    let result = output(command.kill_on_drop(true), Limit::PROGRESS).await;
    text(command.as_std(), result)
}

/// Runs the program without input, and captures what it prints.
pub async fn output(command: &mut Command, limit: Limit) -> io::Result<Output> {
    wait(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?, limit).await
}

/// Waits for a program, and captures those of its outputs that are pipes.
pub async fn wait(child: Child, limit: Limit) -> io::Result<Output> {
    let mut watch = Watch::new(Children::Only(child.id().unwrap_or_default()), limit);
    let mut ended = std::pin::pin!(child.wait_with_output());
    loop {
        match tokio::time::timeout(limit.period(), &mut ended).await {
            Ok(output) => return output,
            Err(_) => watch.end_period()?,
        }
    }
}

/// Waits for `result`, or returns `None` when the process `pid` has made no progress for `stall_max`. Without a
/// process, `stall_max` is a deadline. The caller kills the program.
///
/// Unlike [`Limit::Stall`], this suits a program that does a little work even while it is idle, as restic does.
pub async fn while_working<F: Future>(pid: Option<u32>, stall_max: Duration, result: F) -> Option<F::Output> {
    let mut before = Work::default();
    let has_worked = move || {
        let now = pid.and_then(Process::read).map(|process| process.work()).unwrap_or_default();
        let has_worked =
            now.bytes >= before.bytes + WORK_MIN.bytes || now.ticks >= before.ticks + WORK_MIN.ticks;
        if has_worked {
            before = now;
        }
        has_worked
    };
    until_stalled(CHECK_INTERVAL, stall_max, has_worked, result).await
}

/// Like [`while_working`], for the processes of a sandbox, whose cgroup counts their `cpu_time`.
pub async fn while_computing<F: Future>(
    cpu_time: impl Fn() -> Duration,
    stall_max: Duration,
    result: F,
) -> Option<F::Output> {
    let mut before = cpu_time();
    let has_worked = move || {
        let now = cpu_time();
        let used = now.saturating_sub(before);
        before = now;
        used >= stall_max / IDLE_DIVISOR
    };
    until_stalled(stall_max, stall_max, has_worked, result).await
}

async fn until_stalled<F: Future>(
    interval: Duration,
    stall_max: Duration,
    mut has_worked: impl FnMut() -> bool,
    result: F,
) -> Option<F::Output> {
    let mut result = std::pin::pin!(result);
    let mut idle = Duration::ZERO;
    while idle < stall_max {
        if let Ok(result) = tokio::time::timeout(interval, &mut result).await {
            return Some(result);
        }
        idle = if has_worked() { Duration::ZERO } else { idle + interval };
    }

    None
}

/// Blocking variants of these functions, for threads without a runtime. The program starts in the calling
/// thread's namespaces.
pub mod blocking {
    use std::{
        io,
        process::{Child, Command, Output, Stdio},
        sync::mpsc::{self, RecvTimeoutError},
    };

    use super::{Children, Limit, Process, Watch, text};

    pub fn run(command: &mut Command) -> io::Result<String> {
        let result = output(command, Limit::PROGRESS);
        text(command, result)
    }

    pub fn output(command: &mut Command, limit: Limit) -> io::Result<Output> {
        wait(command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?, limit)
    }

    pub fn wait(child: Child, limit: Limit) -> io::Result<Output> {
        let mut watch = Watch::new(Children::Only(child.id()), limit);
        let (done, ended) = mpsc::channel();
        std::thread::Builder::new().spawn(move || drop(done.send(child.wait_with_output())))?;
        loop {
            match ended.recv_timeout(limit.period()) {
                Ok(output) => return output,
                Err(RecvTimeoutError::Timeout) => watch.end_period()?,
                Err(error @ RecvTimeoutError::Disconnected) => return Err(io::Error::other(error)),
            }
        }
    }

    /// Runs `work`, which starts programs itself and blocks on their pipes. The limit applies jointly to all
    /// programs that this process starts meanwhile, so a daemon must not use it. Returns the result of `work`,
    /// and the reason if programs were killed.
    pub fn with_limit<T>(limit: Limit, work: impl FnOnce() -> T) -> (T, Option<io::Error>) {
        // Exclude the children that already exist. A process can inherit some from its shell, as with `2> >(tee log)`.
        let earlier =
            Process::family(&Children::Except(Vec::new())).iter().map(|process| process.pid).collect();
        let mut watch = Watch::new(Children::Except(earlier), limit);

        std::thread::scope(|scope| {
            let (running, ended) = mpsc::channel::<()>();
            let watcher = scope.spawn(move || {
                let mut killed: Option<io::Error> = None;
                // Keep watching after a kill, because `work` may start further programs to clean up.
                while ended.recv_timeout(limit.period()) == Err(RecvTimeoutError::Timeout) {
                    if let Err(error) = watch.end_period() {
                        killed = killed.or(Some(error));
                    }
                }
                killed
            });

            let result = work();
            drop(running);
            (result, watcher.join().expect("watching does not panic"))
        })
    }
}

fn text(command: &std::process::Command, result: io::Result<Output>) -> io::Result<String> {
    let program = command.get_program().display();
    let output =
        result.map_err(|error| io::Error::new(error.kind(), format!("cannot run {program}: {error}")))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }

    let message = String::from_utf8_lossy(&output.stderr).split_whitespace().collect::<Vec<_>>().join(" ");
    Err(io::Error::other(format!("{program} failed ({}): {message}", output.status)))
}

/// The I/O and CPU time of a process so far, including those of the children that it has reaped.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Work {
    /// `rchar` and `wchar` in proc(5).
    bytes: u64,
    /// `utime`, `stime`, `cutime` and `cstime`.
    ticks: u64,
}

struct Process {
    pid: u32,
    parent: u32,
    name: String,
    waits_for_disk: bool,
    ticks: u64,
}

impl Process {
    fn read(pid: u32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The line is `PID (NAME) STATE PARENT ...`, and the name may contain parentheses. The four times of
        // `Work::ticks` begin 11 fields after the state.
        let (_, after_pid) = stat.split_once('(')?;
        let (name, fields) = after_pid.rsplit_once(") ")?;
        Some(Self {
            pid,
            parent: fields.split(' ').nth(1)?.parse().ok()?,
            name: name.to_owned(),
            waits_for_disk: fields.starts_with('D'),
            ticks: fields.split(' ').skip(11).take(4).filter_map(|field| field.parse::<u64>().ok()).sum(),
        })
    }

    fn work(&self) -> Work {
        let io = fs::read_to_string(format!("/proc/{}/io", self.pid)).unwrap_or_default();
        // The first two numbers are `rchar` and `wchar`.
        let bytes = io.split_whitespace().filter_map(|word| word.parse::<u64>().ok()).take(2).sum();
        Work { bytes, ticks: self.ticks }
    }

    /// Returns children of this process, followed by their descendants. A reaped child is left out, because
    /// its pid may have been reused.
    fn family(children: &Children) -> Vec<Self> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let mut others: Vec<Self> =
            entries.filter_map(|entry| Self::read(entry.file_name().to_str()?.parse().ok()?)).collect();
        let mut family: Vec<Self> = others
            .extract_if(.., |process| children.contains(process.pid) && process.parent == std::process::id())
            .collect();

        // Search breadth first, with `family` as the queue.
        let mut next = 0;
        while let Some(parent) = family.get(next).map(|process| process.pid) {
            family.extend(others.extract_if(.., |process| process.parent == parent));
            next += 1;
        }

        family
    }
}

/// Selects children of this process by pid.
enum Children {
    Only(u32),
    Except(Vec<u32>),
}

impl Children {
    fn contains(&self, pid: u32) -> bool {
        match self {
            Self::Only(child) => *child == pid,
            Self::Except(others) => !others.contains(&pid),
        }
    }
}

struct Watch {
    children: Children,
    limit: Limit,
    /// The I/O and CPU counters of each process at the end of the last check period. Most programs end within
    /// the first period, and are never examined.
    before: Vec<Work>,
    disk_waits: u32,
}

impl Watch {
    fn new(children: Children, limit: Limit) -> Self {
        Self { children, limit, before: Vec::new(), disk_waits: 0 }
    }

    /// Kills the program if it has reached its limit.
    fn end_period(&mut self) -> io::Result<()> {
        let family = Process::family(&self.children);
        if family.is_empty() && matches!(self.children, Children::Except(_)) {
            return Ok(());
        }

        let limit = self.limit;
        let why = match limit {
            Limit::Stall(_) if self.is_working(&family) => return Ok(()),
            Limit::Stall(_) => "made no progress for",
            Limit::Deadline(_) => "did not end within",
        };

        for pid in family.iter().filter_map(|process| Pid::from_raw(process.pid.try_into().ok()?)) {
            // Ignore the error: the process may just have exited.
            let _ = kill_process(pid, Signal::KILL);
        }

        let name = family.first().map_or("it", |process| &process.name);
        let seconds = self.limit.period().as_secs();
        Err(io::Error::new(io::ErrorKind::TimedOut, format!("{name} {why} {seconds} s, and was killed")))
    }

    fn is_working(&mut self, family: &[Process]) -> bool {
        let now: Vec<Work> = family.iter().map(Process::work).collect();
        if now != self.before {
            self.before = now;
            self.disk_waits = 0;
            return true;
        }
        self.disk_waits += 1;
        self.disk_waits <= DISK_WAITS_MAX && family.iter().any(|process| process.waits_for_disk)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_millis(500);

    fn shell(script: &str) -> std::process::Command {
        let mut command = std::process::Command::new("sh");
        command.args(["-c", script]);
        command
    }

    #[tokio::test]
    async fn a_stalled_program_is_killed_with_its_descendants() {
        let dir = tempfile::tempdir().unwrap();
        let mut stalled = Command::from(shell("exec flock lock sleep 600"));
        let error = output(stalled.current_dir(&dir), Limit::Stall(PERIOD)).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert!(error.to_string().starts_with("flock made no progress"), "{error}");
        // Check that the descendant `sleep` was killed too: otherwise it would still hold the lock.
        blocking::run(shell("flock --timeout 60 lock true").current_dir(&dir)).unwrap();
    }

    #[test]
    fn a_program_whose_descendant_works_outlives_a_stall_limit_and_no_deadline() {
        let script = "timeout 3 sha256sum /dev/zero; echo done";
        assert_eq!(blocking::output(&mut shell(script), Limit::Stall(PERIOD)).unwrap().stdout, b"done\n");
        let error = blocking::output(&mut shell(script), Limit::Deadline(PERIOD)).unwrap_err();
        assert!(error.to_string().starts_with("sh did not end within"), "{error}");
    }

    #[tokio::test]
    async fn a_sandbox_is_awaited_until_its_first_idle_period() {
        let readings = std::cell::Cell::new(0_u64);
        let cpu_time = || Duration::from_millis(readings.replace(readings.get() + 1).min(3));
        assert_eq!(
            while_computing(cpu_time, Duration::from_millis(1), std::future::pending::<()>()).await,
            None
        );
        assert_eq!(readings.get(), 5);
    }

    #[tokio::test]
    async fn a_failure_has_the_message_of_the_program() {
        let error = run(&mut shell("echo no room >&2; exit 3").into()).await.unwrap_err();
        assert_eq!(error.to_string(), "sh failed (exit status: 3): no room");
    }
}
