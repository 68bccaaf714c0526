//! The processes that rely on a lock.

use std::{fs, os::fd::OwnedFd, time::Duration};

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout_at},
};

/// Maximum wait for the open files of a group's members. Reading them may wait for a process in `exec`, which may be
/// waiting for us to close one of its files, and that needs the lock table.
const INSPECTION_WAIT: Duration = Duration::from_secs(1);

/// The process that has requested a lock, and its process group.
#[derive(Default)]
pub struct Processes {
    caller: Option<OwnedFd>,
    group: Option<Pid>,
}

impl Processes {
    pub fn of(pid: u32) -> Self {
        let Some(pid) = i32::try_from(pid).ok().and_then(Pid::from_raw) else { return Self::default() };
        Self { caller: pidfd_open(pid, PidfdFlags::empty()).ok(), group: group_of(pid) }
    }

    /// Kills the caller, and the members of its process group that have the file open, because `flock` passes
    /// its lock on to a job or a shell.
    pub async fn kill(&self, inode: u64) {
        let mut inspections = JoinSet::new();
        for (pid, process) in self.members() {
            inspections.spawn_blocking(move || has_open(pid, inode).then_some(process));
        }

        // Find the heirs before killing any, so that none has time to react to another's end.
        let deadline = Instant::now() + INSPECTION_WAIT;
        let mut heirs = Vec::new();
        while let Ok(Some(inspected)) = timeout_at(deadline, inspections.join_next()).await {
            heirs.extend(inspected.ok().flatten());
        }
        self.caller.iter().chain(&heirs).for_each(kill);

        tokio::spawn(async move {
            while let Some(inspected) = inspections.join_next().await {
                if let Ok(Some(late_heir)) = inspected {
                    kill(&late_heir);
                }
            }
        });
    }

    /// The members of the process group, each with its pidfd.
    fn members(&self) -> Vec<(Pid, OwnedFd)> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let all = entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));

        let member = |pid: Pid| {
            let process = pidfd_open(pid, PidfdFlags::empty()).ok()?;
            let group = group_of(pid)?;
            if self.group == Some(group) { Some((pid, process)) } else { None }
        };
        all.filter_map(member).collect()
    }
}

fn kill(process: &OwnedFd) {
    // Ignore the error: the process may already have exited.
    let _ = pidfd_send_signal(process, Signal::KILL);
}

/// A process's group. `None` for a kernel thread, whose group 0 rustix's `getpgid` cannot return.
fn group_of(pid: Pid) -> Option<Pid> {
    // Reading `stat` would wait for a process in `exec`, which may be waiting for us to close one of its files.
    let status = fs::read(format!("/proc/{}/status", pid.as_raw_nonzero())).ok()?;
    let status = String::from_utf8_lossy(&status);
    let groups = status.lines().find_map(|line| line.strip_prefix("NSpgid:"))?;
    let group: u32 = groups.split_whitespace().next()?.parse().ok()?;
    Pid::from_raw(group.try_into().ok()?)
}

/// Whether a process has the file open, judging only by inode numbers, so that no request goes to the mount.
/// Half of our inode number is a hash, so files on other file systems do not match.
fn has_open(pid: Pid, inode: u64) -> bool {
    let files = fs::read_dir(format!("/proc/{}/fdinfo", pid.as_raw_nonzero()));
    let line = format!("ino:\t{inode}");
    let mut all =
        files.into_iter().flatten().flatten().filter_map(|file| fs::read_to_string(file.path()).ok());
    all.any(|info| info.lines().any(|other| other == line))
}
