//! Locks on ranges of numbers, granted in the order of the requests.

use std::{
    cell::{Cell, RefCell},
    ops::Range,
};

use tokio::sync::Notify;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Shared,
    Exclusive,
}

struct Request {
    id: u64,
    range: Range<u64>,
    mode: Mode,
}

#[derive(Default)]
pub(crate) struct Locks {
    /// Granted and waiting lock requests, one for each operation in flight.
    queue: RefCell<Vec<Request>>,
    last: Cell<u64>,
    released: Notify,
}

pub(crate) struct Guard<'a> {
    locks: &'a Locks,
    id: u64,
}

impl Locks {
    pub(crate) async fn lock(&self, range: Range<u64>, mode: Mode) -> Guard<'_> {
        let id = self.last.get() + 1;
        self.last.set(id);
        self.queue.borrow_mut().push(Request { id, range: range.clone(), mode });
        let guard = Guard { locks: self, id };

        let conflicts = |other: &Request| {
            let overlaps = other.range.start < range.end && range.start < other.range.end;
            other.id < id && overlaps && (mode == Mode::Exclusive || other.mode == Mode::Exclusive)
        };
        while self.queue.borrow().iter().any(conflicts) {
            self.released.notified().await;
        }

        guard
    }
}

impl Drop for Guard<'_> {
    fn drop(&mut self) {
        self.locks.queue.borrow_mut().retain(|request| request.id != self.id);
        self.locks.released.notify_waiters();
    }
}
