//! Counts the guest's requests. Each head is a process of its own, so the counters are those of one volume.

use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};

pub(super) static READS: Counter = Counter::new();
pub(super) static WRITES: Counter = Counter::new();

/// The I/O that a head's guest has requested since the head started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    pub reads: u64,
    pub read_bytes: u64,
    pub writes: u64,
    pub written_bytes: u64,
}

pub(super) struct Counter {
    requests: AtomicU64,
    bytes: AtomicU64,
}

impl Counter {
    const fn new() -> Self {
        Self { requests: AtomicU64::new(0), bytes: AtomicU64::new(0) }
    }

    pub(super) fn count(&self, bytes: u64) {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
    }
}

pub(super) fn total() -> Traffic {
    let [reads, read_bytes, writes, written_bytes] =
        [&READS.requests, &READS.bytes, &WRITES.requests, &WRITES.bytes]
            .map(|counter| counter.load(Ordering::Relaxed));
    Traffic { reads, read_bytes, writes, written_bytes }
}
