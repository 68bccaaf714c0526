//! The table of the operations that run on this node, and their concurrency limits.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use scp_model::OperationId;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::{run::Live, slots::Slots};

/// Maximum number of a project's concurrent operations, because each writes to the system disk as fast as it can. Further
/// ones wait, or move to another server.
pub const CONCURRENT_MAX: usize = 8;

pub struct Runners {
    pub places: Slots,
    /// A separate concurrency limit for sandboxed jobs, such as dumps, which can wait for a lock for hours
    /// and must not delay snapshots.
    pub jobs: Slots,
    tasks: Mutex<BTreeMap<OperationId, watch::Receiver<Live>>>,
    pub stop: CancellationToken,
}

impl Default for Runners {
    fn default() -> Self {
        Self {
            places: Slots::new(CONCURRENT_MAX),
            jobs: Slots::new(CONCURRENT_MAX),
            tasks: Mutex::default(),
            stop: CancellationToken::new(),
        }
    }
}

impl Runners {
    pub fn tasks(&self) -> MutexGuard<'_, BTreeMap<OperationId, watch::Receiver<Live>>> {
        self.tasks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns an operation's in-memory status; `None` if this node does not run it.
    pub fn live(&self, id: OperationId) -> Option<Live> {
        self.tasks().get(&id).map(|live| live.borrow().clone())
    }
}
