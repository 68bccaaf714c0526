//! Sends openraft's requests to peers. There is one client per peer and purpose, and clients share only
//! the network interface, so an unresponsive peer blocks no other.

use std::{future::Future, pin::pin, sync::Arc, time::Duration};

use futures::{StreamExt, stream::FuturesUnordered};
use openraft::{
    RaftNetworkFactory, RaftNetworkV2,
    errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable as PeerUnreachable},
    network::RPCOption,
    raft::{
        AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError,
        TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
    },
};
use scp_model::NodeId;
use tokio::time::{Instant, sleep};

use crate::{
    config::Config,
    delays::Delays,
    log::{
        entry_bytes,
        record::{Ballot, LogEntry},
    },
    network::Network,
    silence::Silence,
    snapshot::SnapshotFile,
    types::{LogId, Types, Vote},
    wire::{
        Append, Appended, Canvass, Refusal, Request, Response, TransferAnswer, decode_response,
        encode_request,
    },
    worker::Worker,
};

/// How often a chunk is sent again before the transfer is left to openraft's next attempt.
const CHUNK_ATTEMPTS: u32 = 5;
/// Pause before a chunk is sent again.
const CHUNK_PAUSE: Duration = Duration::from_millis(100);
/// Timeout for installing a received snapshot: verifying, syncing and restoring the entire state.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum number of resends of one heartbeat that are in flight together. Resends time out early; only the
/// original heartbeat waits for the full call timeout.
const REPEATS_MAX: u32 = 3;
/// The slowest link on which a follower still catches up: 4 Mbit/s.
const LINK_BYTES_PER_MS_MIN: u64 = 500;

type RpcError = RPCError<Types>;
type Snapshot = openraft::alias::SnapshotOf<Types, SnapshotFile>;

/// Creates a client for each peer.
pub(crate) struct Peers {
    pub(crate) network: Arc<dyn Network>,
    pub(crate) worker: Worker,
    pub(crate) config: Arc<Config>,
    pub(crate) silence: Silence,
    pub(crate) delays: Delays,
}

impl RaftNetworkFactory<Types> for Peers {
    type Network = Client;

    async fn new_client(&mut self, target: NodeId, _node: &()) -> Client {
        Client {
            peer: target,
            network: self.network.clone(),
            worker: self.worker.clone(),
            config: self.config.clone(),
            silence: self.silence.clone(),
            delays: self.delays.clone(),
            unanswered_since: None,
        }
    }
}

/// Sends requests to one peer.
pub(crate) struct Client {
    peer: NodeId,
    network: Arc<dyn Network>,
    worker: Worker,
    config: Arc<Config>,
    silence: Silence,
    delays: Delays,
    /// When the first unanswered heartbeat was sent.
    unanswered_since: Option<Instant>,
}

impl Client {
    async fn ask(&self, request: &Request, timeout: Duration) -> Result<Response, RpcError> {
        ask(&*self.network, self.peer, request, timeout).await
    }

    fn call_timeout(&self) -> Duration {
        self.delays.extend(self.config.call_timeout)
    }

    /// Sends a request whose response renews the leader's lease, and measures the round trip.
    async fn exchange(&self, request: &Request, timeout: Duration) -> Result<Response, RpcError> {
        let sent_at = Instant::now();
        let response = self.ask(request, timeout).await?;
        if !matches!(response, Response::Refused(Refusal::Stopped | Refusal::Invalid(_))) {
            self.delays.record_round_trip(sent_at.elapsed());
            self.silence.record_response(self.peer);
        }
        Ok(response)
    }

    /// Sends a heartbeat, and repeats it until a response arrives, so that neither a lost message nor a
    /// follower's slow sync looks like the loss of the leader. A leader that has lost its quorum sends probes
    /// instead.
    async fn heartbeat(&mut self, request: &Request) -> Result<Response, RpcError> {
        let since = *self.unanswered_since.get_or_insert_with(Instant::now);
        let response = self.repeat(request, since).await?;
        self.unanswered_since = None;
        Ok(response)
    }

    async fn repeat(&self, request: &Request, unanswered_since: Instant) -> Result<Response, RpcError> {
        let attempt = async |timeout: Duration| {
            if self.silence.is_silent() {
                self.exchange(&Request::Writable, timeout).await?;
                self.await_quorum(self.config.heartbeat_timeout).await?;
            }
            self.exchange(request, timeout).await
        };

        let mut first = pin!(attempt(self.call_timeout()));
        let mut repeats = FuturesUnordered::new();
        loop {
            let pause = if unanswered_since.elapsed() < self.config.patience_max() {
                (self.config.heartbeat_timeout / 2 + self.delays.round_trip() / 8).min(self.config.heartbeat)
            } else {
                self.config.heartbeat
            };

            let repeated = async {
                while let Some(outcome) = repeats.next().await {
                    if let Ok(response) = outcome {
                        return Some(response);
                    }
                }
                None
            };

            tokio::select! {
                biased;
                outcome = &mut first => return outcome,
                Some(response) = repeated => return Ok(response),
                () = sleep(pause) => {}
            }
            repeats.push(attempt(pause * REPEATS_MAX));
        }
    }

    /// Sends entries, with a timeout that grows with the batch's size. With a fixed timeout, a large batch on
    /// a slow link would fail on every retry.
    async fn send_entries(&self, request: &Request, bytes: u64) -> Result<Response, RpcError> {
        if self.silence.is_silent() {
            self.await_quorum(self.config.call_timeout).await?;
        }
        let transfer = Duration::from_millis(bytes / LINK_BYTES_PER_MS_MIN);
        self.exchange(request, self.call_timeout() + transfer).await
    }

    /// Waits, at most for `limit`, while this node is a leader to which no quorum responds.
    async fn await_quorum(&self, limit: Duration) -> Result<(), RpcError> {
        let over = tokio::time::timeout(limit, self.silence.over()).await;
        Ok(over.map_err(|_| NetworkError::from_string("no quorum responds to this leader"))?)
    }

    fn unexpected(&self, response: Response) -> RpcError {
        // Back off from a refusal as from an unreachable peer: an immediate retry changes nothing.
        let why = match response {
            Response::Refused(why) => format!("node {}: {why}", self.peer),
            other => format!("node {} answered something else: {other:?}", self.peer),
        };
        PeerUnreachable::from_string(why).into()
    }

    async fn canvass(&self, request: Request, timeout: Duration) -> Result<VoteResponse<Types>, RpcError> {
        match self.ask(&request, timeout).await? {
            Response::Vote { ballot, granted, last } => {
                self.silence.record_response(self.peer);
                Ok(VoteResponse::new(Vote::from(ballot), last.map(LogId::from), granted))
            }
            other => Err(self.unexpected(other)),
        }
    }

    /// Sends the peer the missing part of the snapshot, chunk by chunk, and has it installed.
    async fn send(&self, leader: Ballot, file: SnapshotFile) -> Result<SnapshotResponse<Types>, RpcError> {
        let offer = file.offer;
        let timeout = self.call_timeout();
        let mut at = self.at(self.ask(&Request::SnapshotOffer { leader, offer }, timeout).await?)?;
        let mut failures = 0;
        while at < offer.bytes {
            let source = file.clone();
            let length = self.config.chunk_bytes;
            let offset = at;
            let bytes = self.worker.run(move || source.chunk(offset, length)).await;
            let bytes = bytes
                .map_err(|_| NetworkError::from_string("this node is stopping"))?
                .map_err(|error| NetworkError::new(&error))?;
            let chunk = Request::SnapshotChunk { leader, offer, offset, bytes: bytes.into() };
            let answer = self.ask(&chunk, timeout).await.and_then(|answer| self.at(answer));
            match answer {
                Ok(there) if there > at => {
                    at = there;
                    failures = 0;
                }
                // The chunk was lost, or the peer restarted. Offer the snapshot again, to learn the offset at which to continue.
                stalled => {
                    failures += 1;
                    if failures == CHUNK_ATTEMPTS {
                        return Err(stalled.err().unwrap_or_else(|| {
                            NetworkError::from_string(format!("node {} takes no chunk", self.peer)).into()
                        }));
                    }

                    sleep(CHUNK_PAUSE).await;
                    if let Ok(answer) = self.ask(&Request::SnapshotOffer { leader, offer }, timeout).await {
                        at = self.at(answer)?;
                    }
                }
            }
        }

        match self.ask(&Request::SnapshotInstall { leader, offer }, INSTALL_TIMEOUT).await? {
            Response::SnapshotInstalled(ballot) => Ok(SnapshotResponse::new(ballot.into())),
            other => Err(self.unexpected(other)),
        }
    }

    fn at(&self, answer: Response) -> Result<u64, RpcError> {
        match answer {
            Response::SnapshotAt(at) => Ok(at),
            // The peer follows a newer leader; openraft learns of that through its heartbeats.
            other => Err(self.unexpected(other)),
        }
    }
}

/// Sends one request to one peer.
pub(crate) async fn ask(
    network: &dyn Network,
    peer: NodeId,
    request: &Request,
    timeout: Duration,
) -> Result<Response, RpcError> {
    let bytes = encode_request(request).map_err(|error| NetworkError::new(&error))?;
    // The network promises the timeout; this enforces it even if an implementation does not.
    let answer = tokio::time::timeout(timeout, network.call(peer, bytes, timeout)).await;
    let answer = answer
        .map_err(|_| NetworkError::from_string(format!("node {peer} did not answer in {timeout:?}")))?
        .map_err(|error| PeerUnreachable::new(&error))?;
    Ok(decode_response(&answer).map_err(|error| NetworkError::new(&error))?)
}

impl RaftNetworkV2<Types> for Client {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendResult<Types>, RpcError> {
        let request = Request::Append(Append {
            leader: rpc.vote.into(),
            previous: rpc.prev_log_id.map(Into::into),
            entries: rpc.entries.iter().map(LogEntry::from).collect(),
            committed: rpc.leader_commit.map(Into::into),
        });

        let answer = if rpc.entries.is_empty() {
            self.heartbeat(&request).await?
        } else {
            self.send_entries(&request, rpc.entries.iter().map(entry_bytes).sum()).await?
        };

        match answer {
            Response::Append(Appended::Success) => Ok(Ok(rpc.last_log_id())),
            Response::Append(Appended::Partial(at)) => Ok(Ok(at.map(LogId::from))),
            Response::Append(Appended::Conflict) => match rpc.prev_log_id {
                Some(log_id) => Ok(Err(AppendError::Conflict { log_id, hint: None })),
                // Entries at the start of the log follow nothing that they could conflict with.
                None => Err(self.unexpected(answer)),
            },
            Response::Append(Appended::HigherVote(ballot)) => Ok(Err(AppendError::HigherVote(ballot.into()))),
            other => Err(self.unexpected(other)),
        }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RpcError> {
        self.canvass(Request::Vote(canvass(&rpc)), option.hard_ttl()).await
    }

    /// Overrides openraft's default, which would grant the pre-vote without contacting any peer.
    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RpcError> {
        // Use the plain call timeout, because a pre-vote needs no disk sync and is repeated several times a second.
        self.canvass(Request::PreVote(canvass(&rpc)), self.config.call_timeout).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        tokio::select! {
            closed = cancel => Err(closed.into()),
            sent = self.send(vote.into(), snapshot.snapshot) => sent.map_err(StreamingError::from),
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<Types>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RpcError> {
        let request = Request::Transfer {
            leader: (*rpc.from_leader()).into(),
            to: *rpc.to_node_id(),
            last: rpc.last_log_id().copied().map(Into::into),
        };

        match self.ask(&request, self.call_timeout()).await? {
            Response::Transfer(TransferAnswer::Accepted) => Ok(Ok(())),
            Response::Transfer(TransferAnswer::VoteChanged { expected, actual }) => {
                Ok(Err(TransferLeaderError::VoteChanged { expected: expected.into(), actual: actual.into() }))
            }
            Response::Transfer(TransferAnswer::LogBehind { expected, actual }) => {
                Ok(Err(TransferLeaderError::LogNotFlushed {
                    expected: expected.map(LogId::from),
                    actual: actual.map(LogId::from),
                }))
            }
            other => Err(self.unexpected(other)),
        }
    }
}

fn canvass(rpc: &VoteRequest<Types>) -> Canvass {
    Canvass {
        ballot: rpc.vote.into(),
        last: rpc.last_log_id.map(Into::into),
        transfer: rpc.leadership_transfer_from.is_some(),
    }
}
