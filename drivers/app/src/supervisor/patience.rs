//! Timers for a sandbox's processes that tell a slow process from a hung one.

use std::{
    convert::Infallible,
    fs,
    path::Path,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use rustix::process::Pid;
use scp_sandbox::Group;
use tokio::time::{Instant, sleep, timeout};

use super::{Instance, Prepared, comparison, health};

const TICK: Duration = Duration::from_millis(500);
/// Time that processes spend waiting for a CPU, a disk or a share is divided by this before it counts towards
/// a timeout. It still counts in part, so that every timer eventually expires.
const HELD_UP_DIVISOR: u32 = 8;
/// The processor time and the transfers in one tick that are work, and more than health checks cause.
const BUSY_CPU_TIME: Duration = Duration::from_millis(200);
const BUSY_BYTES: u64 = 256 << 10;
/// A note of a query is current for this long.
const QUERY_NOTE_LASTS: Duration = Duration::from_millis(1500);
/// A start is timed again after this long, whatever it does.
const PROGRESS_COUNTS_FOR: Duration = Duration::from_secs(6 * 3600);

/// One connection to a database. It counts among the instance's queries while the client has spoken last.
pub(super) struct Query<'a> {
    instance: &'a Instance,
    is_awaited: AtomicBool,
}

impl<'a> Query<'a> {
    pub(super) fn new(instance: &'a Instance) -> Self {
        Self { instance, is_awaited: AtomicBool::new(false) }
    }

    pub(super) fn ask(&self) {
        if !self.is_awaited.swap(true, Relaxed) {
            self.instance.queries.fetch_add(1, Relaxed);
        }
    }

    pub(super) fn answer(&self) {
        if self.is_awaited.swap(false, Relaxed) {
            self.instance.queries.fetch_sub(1, Relaxed);
            self.instance.has_got_answer.store(true, Relaxed);
        }
    }
}

impl Drop for Query<'_> {
    fn drop(&mut self) {
        self.answer();
    }
}

/// Notes database work in a file, because the relay of a service is in another process.
pub(super) fn note_queries(instance: &Instance) {
    let has_got_answer = instance.has_got_answer.swap(false, Relaxed);
    if has_got_answer || instance.queries.load(Relaxed) > 0 {
        touch(&instance.common_paths().querying());
    }
}

fn touch(file: &Path) {
    // Ignore errors: if /run is full, the usual time limits apply.
    let _ = fs::write(file, ".");
}

pub(crate) fn is_fresh(file: &Path, period: Duration) -> bool {
    let written = fs::metadata(file).and_then(|metadata| metadata.modified());
    written.is_ok_and(|at| at.elapsed().is_ok_and(|age| age < period))
}

/// What a sandbox's processes have done in one tick.
struct Activity {
    has_printed: bool,
    has_queried: bool,
    is_busy: bool,
    is_held_up: bool,
}

async fn watch_tick(instance: &Instance, group: &Group) -> Activity {
    let output_before = instance.log.output_bytes();
    let bytes_before = transferred_bytes(group);
    let cpu_before = cpu_time(group);
    sleep(TICK).await;

    let used = cpu_time(group).saturating_sub(cpu_before);
    Activity {
        has_printed: instance.log.output_bytes() > output_before,
        has_queried: is_fresh(&instance.common_paths().querying(), QUERY_NOTE_LASTS),
        is_busy: used >= BUSY_CPU_TIME || transferred_bytes(group).saturating_sub(bytes_before) >= BUSY_BYTES,
        is_held_up: group.processes().into_iter().any(waits_for_server),
    }
}

/// The bytes that the processes and their ended children have read and written.
fn transferred_bytes(group: &Group) -> u64 {
    let of_process = |process: Pid| {
        let counters =
            fs::read_to_string(format!("/proc/{}/io", process.as_raw_nonzero())).unwrap_or_default();
        let values =
            counters.lines().filter_map(|line| line.strip_prefix("rchar: ").or(line.strip_prefix("wchar: ")));
        values.filter_map(|value| value.parse::<u64>().ok()).sum::<u64>()
    };
    group.processes().into_iter().map(of_process).sum()
}

/// Like [`used_up`], for a start. While a web process does not listen yet, any progress renews the limit. Afterwards the checks
/// themselves cause output and work, so only the work on the first request stops the clock.
pub(super) async fn start_stalled(instance: &Instance, prepared: &Prepared, limit: Duration) {
    let start = Instant::now();
    let serves_pages = comparison::serves_pages(instance, prepared);
    let has_image_check =
        prepared.entry_point.as_ref().is_some_and(|entry_point| entry_point.check.is_some());
    let first_ports = health::other_ports(prepared);
    let mut left = limit;
    while !left.is_zero() {
        let activity = watch_tick(instance, prepared.sandbox.group()).await;
        let may_continue = start.elapsed() < PROGRESS_COUNTS_FOR;
        let connected = timeout(TICK, instance.network.connect(prepared.launch.port)).await;
        let is_preparing = serves_pages && matches!(connected, Ok(Err(_)));
        drop(connected);

        // A server at the wrong port may print for ever.
        let listens_elsewhere = health::other_ports(prepared).iter().any(|port| !first_ports.contains(port));
        let has_printed = activity.has_printed && !listens_elsewhere;
        let is_working = activity.is_busy || activity.has_queried;
        // An image's check runs in the sandbox, where its work looks like the application's.
        let is_answering = serves_pages && !has_image_check && instance.awaits_first_answer.load(Relaxed);

        if may_continue && is_preparing && (has_printed || is_working) {
            left = limit;
            touch(&instance.common_paths().progress());
        } else if may_continue && is_answering && is_working {
            touch(&instance.common_paths().progress());
        } else {
            let is_starved = activity.is_held_up && !activity.is_busy;
            left = left.saturating_sub(if is_starved { TICK / HELD_UP_DIVISOR } else { TICK });
        }
    }
}

/// Notes the progress of a command that runs to its end, such as a migration.
pub(super) async fn note_progress(instance: &Instance, prepared: &Prepared) -> Infallible {
    loop {
        let activity = watch_tick(instance, prepared.sandbox.group()).await;
        if activity.has_printed || activity.has_queried || activity.is_busy {
            touch(&instance.common_paths().progress());
        }
    }
}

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
