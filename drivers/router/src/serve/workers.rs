//! The threads that serve clients: up to one for each core, started when the load requires them.
//!
//! Each has a runtime of its own. A client's connection stays on one thread with its backend connections, so a request to a local
//! backend wakes no other thread.

use std::{io, mem::ManuallyDrop, sync::Mutex, thread};

use scp_host::lock;
use tokio::runtime::{Builder, Handle};

/// Another thread starts when each has this many tasks. A connection has one or two.
const TASKS_PER_THREAD: usize = 32;

pub(super) struct Workers(Mutex<Threads>);

struct Threads {
    runtimes: Vec<Handle>,
    count_max: usize,
}

impl Workers {
    /// Creates the pool, with the calling thread as its first worker.
    pub fn new() -> Self {
        let count_max = thread::available_parallelism().map_or(1, usize::from);
        Self(Mutex::new(Threads { runtimes: vec![Handle::current()], count_max }))
    }

    /// The runtime for a new connection.
    pub fn choose(&self) -> Handle {
        let Threads { runtimes, count_max } = &mut *lock(&self.0);
        let tasks = |runtime: &Handle| runtime.metrics().num_alive_tasks();
        if runtimes.len() < *count_max && runtimes.iter().all(|runtime| tasks(runtime) >= TASKS_PER_THREAD) {
            match start() {
                Ok(runtime) => runtimes.push(runtime),
                Err(error) => {
                    tracing::warn!(%error, "cannot start another thread");
                    *count_max = runtimes.len();
                }
            }
        }

        runtimes.iter().min_by_key(|runtime| tasks(runtime)).expect("the main thread is a worker").clone()
    }

    /// Checks that no worker thread hangs: returns when each has run a task.
    pub async fn probe(&self) -> io::Result<()> {
        let tasks: Vec<_> = lock(&self.0).runtimes.iter().map(|runtime| runtime.spawn(async {})).collect();
        for task in tasks {
            task.await?;
        }
        Ok(())
    }
}

fn start() -> io::Result<Handle> {
    // Leak the runtime if the thread fails to start, because dropping a runtime within the caller's async task would panic.
    let runtime = ManuallyDrop::new(Builder::new_current_thread().enable_all().build()?);
    let handle = runtime.handle().clone();
    thread::Builder::new()
        .name("worker".to_owned())
        .spawn(move || runtime.block_on(std::future::pending::<()>()))?;
    Ok(handle)
}
