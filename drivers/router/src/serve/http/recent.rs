//! The HTTP/2 connections that were used last. Only these stay open while idle, because an HTTP/2 connection
//! cannot free its memory between requests: it keeps its buffers and its tables of headers.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use scp_host::lock;
use tokio::sync::Notify;

pub(in crate::serve) struct RecentConnections {
    count_max: usize,
    uses: Mutex<Uses>,
}

#[derive(Default)]
struct Uses {
    count: u64,
    /// Connections, keyed by the sequence number of their last use, starting at 1.
    last: BTreeMap<u64, Arc<Notify>>,
}

/// One connection's entry in the list of recent uses.
pub(super) struct Entry {
    recent: Arc<RecentConnections>,
    last_use: AtomicU64,
    evicted: Arc<Notify>,
}

impl RecentConnections {
    pub fn new(count_max: usize) -> Arc<Self> {
        Arc::new(Self { count_max, uses: Mutex::default() })
    }
}

impl Entry {
    pub fn new(recent: &Arc<RecentConnections>) -> Self {
        let entry = Self { recent: recent.clone(), last_use: AtomicU64::new(0), evicted: Arc::default() };
        entry.note_use();
        entry
    }

    /// Marks the connection as the most recently used, even if it was evicted while it had a request.
    pub fn note_use(&self) {
        let mut uses = lock(&self.recent.uses);
        uses.count += 1;

        let number = uses.count;
        uses.last.remove(&self.last_use.swap(number, Relaxed));
        uses.last.insert(number, self.evicted.clone());

        if uses.last.len() > self.recent.count_max
            && let Some((_, oldest)) = uses.last.pop_first()
        {
            oldest.notify_one();
        }
    }

    pub async fn evicted(&self) {
        self.evicted.notified().await;
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        lock(&self.recent.uses).last.remove(&self.last_use.load(Relaxed));
    }
}
