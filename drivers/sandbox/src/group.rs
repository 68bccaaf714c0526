//! The counters of a sandbox's control group, of version 1 or 2.

use std::{
    fs::{self, File},
    io,
    os::fd::AsRawFd,
    time::Duration,
};

use rustix::process::Pid;

/// A sandbox's `/sys/fs/cgroup`. If its root is writable, open this before a tenant's process can rename `/sys`.
#[derive(Debug)]
pub struct Group(Vec<File>);

impl Group {
    /// Opens the control group of the sandbox whose PID 1 is `first`.
    pub fn of(first: Pid) -> io::Result<Self> {
        let open = |name| File::open(format!("/proc/{}/root/sys/fs/cgroup/{name}", first.as_raw_nonzero()));
        // Open each controller now: cgroup v1 has a mount for each, and no path leads to them once the
        // sandbox has ended.
        let controllers = ["pids", "memory", "cpuacct"].into_iter().flat_map(open);
        Ok(Self([open("")?].into_iter().chain(controllers).collect()))
    }

    fn read(&self, file: &str) -> Option<String> {
        self.0
            .iter()
            .find_map(|dir| fs::read_to_string(format!("/proc/self/fd/{}/{file}", dir.as_raw_fd())).ok())
    }

    /// How many processes the kernel has killed for lack of memory.
    pub fn oom_kills(&self) -> Option<u64> {
        let counters = self.read("memory.events").or_else(|| self.read("memory.oom_control"))?;
        counters.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok())
    }

    /// The memory used by the group's processes and tmpfs, without the page cache.
    pub fn memory_bytes(&self) -> Option<u64> {
        let counters = self.read("memory.stat")?;
        let pairs = counters.lines().filter_map(|line| line.split_once(' '));
        let counted = pairs.filter(|(name, _)| matches!(*name, "anon" | "rss" | "shmem"));
        counted.map(|(_, bytes)| bytes.parse::<u64>().ok()).sum()
    }

    pub fn cpu_time(&self) -> Option<Duration> {
        if let Some(nanoseconds) = self.read("cpuacct.usage") {
            return nanoseconds.trim().parse().ok().map(Duration::from_nanos);
        }

        let counters = self.read("cpu.stat")?;
        counters
            .lines()
            .find_map(|line| line.strip_prefix("usage_usec ")?.parse().ok())
            .map(Duration::from_micros)
    }

    /// All processes of the group, with their PIDs in the caller's namespace.
    pub fn processes(&self) -> Vec<Pid> {
        let list = self.read("cgroup.procs").unwrap_or_default();
        list.lines().filter_map(|line| Pid::from_raw(line.parse().ok()?)).collect()
    }
}
