//! Kills a hung engine, so that the member starts it again. To the database that is a crash, which costs no acknowledged commit.
//!
//! A slow engine must never be killed, as [`scp_host::watchdog`] would in the end: it would start its replay over, for ever.
//! An engine is hung only if its main thread, which does little but accept connections, does not even run while connections wait;
//! if that thread computes for minutes without a pause;
//! or if it leaves the platform's queries unanswered for minutes, and uses neither a processor nor its disk.
//!
//! The watchdog is a task of its own, because a member can be waiting for the engine without a limit.

use std::{fs, net::Ipv4Addr, sync::Arc, time::Duration};

use rustix::process::Pid;
use scp_host::process;
use scp_model::database;
use tokio::{
    task::AbortHandle,
    time::{MissedTickBehavior, interval, sleep, timeout},
};

use crate::{
    engine::{Engine, Site, vitals::thread_state},
    reach,
};

const INTERVAL: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(4);
/// Number of failed checks after which an engine counts as hung, late enough that a failover comes first.
/// Checks are counted instead of time, so that a stall of the whole server counts once.
const HUNG_AFTER_CHECKS: u32 = 4;
/// Interval between checks for a deadlock. It is longer than that of the other checks, because the signs of a
/// deadlock are less certain.
const DEADLOCK_INTERVAL: Duration = Duration::from_secs(40);
/// Clock ticks of 10 ms that a spinning thread uses within [`TIMEOUT`]. A starved thread is runnable too, but uses fewer.
const SPINNING_TICKS: u64 = 20;

/// Task that watches an engine until it is dropped.
pub(super) struct Watchdog(AbortHandle);

impl Drop for Watchdog {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Watchdog {
    pub(super) fn start(engine: Arc<dyn Engine>, site: Site, kind: database::Engine) -> Self {
        let watch = async move {
            loop {
                tokio::select! {
                    () = until_hung(INTERVAL, || find_blocked(&*engine, &site, kind)) => {}
                    () = until_hung(DEADLOCK_INTERVAL, || find_deadlocked(&*engine, &site)) => {}
                    () = until_hung(DEADLOCK_INTERVAL, || find_spinning(&site, kind)) => {}
                }
                tracing::warn!(database = %site.database, "a hung engine is killed");
                if let Err(error) = site.end(&[]).await {
                    tracing::warn!(database = %site.database, %error, "a hung engine did not end");
                }
            }
        };
        Self(tokio::spawn(watch).abort_handle())
    }
}

/// The number of context switches of a process's main thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Progress {
    pid: Pid,
    switches: u64,
}

impl Progress {
    fn of(pid: Pid) -> Option<Self> {
        let status = fs::read_to_string(format!("/proc/{}/status", pid.as_raw_nonzero())).ok()?;
        let counts = status.lines().filter_map(|line| line.split_once("_ctxt_switches:"));
        let switches =
            counts.filter_map(|(_, count)| count.trim().parse::<u64>().ok()).reduce(|a, b| a + b)?;
        Some(Self { pid, switches })
    }
}

/// Connects to an engine, which makes its main thread run. Returns `None` if the engine is known to be
/// healthy, or does not listen because it is starting or stopping.
async fn find_blocked(engine: &dyn Engine, site: &Site, kind: database::Engine) -> Option<Progress> {
    let pid = process::find(&site.pid)?;
    let is_well = match kind {
        // Use a query for MariaDB, because it logs every connection that does not log in.
        database::Engine::Mysql => matches!(timeout(TIMEOUT, engine.transactions()).await, Ok(Ok(_))),
        // A query proves nothing for PostgreSQL: each session is its own process, which answers even if the
        // postmaster hangs.
        database::Engine::Postgres => false,
    };

    // A thread that waits for a processor or the disk is slow, and a new engine would be no faster.
    if is_well || matches!(thread_state(pid.as_raw_nonzero()), Some('R' | 'D')) {
        return None;
    }

    if is_listening(pid, kind).await { Progress::of(pid) } else { None }
}

/// Connects to an engine. Even for a hung one, the kernel completes the connection until the listen backlog is full.
async fn is_listening(pid: Pid, kind: database::Engine) -> bool {
    let connected = timeout(TIMEOUT, reach::connect(pid, (Ipv4Addr::LOCALHOST, kind.port()).into())).await;
    !matches!(connected, Ok(Err(_)))
}

/// Kernel counters of the engine's main thread that do not change while it is in a busy loop. A healthy
/// thread raises them with each connection, when it forks or waits for the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Pauses {
    pid: Pid,
    sleeps: u64,
    page_faults: u64,
}

impl Pauses {
    /// Returns the counters, and the thread's processor time in clock ticks.
    fn of(pid: Pid) -> Option<(Self, u64)> {
        let id = pid.as_raw_nonzero();
        let read = |name: &str| fs::read_to_string(format!("/proc/{id}/task/{id}/{name}")).ok();
        let stat = read("stat")?;
        let status = read("status")?;

        // The fields are numbered as in proc(5), where the third follows the program's name in parentheses. Time in
        // the kernel is left out, because it includes memory reclaim.
        let (_, after_name) = stat.rsplit_once(") ")?;
        let field = |number: usize| after_name.split(' ').nth(number - 3)?.parse::<u64>().ok();
        let sleeps = status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"))?;
        let sleeps = sleeps.trim().parse().ok()?;
        let page_faults = field(10)?;
        let user_ticks = field(14)?;
        Some((Self { pid, sleeps, page_faults }, user_ticks))
    }

    /// Returns the main thread's counters if it was in a busy loop throughout `period`.
    async fn if_spinning(pid: Pid, period: impl Future<Output = ()>) -> Option<Self> {
        let (before, ticks_before) = Self::of(pid)?;
        period.await;
        let (now, ticks) = Self::of(pid)?;
        (now == before && ticks >= ticks_before + SPINNING_TICKS).then_some(now)
    }
}

/// Detects a busy loop in the main thread of an engine that is listening. That excludes MariaDB's crash
/// recovery, which runs in this thread before the engine listens.
async fn find_spinning(site: &Site, kind: database::Engine) -> Option<Pauses> {
    let pauses = Pauses::if_spinning(process::find(&site.pid)?, sleep(TIMEOUT)).await?;
    is_listening(pauses.pid, kind).await.then_some(pauses)
}

/// Returns the engine's pid if it answers no query, and uses neither CPU nor disk.
async fn find_deadlocked(engine: &dyn Engine, site: &Site) -> Option<Pid> {
    let pid = process::find(&site.pid)?;
    let is_silent = timeout(TIMEOUT, engine.transactions()).await.is_err();
    (is_silent && site.vitals().is_idle().await && !is_own_session_waiting(pid)).then_some(pid)
}

/// Whether the platform's own PostgreSQL session waits for a lock or a replica, according to the process titles. Later
/// queries queue behind it, which is no deadlock. For MariaDB, the platform opens a new session instead.
fn is_own_session_waiting(engine: Pid) -> bool {
    let processes = scp_sandbox::Group::of(engine).map(|group| group.processes()).unwrap_or_default();
    let title = |pid: Pid| fs::read_to_string(format!("/proc/{}/cmdline", pid.as_raw_nonzero())).ok();
    processes
        .into_iter()
        .filter_map(title)
        .any(|title| title.starts_with("postgres: scp ") && title.contains(" waiting"))
}

/// Returns when consecutive checks have found the same symptom.
async fn until_hung<T: PartialEq, F: Future<Output = Option<T>>>(
    period: Duration,
    mut inspect: impl FnMut() -> F,
) {
    let mut last = None;
    let mut checks = 0;
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    while checks < HUNG_AFTER_CHECKS {
        ticks.tick().await;
        let symptom = inspect().await;
        if symptom != last {
            checks = 0;
        }
        if symptom.is_some() {
            checks += 1;
        }
        last = symptom;
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_engine_that_stays_silent_and_never_runs_is_hung() {
        let pid = Progress::of(rustix::process::getpid()).expect("the kernel counts switches").pid;
        let slow = [1, 1, 1, 2, 2, 2, 3].map(Some);
        let seen = [&slow[..], &[None; 5], &[Some(3); 4], &[None]].concat();
        let mut seen = seen.into_iter().map(|switches| Some(Progress { pid, switches: switches? }));
        until_hung(INTERVAL, || ready(seen.next().expect("it has ended by then"))).await;
        assert_eq!(seen.count(), 1);
    }

    #[tokio::test]
    async fn only_a_thread_that_computes_without_a_pause_is_spinning() {
        let forks = "while :; do i=0; while [ $i -lt 2000 ]; do i=$((i + 1)); done; (:); done";
        for (script, is_spinning) in [("while :; do :; done", true), (forks, false)] {
            let shell =
                tokio::process::Command::new("sh").args(["-c", script]).kill_on_drop(true).spawn().unwrap();
            let pid = Pid::from_raw(shell.id().unwrap().try_into().unwrap()).unwrap();
            let computes = || async move {
                let until = Pauses::of(pid).unwrap().1 + SPINNING_TICKS;
                while Pauses::of(pid).unwrap().1 < until {
                    sleep(Duration::from_millis(20)).await;
                }
            };

            // Let the shell finish starting first, because its page faults would count as progress.
            computes().await;
            assert_eq!(Pauses::if_spinning(pid, computes()).await.is_some(), is_spinning, "{script}");

            rustix::process::kill_process(pid, rustix::process::Signal::STOP).unwrap();
            assert_eq!(Pauses::if_spinning(pid, ready(())).await, None, "it gets no processor time");
        }
    }
}
