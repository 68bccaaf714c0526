//! Kills a hung engine, so that the member starts it again. To the database that is a crash, which costs no acknowledged commit.
//!
//! A slow engine must never be killed, as [`scp_host::watchdog`] would in the end: it would start its replay over, for ever.
//! An engine is hung only if its main thread, which does little but accept connections, does not even run while connections wait;
//! or if it leaves the platform's queries unanswered for minutes, and uses neither a processor nor its disk.
//!
//! The watchdog is a task of its own, because a member can be waiting for the engine without a limit.

use std::{fs, net::Ipv4Addr, sync::Arc, time::Duration};

use rustix::process::Pid;
use scp_host::process;
use scp_model::database;
use tokio::{
    task::AbortHandle,
    time::{MissedTickBehavior, interval, timeout},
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
/// Interval between checks for a deadlock. It is longer, because the evidence is weaker.
const DEADLOCK_INTERVAL: Duration = Duration::from_secs(40);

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
                    () = until_hung(INTERVAL, || inspect(&*engine, &site, kind)) => {}
                    () = until_hung(DEADLOCK_INTERVAL, || find_deadlocked(&*engine, &site)) => {}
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
async fn inspect(engine: &dyn Engine, site: &Site, kind: database::Engine) -> Option<Progress> {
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
    // Even for a hung engine, the kernel completes the connection until the listen backlog is full.
    match timeout(TIMEOUT, reach::connect(pid, (Ipv4Addr::LOCALHOST, kind.port()).into())).await {
        Ok(Err(_)) => None,
        Ok(Ok(_)) | Err(_) => Progress::of(pid),
    }
}

/// Returns the engine's process if it neither answers a query nor works.
async fn find_deadlocked(engine: &dyn Engine, site: &Site) -> Option<Pid> {
    let pid = process::find(&site.pid)?;
    let is_silent = timeout(TIMEOUT, engine.transactions()).await.is_err();
    (is_silent && site.vitals().is_idle().await && !is_own_session_waiting(pid)).then_some(pid)
}

/// Whether a session of the platform waits for a lock or a replica, as PostgreSQL's process titles show. Queries
/// queue behind that session. MariaDB's client replaces it instead.
fn is_own_session_waiting(engine: Pid) -> bool {
    let processes = scp_sandbox::Group::of(engine).map(|it| it.processes()).unwrap_or_default();
    let title = |pid: Pid| fs::read_to_string(format!("/proc/{}/cmdline", pid.as_raw_nonzero())).ok();
    processes
        .into_iter()
        .filter_map(title)
        .any(|it| it.starts_with("postgres: scp ") && it.contains(" waiting"))
}

/// Returns when consecutive checks have found the same symptom.
async fn until_hung<T: PartialEq, F: Future<Output = Option<T>>>(
    period: Duration,
    mut inspect: impl FnMut() -> F,
) {
    let (mut last, mut checks, mut ticks) = (None, 0, interval(period));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while checks < HUNG_AFTER_CHECKS {
        ticks.tick().await;
        let progress = inspect().await;
        checks = u32::from(progress.is_some()) + if progress == last { checks } else { 0 };
        last = progress;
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
}
