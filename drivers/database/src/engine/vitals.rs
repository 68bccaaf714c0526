//! Tells a slow engine from a hung one, by the kernel's counters. Time-outs in this crate measure a lack of progress.
//!
//! An engine is working while its sandbox uses a processor or waits for one, or while its disk has requests. A stopped or
//! deadlocked engine does none of that.

use std::{fs, path::PathBuf, time::Duration};

use rustix::process::Pid;
use scp_host::process;
use scp_sandbox::Group;
use tokio::time::{Instant, sleep};

use crate::storage::health::Requests;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_SAMPLES: u32 = 5;
/// CPU time per interval that counts as working. The timers of an idle engine take far less.
const WORKING_CPU_TIME: Duration = Duration::from_millis(20);
/// An engine that does nothing for this long is not working on a statement or on its shutdown.
pub(crate) const STALLED_AFTER: Duration = Duration::from_secs(5);
/// Timeout for the platform's own statements, which is needed because a busy engine may be working only for
/// other sessions.
pub(crate) const STATEMENT_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone)]
pub(crate) struct Vitals {
    /// The pid file of any process in the sandbox.
    pub(crate) pid: PathBuf,
    /// Where the member's disk is mounted.
    pub(crate) data: PathBuf,
}

#[derive(Clone, Copy, Default)]
struct Sample {
    cpu_time: Duration,
    is_runnable: bool,
    requests: Requests,
}

impl Sample {
    fn shows_work_since(&self, before: &Self) -> bool {
        self.is_runnable
            || self.cpu_time >= before.cpu_time + WORKING_CPU_TIME
            || self.requests.is_active_since(before.requests)
    }
}

/// The letter by which `/proc` shows the state of a thread.
pub(crate) fn thread_state(id: impl std::fmt::Display) -> Option<char> {
    let stat = fs::read_to_string(format!("/proc/{id}/task/{id}/stat")).ok()?;
    let (_, after_name) = stat.rsplit_once(") ")?;
    after_name.chars().next()
}

fn has_runnable_thread(process: Pid) -> bool {
    let threads = fs::read_dir(format!("/proc/{}/task", process.as_raw_nonzero()));
    threads
        .into_iter()
        .flatten()
        .flatten()
        .any(|thread| thread_state(thread.file_name().display()) == Some('R'))
}

impl Vitals {
    pub(crate) fn requests(&self) -> Requests {
        Requests::of(&self.data)
    }

    fn sample(&self) -> Option<Sample> {
        let pid = process::find(&self.pid).filter(|pid| thread_state(pid.as_raw_nonzero()) != Some('T'))?;
        let group = Group::of(pid).ok()?;
        Some(Sample {
            cpu_time: group.cpu_time().unwrap_or_default(),
            is_runnable: group.processes().into_iter().any(has_runnable_thread),
            requests: self.requests(),
        })
    }

    /// Whether the kernel's counters show no CPU or disk activity of the engine for one of the next few seconds.
    pub(crate) async fn is_idle(&self) -> bool {
        has_idle_interval(|| self.sample()).await
    }

    /// Waits for `work` as long as the engine makes progress, but at most `limit`. Progress is not sampled if
    /// the work ends within a second.
    pub(crate) async fn while_working<T>(&self, limit: Duration, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = until_stalled(limit, || self.sample()) => None,
        }
    }

    /// Returns when the disk has had no request for a whole `period`.
    pub(crate) async fn until_disk_is_idle(&self, period: Duration) {
        loop {
            let before = self.requests();
            sleep(period).await;
            if !self.requests().is_active_since(before) {
                return;
            }
        }
    }
}

/// Whether one of [`IDLE_SAMPLES`] consecutive intervals shows no work. A single interval would prove little: even a hung
/// engine's disk gets a request every few seconds, and its timers wake a thread.
async fn has_idle_interval(mut sample: impl FnMut() -> Option<Sample>) -> bool {
    let mut before = sample();
    for _ in 0..IDLE_SAMPLES {
        sleep(SAMPLE_INTERVAL).await;
        let now = sample();
        if let Some(now) = now
            && let Some(before) = before
            && !now.shows_work_since(&before)
        {
            return true;
        }
        before = now;
    }

    false
}

/// Returns when the samples show no progress for `limit`. Samples are counted instead of time, so that a
/// pause of the whole server counts once.
async fn until_stalled(limit: Duration, mut sample: impl FnMut() -> Option<Sample>) {
    let mut before = None;
    let mut idle = Duration::ZERO;
    let mut total = Duration::ZERO;
    while idle < STALLED_AFTER && total < limit {
        sleep(SAMPLE_INTERVAL).await;
        let now = sample();
        let is_working = now.is_some_and(|now| now.shows_work_since(&before.unwrap_or(now)));
        idle = if is_working { Duration::ZERO } else { idle + SAMPLE_INTERVAL };
        before = now;
        total += SAMPLE_INTERVAL;
    }
}

/// The progress of an engine that applies its log while the caller polls it. Processor time does not count: polls cause some.
pub(crate) struct ReplayProgress {
    vitals: Vitals,
    offset: u64,
    requests: Requests,
    at: Instant,
}

impl ReplayProgress {
    pub(crate) fn new(vitals: Vitals) -> Self {
        Self { requests: vitals.requests(), vitals, offset: 0, at: Instant::now() }
    }

    /// How long neither the position nor the disk has shown progress.
    pub(crate) fn stalled_for(&mut self, offset: u64) -> Duration {
        let requests = self.vitals.requests();
        if offset != self.offset || requests.is_active_since(self.requests) {
            self.offset = offset;
            self.requests = requests;
            self.at = Instant::now();
        }
        self.at.elapsed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn seconds_until_stalled(change: impl Fn(&mut Sample, u64)) -> u64 {
        let (start, mut sample) = (Instant::now(), Sample::default());
        let next = || {
            change(&mut sample, start.elapsed().as_secs());
            Some(sample)
        };
        until_stalled(Duration::from_secs(600), next).await;
        start.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn an_engine_has_time_while_it_computes_or_waits_for_a_processor_or_its_disk() {
        assert_eq!(seconds_until_stalled(|it, _| it.cpu_time += Duration::from_millis(2)).await, 5);
        assert_eq!(seconds_until_stalled(|it, at| it.is_runnable = at <= 100).await, 105);
        assert_eq!(seconds_until_stalled(|it, at| it.requests.completed = at.min(200)).await, 205);
        assert_eq!(seconds_until_stalled(|it, at| it.requests.in_flight = (at <= 30).into()).await, 35);
        assert_eq!(seconds_until_stalled(|it, _| it.cpu_time += SAMPLE_INTERVAL).await, 600);
    }

    async fn is_idle_with(change: impl Fn(&mut Sample, u64)) -> bool {
        let (start, mut sample) = (Instant::now(), Sample::default());
        has_idle_interval(|| {
            change(&mut sample, start.elapsed().as_secs());
            Some(sample)
        })
        .await
    }

    #[tokio::test(start_paused = true)]
    async fn a_periodic_write_does_not_hide_an_idle_engine_and_steady_work_is_never_idle() {
        for phase in 0..5 {
            assert!(is_idle_with(|it, at| it.requests.completed = (at + phase) / 5).await, "{phase}");
        }

        assert!(!is_idle_with(|it, at| it.requests.completed = at).await);
        assert!(!is_idle_with(|it, _| it.requests.in_flight = 1).await);
        assert!(!is_idle_with(|it, _| it.is_runnable = true).await);
        assert!(!is_idle_with(|it, _| it.cpu_time += SAMPLE_INTERVAL).await);
        assert!(!has_idle_interval(|| None).await);
    }
}
