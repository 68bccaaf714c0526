//! Handles peers' requests.

use openraft::{
    ServerState,
    async_runtime::WatchReceiver,
    raft::{
        AppendEntriesRequest, AppendError, TransferLeaderError, TransferLeaderRequest, VoteRequest,
        VoteResponse,
    },
};
use scp_model::NodeId;
use tokio::time::Instant;

use crate::{
    core::Core,
    log::record::Ballot,
    snapshot::Offer,
    types::{Entry, LogId, Types, Vote},
    wire::{Append, Appended, Canvass, Refusal, Request, Response, TransferAnswer},
};

type Snapshot = openraft::alias::SnapshotOf<Types, crate::snapshot::SnapshotFile>;

impl Core {
    /// Executes a peer's request. Never fails: a refusal is a response.
    pub(crate) async fn answer(&self, from: NodeId, request: Request) -> Response {
        self.execute(from, request).await.unwrap_or_else(Response::Refused)
    }

    async fn execute(&self, from: NodeId, request: Request) -> Result<Response, Refusal> {
        if let Some(claimed) = claimed_sender(&request).filter(|&claimed| claimed != from) {
            return Err(Refusal::Invalid(format!("node {from} speaks for {claimed}")));
        }

        self.returning.admits(&request)?;
        match request {
            Request::Append(append) => self.append(append).await,
            // Box the future of the rare requests. Nearly all requests are appends, which would otherwise pay
            // for copying that larger future.
            other => Box::pin(self.execute_rare(from, other)).await,
        }
    }

    async fn execute_rare(&self, from: NodeId, request: Request) -> Result<Response, Refusal> {
        match request {
            Request::Append(append) => self.append(append).await,
            Request::Vote(canvass) => self.vote(canvass).await,
            Request::PreVote(canvass) => self.pre_vote(canvass).await,
            Request::Transfer { leader, to, last } => {
                self.lease.transfer();
                let request = TransferLeaderRequest::new(leader.into(), to, last.map(LogId::from));
                let answer = self.raft.handle_transfer_leader(request).await.map_err(|_| Refusal::Stopped)?;
                Ok(Response::Transfer(transfer_answer(answer)))
            }
            Request::SnapshotOffer { leader, offer } => self.offered(leader, offer).await,
            Request::SnapshotChunk { leader, offer, offset, bytes } => {
                self.check_leader(leader)?;
                let snapshots = self.applier.snapshots();
                let received =
                    self.applier.worker().run(move || snapshots.received(offer, offset, &bytes)).await;
                let next_offset = received
                    .map_err(|_| Refusal::Stopped)?
                    .map_err(|error| Refusal::Disk(error.to_string()))?;
                // `None` means that this node has no part of the snapshot, so the sender must restart at offset 0.
                Ok(Response::SnapshotAt(next_offset.unwrap_or(0)))
            }
            Request::SnapshotInstall { leader, offer } => self.install(leader, offer).await,
            Request::ReadIndex => self.read_index().await.map(Response::ReadIndex),
            Request::Writable => match self.read_only() {
                None => Ok(Response::Writable),
                Some(why) => Err(Refusal::ReadOnly(why)),
            },
            Request::LastConfirmed => {
                self.last_confirmed().map(|(index, ago)| Response::LastConfirmed { index, ago })
            }
            Request::Returned { last, lost } => Ok(Response::Recollection(self.recollect(from, last, lost))),
        }
    }

    /// This node's vote, and whether it is for a leader whose lease is still valid.
    pub(crate) async fn current_vote(&self) -> Result<(Vote, bool), Refusal> {
        let state = self.raft.with_raft_state(|state| (*state.vote_ref(), state.server_state)).await;
        let (vote, role) = state.map_err(|_| Refusal::Stopped)?;
        let is_leased = if role == ServerState::Leader {
            !self.silence.is_silent()
        } else {
            vote.committed && self.lease.end().is_some_and(|end| Instant::now() < end)
        };
        Ok((vote, is_leased))
    }

    /// Reports whether this node would vote for a candidate. This is not delegated to openraft, which would
    /// apply its fixed leader lease instead of our adaptive one.
    async fn pre_vote(&self, canvass: Canvass) -> Result<Response, Refusal> {
        let (vote, is_leased) = self.current_vote().await?;
        let last = self.log.last();
        let granted =
            !is_leased && canvass.last.map(LogId::from) >= last && Vote::from(canvass.ballot) >= vote;
        Ok(vote_response(VoteResponse::new(vote, last, granted)))
    }

    async fn vote(&self, canvass: Canvass) -> Result<Response, Refusal> {
        let (vote, is_leased) = self.current_vote().await?;
        if is_leased && !canvass.transfer {
            return Ok(vote_response(VoteResponse::new(vote, self.log.last(), false)));
        }

        let request = VoteRequest {
            vote: canvass.ballot.into(),
            last_log_id: canvass.last.map(LogId::from),
            // Claim a transfer even without one, to bypass openraft's fixed leader lease; our own lease
            // was checked above. openraft still compares the terms and the logs.
            leadership_transfer_from: Some(vote),
        };
        self.raft.vote(request).await.map(vote_response).map_err(|_| Refusal::Stopped)
    }

    async fn append(&self, append: Append) -> Result<Response, Refusal> {
        // Heartbeats are accepted whatever the disk's condition, because they do not need it.
        if !append.entries.is_empty() {
            self.takes_entries()?;
        }

        let request = AppendEntriesRequest {
            vote: Vote::from(append.leader),
            prev_log_id: append.previous.map(LogId::from),
            entries: append.entries.into_iter().map(Entry::from).collect(),
            leader_commit: append.committed.map(LogId::from),
        };
        self.lease.record_message(append.leader);

        let _renewal = (Some(request.vote) >= self.log.vote()).then(|| self.lease.renew());
        let answer = self.raft.append_entries(request).await.map_err(|_| Refusal::Stopped)?;
        Ok(Response::Append(match answer {
            Ok(_) => Appended::Success,
            Err(AppendError::Conflict { .. }) => Appended::Conflict,
            Err(AppendError::HigherVote(vote)) => Appended::HigherVote(vote.into()),
        }))
    }

    /// Snapshots are accepted only from the leader that this node follows, or a newer one.
    fn check_leader(&self, leader: Ballot) -> Result<(), Refusal> {
        let known = self.raft.metrics().borrow_watched().vote;
        if Vote::from(leader) >= known {
            return Ok(());
        }
        Err(Refusal::Invalid("a newer leader is known".into()))
    }

    async fn offered(&self, leader: Ballot, offer: Offer) -> Result<Response, Refusal> {
        self.check_leader(leader)?;
        let snapshots = self.applier.snapshots();
        let offset = self.applier.worker().run(move || snapshots.offered(offer)).await;
        let offset =
            offset.map_err(|_| Refusal::Stopped)?.map_err(|error| Refusal::Disk(error.to_string()))?;
        Ok(Response::SnapshotAt(offset))
    }

    async fn install(&self, leader: Ballot, offer: Offer) -> Result<Response, Refusal> {
        self.check_leader(leader)?;
        let snapshots = self.applier.snapshots();
        let file = self.applier.worker().run(move || snapshots.complete(offer)).await;
        let file = file.map_err(|_| Refusal::Stopped)?.map_err(|error| Refusal::Disk(error.to_string()))?;
        let snapshot = Snapshot { meta: file.meta.clone(), snapshot: file };
        let installed = self.raft.install_full_snapshot(Vote::from(leader), snapshot).await;
        installed
            .map(|response| Response::SnapshotInstalled(response.vote.into()))
            .map_err(|_| Refusal::Stopped)
    }
}

/// The node that the request claims to come from.
fn claimed_sender(request: &Request) -> Option<NodeId> {
    match request {
        Request::Append(append) => Some(append.leader.candidate),
        Request::Vote(canvass) | Request::PreVote(canvass) => Some(canvass.ballot.candidate),
        Request::Transfer { leader, .. }
        | Request::SnapshotOffer { leader, .. }
        | Request::SnapshotChunk { leader, .. }
        | Request::SnapshotInstall { leader, .. } => Some(leader.candidate),
        Request::ReadIndex | Request::Writable | Request::LastConfirmed | Request::Returned { .. } => None,
    }
}

fn vote_response(response: VoteResponse<Types>) -> Response {
    Response::Vote {
        ballot: response.vote.into(),
        granted: response.vote_granted,
        last: response.last_log_id.map(Into::into),
    }
}

fn transfer_answer(answer: Result<(), TransferLeaderError<Types>>) -> TransferAnswer {
    match answer {
        Ok(()) => TransferAnswer::Accepted,
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            TransferAnswer::VoteChanged { expected: expected.into(), actual: actual.into() }
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            TransferAnswer::LogBehind { expected: expected.map(Into::into), actual: actual.map(Into::into) }
        }
    }
}
