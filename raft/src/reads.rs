//! Batched linearizable reads.
//!
//! A read may use the result of any leadership confirmation that *started* after the read did. Reads that arrive
//! during a confirmation therefore wait for the next one, and share it: one round of messages serves
//! them all, on the leader and on other nodes alike.

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{mpsc, oneshot},
    time::Instant,
};

use crate::{
    error::ReadError,
    peers::ask,
    raft::Inner,
    wire::{Refusal, Request, Response},
};

/// Maximum number of reads that wait for a quorum to confirm the leader. Further callers wait for space in the queue.
const READS_MAX: usize = 16384;
/// Pause before a read that found no leader is retried.
pub(crate) const READ_PAUSE: Duration = Duration::from_millis(20);

pub(crate) type Reads = mpsc::Sender<oneshot::Sender<Result<u64, ReadError>>>;

/// Creates the queue, which ends when the last handle is dropped.
pub(crate) fn queue() -> (Reads, mpsc::Receiver<oneshot::Sender<Result<u64, ReadError>>>) {
    mpsc::channel(READS_MAX)
}

pub(crate) async fn serve(
    inner: std::sync::Weak<Inner>,
    mut reads: mpsc::Receiver<oneshot::Sender<Result<u64, ReadError>>>,
) {
    let mut waiting = Vec::new();
    while reads.recv_many(&mut waiting, READS_MAX).await > 0 {
        let Some(inner) = inner.upgrade() else { return };
        let confirmed = confirm(&inner).await;
        for read in waiting.drain(..) {
            let _ = read.send(confirmed.clone());
        }
    }
}

/// Obtains a read index that a quorum has confirmed, locally or from the leader.
async fn confirm(inner: &Arc<Inner>) -> Result<u64, ReadError> {
    let core = inner.core().ok_or(ReadError::Stopped)?;
    let node = inner.parts.config.node;
    let leader = core.raft.current_leader().await.ok_or(ReadError::NoLeader)?;
    if leader == node {
        return core.read_index().await.map_err(|refusal| refused(leader, refusal));
    }

    let timeout = core.log.delays().extend(inner.parts.config.call_timeout);
    let mut status = inner.status();
    let known = status.borrow().leader;
    let sent_at = Instant::now();

    let response = tokio::select! {
        biased;
        response = ask(&*inner.parts.network, leader, &Request::ReadIndex, timeout) => response,
        _ = status.wait_for(|status| status.leader != known) => return Err(ReadError::NoLeader),
    };
    if matches!(response, Ok(Response::ReadIndex(_))) {
        core.log.delays().record_round_trip(sent_at.elapsed());
    }

    match response {
        Ok(Response::ReadIndex(index)) => Ok(index),
        Ok(Response::Refused(refusal)) => Err(refused(leader, refusal)),
        Ok(other) => Err(ReadError::Leader { leader, why: format!("it answered {other:?}") }),
        Err(error) => Err(ReadError::Leader { leader, why: error.to_string() }),
    }
}

/// Returns the leader's commit index, and how long ago a quorum last confirmed the leader. The index covers all writes
/// acknowledged before then. `None` if the leader is unreachable, or cannot answer without contacting its peers.
pub(crate) async fn last_confirmed(inner: &Inner) -> Option<(u64, Duration)> {
    let core = inner.core()?;
    let leader = core.raft.current_leader().await?;
    if leader == inner.parts.config.node {
        return core.last_confirmed().ok();
    }

    let timeout = inner.parts.config.election_timeout_max;
    match ask(&*inner.parts.network, leader, &Request::LastConfirmed, timeout).await {
        Ok(Response::LastConfirmed { index, ago }) => Some((index, ago)),
        Ok(_) | Err(_) => None,
    }
}

fn refused(leader: scp_model::NodeId, refusal: Refusal) -> ReadError {
    match refusal {
        Refusal::NoQuorum => ReadError::NoQuorum,
        Refusal::NotLeader => ReadError::NoLeader,
        Refusal::Stopped | Refusal::ReadOnly(_) | Refusal::Invalid(_) | Refusal::Disk(_) => {
            ReadError::Leader { leader, why: refusal.to_string() }
        }
    }
}
