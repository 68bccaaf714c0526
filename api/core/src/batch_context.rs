//! Context shared by the changes of a batch: the caller, the state snapshot, and proposals to the leader.

use std::sync::Arc;

use futures::{StreamExt, stream::FuturesUnordered};
use scp_backend::{ClusterError, Consensus};
use scp_client::v1::BATCH_CHANGES_MAX;
use scp_model::{Answer, Proposal};
use tokio::sync::{mpsc, oneshot};

use super::call::Call;

/// Passed to each change of a batch, so that it need not authenticate the caller again.
#[derive(Clone)]
pub struct BatchContext {
    pub call: Call,
    pub proposals: Proposals,
}

struct Waiting {
    proposal: Proposal,
    answer: oneshot::Sender<Result<Answer, ClusterError>>,
}

/// Collects the proposal of each change.
#[derive(Clone)]
pub struct Proposals(mpsc::Sender<Waiting>);

impl Proposals {
    /// Returns the collector, and a future that sends all queued proposals to the leader together each time
    /// it is polled. Poll that future after the batch's changes, in the same task, so that it finds every
    /// proposal made so far. It completes once all changes have finished.
    pub fn carried(cluster: Arc<dyn Consensus>) -> (Self, impl Future<Output = ()> + Send) {
        let (queue, waiting) = mpsc::channel(BATCH_CHANGES_MAX);
        (Self(queue), carry(cluster, waiting))
    }

    pub async fn propose(&self, proposal: Proposal) -> Result<Answer, ClusterError> {
        let gone = || ClusterError::NoQuorum { why: "the request was given up".into() };
        let (answer, answered) = oneshot::channel();
        self.0.send(Waiting { proposal, answer }).await.map_err(|_| gone())?;
        answered.await.unwrap_or_else(|_| Err(gone()))
    }
}

async fn carry(cluster: Arc<dyn Consensus>, mut waiting: mpsc::Receiver<Waiting>) {
    let mut under_way = FuturesUnordered::new();
    let mut next = Vec::new();
    loop {
        tokio::select! {
            biased;
            count = waiting.recv_many(&mut next, BATCH_CHANGES_MAX) => {
                if count == 0 {
                    break;
                }
                under_way.push(propose(&*cluster, std::mem::take(&mut next)));
            }
            Some(()) = under_way.next(), if !under_way.is_empty() => {}
        }
    }

    while under_way.next().await.is_some() {}
}

async fn propose(cluster: &dyn Consensus, group: Vec<Waiting>) {
    let (proposals, callers): (_, Vec<_>) =
        group.into_iter().map(|waiting| (waiting.proposal, waiting.answer)).unzip();
    for (caller, answer) in callers.into_iter().zip(cluster.propose_many(proposals).await) {
        // The caller may have gone away.
        let _ = caller.send(answer);
    }
}
