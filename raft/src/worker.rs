//! Runs blocking work in order, on the disk's executor: on one thread, or as tasks in a simulation.

use tokio::sync::{mpsc, oneshot};

use crate::disk::Executor;

/// Maximum number of queued jobs. A job is a snapshot, one of its chunks, or a batch of entries, so there are
/// only a handful.
const QUEUE_MAX: usize = 64;

type Work = Box<dyn FnOnce() + Send>;

#[derive(Clone)]
pub(crate) struct Worker {
    queue: mpsc::Sender<Work>,
}

/// The worker ended, because the runtime is shutting down.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Gone;

impl Worker {
    pub(crate) fn spawn(place: Executor) -> std::io::Result<Self> {
        let gate = match place {
            Executor::Thread => return Self::thread("raft-snapshot", || {}),
            Executor::Task(gate) => gate,
        };

        let (queue, mut work) = mpsc::channel::<Work>(QUEUE_MAX);
        tokio::spawn(async move {
            while let Some(work) = work.recv().await {
                gate().await;
                work();
            }
        });
        Ok(Self { queue })
    }

    /// Starts a dedicated thread, which first runs `begin`.
    pub(crate) fn thread(name: &str, begin: impl FnOnce() + Send + 'static) -> std::io::Result<Self> {
        let (queue, mut work) = mpsc::channel::<Work>(QUEUE_MAX);
        let run = move || {
            begin();
            while let Some(work) = work.blocking_recv() {
                work();
            }
        };
        std::thread::Builder::new().name(name.into()).spawn(run)?;
        Ok(Self { queue })
    }

    /// Runs `work` after everything submitted before it. It runs to its end even if the caller is dropped.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Gone> {
        let (done, result) = oneshot::channel();
        let work: Work = Box::new(move || drop(done.send(work())));
        self.queue.send(work).await.map_err(|_| Gone)?;
        result.await.map_err(|_| Gone)
    }
}
