//! The real clock. Only this module may read it; the crate needs it because it runs real processes.
#![allow(clippy::disallowed_methods)] // The ban keeps real time out of simulated code; none is here.

use std::time::{Duration, Instant};

/// The monotonic clock.
pub fn now() -> Instant {
    Instant::now()
}

/// Sleeps for the duration.
pub fn pause(duration: Duration) {
    std::thread::sleep(duration);
}

/// Poll interval for external conditions: too short for a person to notice, and far longer than a poll takes.
pub(crate) const POLL_EVERY: Duration = Duration::from_millis(20);

/// Polls until `ready` returns a value. Returns `None` after `limit`.
pub fn wait_until<T>(limit: Duration, mut ready: impl FnMut() -> Option<T>) -> Option<T> {
    let begin = now();
    loop {
        if let Some(value) = ready() {
            return Some(value);
        }
        if begin.elapsed() > limit {
            return None;
        }
        pause(POLL_EVERY);
    }
}

/// Polls until a condition holds. Returns `None` after `limit`.
pub fn wait_for(limit: Duration, mut holds: impl FnMut() -> bool) -> Option<()> {
    wait_until(limit, || holds().then_some(()))
}

/// Retries an attempt. Returns the first success, or the last error.
pub fn retry<T, E>(
    limit: Duration,
    interval: Duration,
    mut attempt: impl FnMut() -> Result<T, E>,
) -> Result<T, E> {
    let started = now();
    loop {
        match attempt() {
            Err(_) if started.elapsed() < limit => pause(interval),
            outcome => return outcome,
        }
    }
}
