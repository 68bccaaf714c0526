//! The real clock. Only this module may read it; the crate needs it because it runs real processes.
#![allow(clippy::disallowed_methods)] // The ban keeps real time out of simulated code; none is here.

use std::time::{Duration, Instant};

/// The monotonic clock.
pub fn now() -> Instant {
    Instant::now()
}

/// Lets other processes go on.
pub fn pause(duration: Duration) {
    std::thread::sleep(duration);
}

/// How often a condition outside this process is looked at: far below what a person notices, far above
/// what looking costs.
pub(crate) const POLL_EVERY: Duration = Duration::from_millis(20);

/// Waits until `ready` gives a value, for at most `limit`; none when it never did.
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

/// Waits until a condition holds; none if it never did.
pub fn wait_for(limit: Duration, mut holds: impl FnMut() -> bool) -> Option<()> {
    wait_until(limit, || holds().then_some(()))
}

/// Returns the first success, or the last error.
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
