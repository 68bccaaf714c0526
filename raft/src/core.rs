//! One openraft instance and its open log. Both are replaced when the disk recovers from a
//! failure; the state machine is retained.

use std::{sync::Arc, time::Duration};

use openraft::{
    Instant as _, ReadPolicy, ServerState,
    async_runtime::WatchReceiver,
    errors::{Fatal, LinearizableReadError, RaftError},
    raft::linearizable_read::LinearizerOption,
};
use scp_model::NodeId;

use crate::{
    applier::Applier,
    config::Config,
    disk::Disk,
    error::StartError,
    lease::Lease,
    log::Log,
    network::Network,
    peers::Peers,
    returning::Returning,
    silence::Silence,
    ticks::Timers,
    types::{LogId, Types},
    wire::Refusal,
};

pub(crate) type Openraft = openraft::Raft<Types, Applier>;

#[derive(Clone)]
pub(crate) struct Core {
    pub(crate) raft: Openraft,
    pub(crate) log: Log,
    pub(crate) applier: Applier,
    pub(crate) lease: Lease,
    pub(crate) silence: Silence,
    pub(crate) returning: Arc<Returning>,
    config: Arc<Config>,
}

/// The parts that survive when the `Core` is replaced after a disk failure.
#[derive(Clone)]
pub(crate) struct Parts {
    pub(crate) config: Arc<Config>,
    pub(crate) disk: Arc<dyn Disk>,
    pub(crate) network: Arc<dyn Network>,
    pub(crate) applier: Applier,
    pub(crate) returning: Arc<Returning>,
}

impl Core {
    /// Opens the log and starts openraft. `void_from` is the number of the first group (batch of log records)
    /// that the previous `Core` failed to sync; that group and all later ones are discarded.
    pub(crate) async fn open(parts: &Parts, void_from: Option<u64>) -> Result<Self, StartError> {
        let Parts { config, disk, network, applier, returning } = parts.clone();
        let segment_bytes = config.segment_bytes;
        let opened = applier.worker().run(move || Log::open(disk, segment_bytes, void_from)).await;
        let (log, cut) = opened.map_err(|_| StartError::Core("the runtime is shutting down".into()))??;
        if cut {
            tracing::warn!("an unfinished write was cut from the end of the log");
        }
        applier.settled().await;

        // A quorum may have committed entries that this node applied but could not sync. The state machine is
        // then ahead of the log, so a snapshot must cover the missing entries.
        if applier.last() > log.last() {
            applier.save_snapshot().await.map_err(|error| StartError::Core(error.to_string()))?;
        }

        if config.has_taken_part && !log.has_vote() {
            log.close().await;
            return Err(StartError::Forgotten(config.node));
        }

        let snapshot = applier.snapshots().current();
        let covered = snapshot.as_ref().and_then(|file| file.meta.last_log_id);
        let due = config.snapshot_due(snapshot.map_or(0, |file| file.offer.bytes));
        log.set_snapshot(covered.map(|id| id.index), due);

        let openraft_config =
            Arc::new(config.openraft().map_err(|error| StartError::Config(Arc::new(error)))?);
        let node = config.node;
        if config.goes_on_alone {
            log.go_on_alone(node).await.map_err(|error| StartError::Core(error.to_string()))?;
        }

        let delays = log.delays().clone();
        let silence = Silence::new(config.clone(), delays.clone());
        let lease = Lease::new(config.clone(), delays.clone());

        let peers = Peers {
            network,
            worker: applier.worker(),
            config: config.clone(),
            silence: silence.clone(),
            delays: delays.clone(),
        };

        applier.begin_replay();
        let raft = Openraft::new(node, openraft_config, peers, log.clone(), applier.clone()).await;
        applier.end_replay();

        let raft = raft.map_err(|error| match applier.too_new() {
            Some(too_new) => StartError::TooNew(too_new.clone()),
            None => StartError::Core(error.to_string()),
        })?;

        silence.watch(raft.server_metrics());
        tokio::spawn(
            Timers::new(raft.clone(), config.clone(), delays, lease.clone()).run(returning.standing()),
        );
        Ok(Self { raft, log, applier, lease, silence, returning, config })
    }

    /// Stops openraft, then the log. Returns the number of the first group (batch of log records) that is not
    /// known to be synced.
    pub(crate) async fn close(&self) -> Option<u64> {
        if let Err(error) = self.raft.try_shutdown().await {
            tracing::warn!(%error, "openraft did not end in order");
        }
        self.log.close().await
    }

    /// Starts to hand leadership to a voter.
    pub(crate) async fn transfer_to(&self, voter: NodeId) -> Result<(), Fatal<Types>> {
        self.lease.transfer();
        self.raft.trigger().transfer_leader(voter).await
    }

    /// Why this node takes no writes.
    pub(crate) fn read_only(&self) -> Option<String> {
        let space = self.log.space();
        let space = space.borrow();
        if let Some(error) = space.failed.as_ref().or(space.full.as_ref()) {
            return Some(error.to_string());
        }
        if self.log.is_overgrown() {
            return Some("no snapshot could be taken for too long".to_owned());
        }
        None
    }

    /// Checks that the log can accept entries. On a full disk, a follower uses up to three quarters of its
    /// spare segment, because the leader may have sent entries before it knew. The rest is for votes and a
    /// new leader's first entries.
    pub(crate) fn takes_entries(&self) -> Result<(), Refusal> {
        self.used_up().map_or(Ok(()), |why| Err(Refusal::ReadOnly(why)))
    }

    fn used_up(&self) -> Option<String> {
        let space = self.log.space();
        let space = space.borrow();
        let full = space.full.as_ref()?;
        if space.reserve < self.config.segment_bytes / 4 { Some(full.to_string()) } else { None }
    }

    /// Returns the reason if the local log cannot accept any more entries, not even those that the other nodes have committed.
    pub(crate) fn stuck(&self) -> Option<String> {
        let failed = self.log.space().borrow().failed.as_ref().map(ToString::to_string);
        failed.or_else(|| self.used_up())
    }

    /// On the leader, returns the index that a read must see, confirmed by a quorum.
    pub(crate) async fn read_index(&self) -> Result<u64, Refusal> {
        let policy = if scp_mutant::on("lease-without-margin") {
            ReadPolicy::LeaseRead
        } else {
            ReadPolicy::ReadIndex
        };

        let wait = self.log.delays().extend(self.config.election_timeout_max);
        match self.raft.get_read_log_id(LinearizerOption::from(policy).with_wait_timeout(wait)).await {
            Ok((read, _)) => Ok(read.index()),
            Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_))) => Err(Refusal::NotLeader),
            Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))) => Err(Refusal::NoQuorum),
            Err(RaftError::Fatal(_)) => Err(Refusal::Stopped),
        }
    }

    /// On the leader: the index that covers every write acknowledged when a quorum last confirmed the
    /// leadership, and how long ago that was.
    pub(crate) fn last_confirmed(&self) -> Result<(u64, Duration), Refusal> {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        if metrics.state != ServerState::Leader {
            return Err(Refusal::NotLeader);
        }

        // Use the commit index only if it is from the current term. Until a new leader commits an entry of
        // its own, it may not know all that its predecessor committed.
        let is_of_current_term = |id: &&LogId| id.committed_leader_id().term == metrics.current_term;
        let committed =
            metrics.local_committed.as_ref().filter(is_of_current_term).ok_or(Refusal::NoQuorum)?;
        let confirmed_at = metrics.last_quorum_acked.as_ref().ok_or(Refusal::NoQuorum)?;
        Ok((committed.index, (**confirmed_at).elapsed()))
    }
}
