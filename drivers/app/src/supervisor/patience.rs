//! Timers for a sandbox's processes that tell a slow process from a hung one.

use std::{fs, time::Duration};

use rustix::process::Pid;
use scp_sandbox::Group;
use tokio::time::{Instant, sleep};

const TICK: Duration = Duration::from_millis(500);
/// Time that processes spend waiting for a CPU, a disk or a share is divided by this before it counts towards
/// a timeout. It still counts in part, so that every timer eventually expires.
const HELD_UP_DIVISOR: u32 = 8;

/// Waits until the cgroup's processes have had the time `limit` to work. Time that they spent waiting for a
/// CPU, a disk or a share counts only partly.
pub(super) async fn used_up(group: &Group, mut limit: Duration) {
    while !limit.is_zero() {
        let start = Instant::now();
        let before = cpu_time(group);
        sleep(TICK).await;
        let is_starved = cpu_time(group).saturating_sub(before) < start.elapsed() / 2;
        let is_held_up = is_starved && group.processes().into_iter().any(waits_for_server);
        limit = limit.saturating_sub(if is_held_up { TICK / HELD_UP_DIVISOR } else { TICK });
    }
}

pub(super) fn cpu_time(group: &Group) -> Duration {
    group.cpu_time().unwrap_or_default()
}

/// Whether a thread waits for a processor, a disk or a share.
fn waits_for_server(process: Pid) -> bool {
    let threads = fs::read_dir(format!("/proc/{}/task", process.as_raw_nonzero()));
    threads.into_iter().flatten().flatten().any(|thread| {
        let read = |name| fs::read_to_string(thread.path().join(name)).unwrap_or_default();
        read("status").lines().filter_map(|line| line.strip_prefix("State:\t")).any(|state| state.starts_with(['R', 'D']))
            // The kernel function in which FUSE requests sleep.
            || read("wchan").starts_with("request_wait_answer")
    })
}
