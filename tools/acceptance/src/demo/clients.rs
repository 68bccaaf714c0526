//! Clients that send numbered requests from background threads, and the record of those requests.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread::Scope,
    time::{Duration, Instant},
};

use anyhow::Result;
use scp_servers::{now, pause, wait_until};

use super::common::longest_gap;

/// Nice value of the clients. They get priority, because real clients have their own processors.
const NICENESS: i32 = -10;

pub struct Write<C> {
    pub client: C,
    /// Sequence number of the write. Each client counts from 1.
    pub number: u64,
    pub started: Instant,
    pub ended: Instant,
    /// `None` if the write was acknowledged.
    pub error: Option<String>,
}

impl<C> Write<C> {
    pub fn attempt(client: C, number: u64, send: impl FnOnce() -> Result<()>) -> Self {
        let started = now();
        let error = send().err().map(|error| format!("{error:#}"));
        Self { client, number, started, ended: now(), error }
    }
}

/// All writes, in the order in which they ended.
pub struct Writes<C>(pub Vec<Write<C>>);

impl<C> Default for Writes<C> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<C: Copy + Eq> Writes<C> {
    pub fn of(&self, client: C) -> impl DoubleEndedIterator<Item = &Write<C>> {
        self.0.iter().filter(move |write| write.client == client)
    }

    pub fn acknowledged(&self, client: C) -> impl Iterator<Item = &Write<C>> {
        self.of(client).filter(|write| write.error.is_none())
    }

    pub fn last_error(&self, client: C) -> &str {
        self.of(client).next_back().and_then(|write| write.error.as_deref()).unwrap_or("no answer")
    }

    /// Whether a write that started after that moment has been acknowledged.
    pub fn has_written(&self, client: C, since: Instant) -> bool {
        self.acknowledged(client).any(|write| write.started >= since)
    }

    /// Whether every write that started before that moment is known to have ended.
    pub fn has_ended_all(&self, client: C, before: Instant) -> bool {
        let later = self.of(client).filter(|write| write.started >= before).map(|write| write.number).min();
        later.is_some_and(|last| self.of(client).filter(|write| write.number <= last).count() as u64 == last)
    }

    /// The longest time without an acknowledgement between two moments.
    pub fn longest_gap(&self, client: C, from: Instant, to: Instant) -> Duration {
        longest_gap(self.acknowledged(client).map(|write| write.ended), from, to)
    }
}

#[derive(Clone, Copy)]
pub struct Pace {
    /// Minimum time between the starts of two writes.
    pub interval: Duration,
    /// If a write takes this long, the client starts the next one concurrently, so that a dead connection
    /// does not hide a recovery.
    pub overlap_after: Duration,
    /// Maximum concurrent writes of one client. Without a limit, a service that is slow for a while may never catch up.
    pub in_flight_max: usize,
}

#[derive(Default)]
pub struct Threads {
    is_stopped: AtomicBool,
}

/// Stops the threads when it is dropped.
pub struct Running<'a>(pub &'a Threads);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.is_stopped.store(true, Ordering::Relaxed);
    }
}

impl Threads {
    /// Spawns a thread that calls `step` with 1, 2, 3 and so on, until the threads are stopped.
    pub fn repeat<'a>(&'a self, scope: &'a Scope<'a, '_>, step: impl FnMut(u64) + Send + 'a) {
        scope.spawn(move || {
            // The priority applies to this thread and its children. A container may not permit it.
            let _ = rustix::process::setpriority_process(None, NICENESS);
            (1..).take_while(|_| !self.is_stopped.load(Ordering::Relaxed)).for_each(step);
        });
    }

    pub fn start_client<'a>(
        &'a self,
        scope: &'a Scope<'a, '_>,
        pace: Pace,
        write: impl Fn(u64) + Copy + Send + 'a,
    ) {
        let mut in_flight = Vec::new();
        self.repeat(scope, move |number| {
            let write = scope.spawn(move || write(number));
            pause(pace.interval);
            wait_until(pace.overlap_after - pace.interval, || write.is_finished().then_some(()));
            in_flight.push(write);
            while in_flight.iter().filter(|write| !write.is_finished()).count() >= pace.in_flight_max {
                pause(pace.interval);
            }
            in_flight.retain(|write| !write.is_finished());
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_that_was_overtaken_is_still_awaited() {
        let start = now();
        let at = |second| start + Duration::from_secs(second);
        let write = |number| Write { client: (), number, started: at(number), ended: at(9), error: None };
        let has_ended =
            |numbers: &[u64]| Writes(numbers.iter().copied().map(write).collect()).has_ended_all((), at(3));
        assert!(!has_ended(&[1, 2]));
        assert!(!has_ended(&[1, 3, 4]));
        assert!(has_ended(&[1, 3, 2, 5]));
    }
}
