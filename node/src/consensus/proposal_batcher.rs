//! Batches the proposals of concurrent callers.
//!
//! While [`BATCHES_MAX`] batches are in flight, new proposals accumulate into the next
//! batch: one request to the leader, one hand-over to Raft, one answer. A lone proposal never waits.

use std::sync::Arc;

use bytes::Bytes;
use scp_backend::ClusterError;
use scp_mesh::Transport;
use scp_model::Answer;
use scp_raft::Raft;
use tokio::sync::{Semaphore, mpsc, oneshot};

use crate::consensus::proposer::{Try, attempt_many};

/// Maximum number of batches in progress: one being replicated while another is in transit.
const BATCHES_MAX: usize = 2;
/// Maximum number of proposals in a batch, equal to the limit of one request to `/v1/batch`.
const BATCH_MAX: usize = 512;
/// Approximate size limit of a batch. Even with one more entry of the largest size, the batch fits the
/// channel that forwards it to the leader.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Maximum number of proposals waiting for a batch, equal to what Raft accepts at once. Further ones are
/// rejected.
const WAITING_MAX: usize = 4096;

struct Waiting {
    entry: Bytes,
    answer: oneshot::Sender<Result<Answer, Try>>,
}

/// Combines proposals into batches. Cheap to clone; its task ends when the last clone is dropped.
#[derive(Clone)]
pub struct ProposalBatcher {
    queue: mpsc::Sender<Waiting>,
}

impl ProposalBatcher {
    pub fn start(raft: Raft, transport: Arc<dyn Transport>) -> Self {
        let (queue, waiting) = mpsc::channel(WAITING_MAX);
        tokio::spawn(gather(raft, transport, waiting));
        Self { queue }
    }

    /// Proposes an entry once as part of a batch, without retrying.
    pub async fn attempt(&self, entry: Bytes) -> Result<Answer, Try> {
        let (answer, answered) = oneshot::channel();
        self.queue.try_send(Waiting { entry, answer }).map_err(|_| Try::Never(ClusterError::Overloaded))?;
        answered.await.unwrap_or_else(|_| Err(Try::Again("this node is going down".into())))
    }
}

async fn gather(raft: Raft, transport: Arc<dyn Transport>, mut waiting: mpsc::Receiver<Waiting>) {
    let places = Arc::new(Semaphore::new(BATCHES_MAX));
    loop {
        let place = places.clone().acquire_owned().await.expect("this semaphore is never closed");
        let Some(first) = waiting.recv().await else { return };

        // Yield, so that the other requests that arrived together can add their proposals before the batch is
        // sent.
        tokio::task::yield_now().await;

        let mut bytes = first.entry.len();
        let mut entries = vec![first.entry];
        let mut callers = vec![first.answer];
        while entries.len() < BATCH_MAX
            && bytes < BATCH_BYTES_MAX
            && let Ok(Waiting { entry, answer }) = waiting.try_recv()
        {
            bytes += entry.len();
            entries.push(entry);
            callers.push(answer);
        }

        let raft = raft.clone();
        let transport = transport.clone();
        tokio::spawn(async move {
            let answers = attempt_many(&raft, &*transport, entries).await;
            drop(place);
            for (caller, answer) in callers.into_iter().zip(answers) {
                // Ignore the error: the caller may have stopped waiting.
                let _ = caller.send(answer);
            }
        });
    }
}
