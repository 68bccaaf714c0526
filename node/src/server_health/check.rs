//! Recurring work that may block for ever.

use std::time::Duration;

use tokio::{
    sync::oneshot::{self, error::TryRecvError},
    time::{Instant, timeout},
};

/// Runs one job at a time, on its own thread. A Tokio blocking task would not do, because the runtime waits
/// for those when `scpd` stops.
#[derive(Default)]
pub(super) struct Check<T> {
    started: Option<Instant>,
    running: Option<oneshot::Receiver<T>>,
    latest: T,
}

impl<T: Clone + Send + 'static> Check<T> {
    /// Returns the result of a job that has just ended, and starts `job` if the last one started at least
    /// `interval` ago.
    pub(super) fn poll(&mut self, interval: Duration, job: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let ended = match self.running.as_mut().map(oneshot::Receiver::try_recv) {
            Some(Err(TryRecvError::Empty)) => return None,
            ended => ended.and_then(Result::ok),
        };
        self.running = None;

        if self.started.is_none_or(|started| started.elapsed() >= interval) {
            let (sender, receiver) = oneshot::channel();
            let thread = std::thread::Builder::new().name("health-check".into());
            self.running = thread.spawn(move || drop(sender.send(job()))).ok().map(|_| receiver);
            self.started = Some(Instant::now());
        }

        ended
    }

    /// Like [`Self::poll`], but returns the most recent result.
    pub(super) fn latest(&mut self, interval: Duration, job: impl FnOnce() -> T + Send + 'static) -> T {
        if let Some(result) = self.poll(interval, job) {
            self.latest = result;
        }
        self.latest.clone()
    }

    /// Starts `job`, unless the previous job still runs, and waits for the result. Returns `None` once the
    /// running job has taken longer than `limit`, so a result is never older than that.
    pub(super) async fn run(
        &mut self,
        limit: Duration,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        self.poll(Duration::ZERO, job);
        let left = limit.checked_sub(self.running_for()?)?;
        let result = timeout(left, self.running.as_mut()?).await.ok()?;
        self.running = None;
        result.ok()
    }

    pub(super) fn running_for(&self) -> Option<Duration> {
        self.running.as_ref().and(self.started).map(|started| started.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_hung_job_blocks_no_caller_and_no_second_job_starts_beside_it() {
        let (release, hang) = std::sync::mpsc::channel::<u8>();
        let (mut check, limit) = (Check::default(), Duration::from_millis(20));
        assert_eq!(check.run(limit, move || hang.recv().unwrap()).await, None);
        assert_eq!(check.run(limit, || 2).await, None);

        release.send(1).unwrap();
        let mut result = None;
        while result.is_none() {
            result = check.run(limit, || 3).await;
        }
        assert_eq!(result, Some(3), "the late result is discarded");
    }
}
