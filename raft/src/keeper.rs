//! Supervises a node's Raft: publishes its status, takes snapshots as the log grows, waits out a full
//! disk, and reopens everything after a disk failure.
//!
//! # When the disk is full
//! The writer could not allocate its next spare segment; most of the current one is still free. From
//! then on:
//! - this node refuses writes ([`WriteError::ReadOnly`](crate::WriteError)); a leader first transfers leadership
//!   to a voter with a writable disk, if there is one;
//! - a follower accepts the leader's entries until a quarter of the reserve is left, then refuses them;
//!   heartbeats, votes and reads continue;
//! - the allocation is retried every [`Config::retry`](crate::Config); once it succeeds, normal operation resumes.
//!
//! The same applies when the log has grown far beyond its limit because no snapshot could be taken.
//! openraft, for which a storage error is fatal, never sees the condition.
//!
//! # When the disk fails
//! Record groups that the writer could not sync are discarded. openraft is stopped, and every `retry` the log is reopened
//! without those groups, until that succeeds; then openraft restarts on it. The state machine
//! retains its state, so reads that need no quorum continue meanwhile.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use openraft::{
    Instant as _, ServerState, TokioInstant,
    async_runtime::WatchReceiver,
    errors::Fatal,
    metrics::{RaftDataMetrics, RaftServerMetrics},
};
use scp_model::NodeId;
use tokio::{
    sync::watch,
    time::{Instant, MissedTickBehavior, interval, sleep_until},
};

use crate::{
    core::Core,
    error::StartError,
    peers::ask,
    raft::Inner,
    roles::Roles,
    status::{Peer, Role, Status},
    types::Types,
    wire::{Request, Response},
};

/// How long to wait for openraft to notice a finished snapshot, which is normally immediate. A timeout is
/// harmless, because the log is purged again after the next snapshot.
const SNAPSHOT_SEEN_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval between two publications of the log position, which changes with every entry. The leader and the
/// voters are published immediately.
const PACE: Duration = Duration::from_millis(50);

type Logs = openraft::alias::WatchReceiverOf<Types, RaftDataMetrics<Types>>;

/// Runs until the node is stopped.
pub(crate) async fn keep(inner: Arc<Inner>, mut stop: watch::Receiver<bool>) {
    let mut retry = interval(inner.parts.config.retry);
    retry.set_missed_tick_behavior(MissedTickBehavior::Delay);

    let compacting = Arc::new(AtomicBool::new(false));
    while let Some(core) = inner.core() {
        let mut logs = core.raft.data_metrics();
        let mut roles = Roles::watch(&core.raft);
        let mut space = core.log.space();

        let grown = core.log.grown();
        let mut standing = core.returning.standing();
        loop {
            let inputs = StatusInputs::now(&core);
            // An openraft that has ended does not mean a stopped node: the condition decides what is published.
            if inputs.group.state != ServerState::Shutdown {
                inner.publish(inputs.status(&inner, &core));
            }

            match condition(&core, &stop) {
                Condition::Healthy => {}
                Condition::Failed(why) => {
                    tracing::error!(why, "the disk failed; Raft waits for it");
                    inner.restarting(&why);
                    let recovered = async { reopen(&inner, core.close().await).await };
                    tokio::select! {
                        () = recovered => break,
                        () = stop_requested(&mut stop) => return,
                    }
                }
                Condition::TooNew(why) => {
                    core.close().await;
                    inner.ended(Role::Stopped, &why);
                    return;
                }
                Condition::Panicked => return report_panic(&inner),
            }

            tokio::select! {
                is_running = await_status_change(&core, &mut roles, &mut logs, &inputs) => {
                    // openraft has stopped although the disk is healthy. Unless the stop was requested, one
                    // of its tasks has panicked.
                    if !is_running && condition(&core, &stop) == Condition::Healthy {
                        if !*stop.borrow() {
                            report_panic(&inner);
                        }
                        return;
                    }
                }
                _ = space.changed() => {}
                _ = standing.changed() => {}
                () = grown.notified() => compact_aside(&inner, &core, &compacting),
                _ = retry.tick() => if core.read_only().is_some() {
                    core.log.replenish().await;
                    if core.log.has_outgrown_snapshot() {
                        compact_aside(&inner, &core, &compacting);
                    }
                    hand_over(&inner, &core).await;
                },
                () = stop_requested(&mut stop) => return,
            }
        }
    }
}

/// Waits until the status would differ from the one that was built from `inputs`. Membership and leader changes
/// return immediately; the log is polled every `PACE`. Returns false if openraft has stopped.
async fn await_status_change(core: &Core, roles: &mut Roles, logs: &mut Logs, inputs: &StatusInputs) -> bool {
    loop {
        let next = Instant::now() + PACE;
        let paced = async {
            logs.changed().await?;
            if Instant::now() < next {
                sleep_until(next).await;
            }
            Ok(())
        };

        let changed = tokio::select! {
            biased;
            changed = roles.changed() => changed,
            changed = paced => changed,
        };

        if changed.is_err() || inputs.are_outdated(core) {
            return changed.is_ok();
        }
    }
}

/// The inputs of the last published status. On a leader the metrics change with each peer response, so a
/// status is rebuilt only if these inputs differ.
struct StatusInputs {
    group: RaftServerMetrics<Types>,
    log: RaftDataMetrics<Types>,
    overgrown: bool,
}

impl StatusInputs {
    fn now(core: &Core) -> Self {
        Self {
            group: Roles::now(&core.raft),
            log: core.raft.data_metrics().borrow_watched().clone(),
            overgrown: core.log.is_overgrown(),
        }
    }

    /// Whether a status built now would differ.
    fn are_outdated(&self, core: &Core) -> bool {
        let logs = core.raft.data_metrics();
        let before = &self.log;
        let now = logs.borrow_watched();
        let same = before.last_log == now.last_log
            && before.local_committed == now.local_committed
            && before.last_applied == now.last_applied
            && before.snapshot == now.snapshot
            && before.replication == now.replication;
        !same || self.group != Roles::now(&core.raft) || self.overgrown != core.log.is_overgrown()
    }

    /// Converts openraft's metrics into our status type.
    fn status(&self, inner: &Inner, core: &Core) -> Status {
        let Self { group, log, .. } = self;
        let membership = group.membership_config.membership();
        let index = |id: Option<crate::types::LogId>| id.map_or(0, |id| id.index);
        Status {
            node: inner.parts.config.node,
            role: match group.state {
                ServerState::Learner => Role::Learner,
                ServerState::Follower => Role::Follower,
                ServerState::Candidate => Role::Candidate,
                ServerState::Leader => Role::Leader,
                ServerState::Shutdown => Role::Stopped,
            },
            // Report no leader until this node listens to its peers, because the one that it followed before
            // its restart may be outdated.
            leader: if core.returning.hears_others() { group.current_leader } else { None },
            term: group.vote.leader_id.term,
            voters: membership.voter_ids().collect(),
            learners: membership.non_write_voter_ids().collect(),
            joint: membership.get_joint_config().len() > 1,
            last_log: index(log.last_log),
            committed: index(log.local_committed),
            applied: core.applier.applied().borrow().unwrap_or(0),
            snapshot: index(log.snapshot),
            read_only: core.read_only(),
            peers: peers(inner, log),
        }
    }
}

fn report_panic(inner: &Inner) {
    tracing::error!("Raft panicked on this node");
    inner.ended(Role::Panicked, "Raft panicked: restart scpd and report this");
}

async fn stop_requested(stop: &mut watch::Receiver<bool>) {
    // An error means that the node was dropped, which also counts as a stop request.
    let _ = stop.wait_for(|stop| *stop).await;
}

#[derive(Debug, PartialEq, Eq)]
enum Condition {
    Healthy,
    Failed(String),
    /// The Raft group uses a format that this release's state machine cannot read.
    TooNew(String),
    Panicked,
}

fn condition(core: &Core, stop: &watch::Receiver<bool>) -> Condition {
    // Check for a panic here, because openraft notices it only with the next entry, and reports an ordinary stop.
    if core.applier.has_panicked() {
        return Condition::Panicked;
    }

    let running = core.raft.metrics().borrow_watched().running_state.clone();
    let failed = |why: String| match core.applier.too_new() {
        Some(too_new) => Condition::TooNew(too_new.to_string()),
        None => Condition::Failed(why),
    };

    match running {
        // openraft may notice that applying has ended before it receives the error that ended it.
        Err(Fatal::Stopped) if !*stop.borrow() => {
            failed("an entry or a snapshot could not be applied".into())
        }
        Ok(()) | Err(Fatal::Stopped) => {
            let space = core.log.space();
            let failure = space.borrow().failed.clone();
            failure.map_or(Condition::Healthy, |error| Condition::Failed(error.to_string()))
        }
        Err(Fatal::StorageError(error)) => failed(error.to_string()),
        Err(Fatal::Panicked) => Condition::Panicked,
    }
}

/// Replaces a `Core` whose disk failed, as soon as the disk works again.
async fn reopen(inner: &Arc<Inner>, void_from: Option<u64>) {
    loop {
        tokio::time::sleep(inner.parts.config.retry).await;
        match Core::open(&inner.parts, void_from).await {
            Ok(core) => {
                tracing::warn!("the disk works again; Raft goes on");
                inner.replace(core);
                return;
            }
            Err(StartError::TooNew(why)) => return inner.ended(Role::Stopped, &why.to_string()),
            Err(error) => inner.restarting(&error.to_string()),
        }
    }
}

/// Transfers leadership from a leader whose disk accepts no writes to a voter whose disk does.
async fn hand_over(inner: &Arc<Inner>, core: &Core) {
    let status = status(inner, core);
    if status.read_only.is_none() || status.role != Role::Leader {
        return;
    }

    for voter in status.voters.into_iter().filter(|&voter| voter != inner.parts.config.node) {
        let timeout = core.log.delays().extend(inner.parts.config.election_timeout_max);
        let answer = ask(&*inner.parts.network, voter, &Request::Writable, timeout).await;
        if matches!(answer, Ok(Response::Writable)) {
            tracing::warn!(%voter, "handing leadership over: the disk here takes no writes");
            // Ignore a failure, and do not wait for the transfer. It ends within an election timeout, and the
            // next retry checks whether this node still leads.
            let _ = core.transfer_to(voter).await;
            return;
        }
    }
}

fn compact_aside(inner: &Arc<Inner>, core: &Core, compacting: &Arc<AtomicBool>) {
    if compacting.swap(true, Ordering::AcqRel) {
        return;
    }

    let inner = inner.clone();
    let core = core.clone();
    let compacting = compacting.clone();
    tokio::spawn(async move {
        if let Err(error) = compact(&inner, &core).await {
            tracing::warn!(%error, "no snapshot was taken; the log keeps growing");
            // The disk is full or failing, so wait for the retry interval instead of trying again after every append.
            tokio::time::sleep(inner.parts.config.retry).await;
        }
        compacting.store(false, Ordering::Release);
    });
}

/// Takes a snapshot and purges the entries that it covers, except those retained for slightly lagging
/// followers.
pub(crate) async fn compact(inner: &Inner, core: &Core) -> io::Result<()> {
    let Some(applied) = *core.applier.applied().borrow() else { return Ok(()) };
    // Skip the snapshot if nothing was applied since the last one. The log has then grown only by uncommitted
    // entries, which a snapshot cannot cover, so snapshots would repeat in a loop.
    if core.log.snapshot().is_some_and(|covered| covered >= applied) {
        return Ok(());
    }

    let file = core.applier.save_snapshot().await?;
    let Some(covered) = file.meta.last_log_id else { return Ok(()) };

    let stopped = |error: Fatal<Types>| io::Error::other(error.to_string());
    core.raft.trigger().snapshot().await.map_err(stopped)?;

    let mut metrics = core.raft.metrics();
    let seen = async {
        while metrics.borrow_watched().snapshot < Some(covered) && metrics.changed().await.is_ok() {}
    };
    let _ = tokio::time::timeout(SNAPSHOT_SEEN_TIMEOUT, seen).await;
    core.log.set_snapshot(Some(covered.index), inner.parts.config.snapshot_due(file.offer.bytes));

    if let Some(upto) = core.log.purge_point(covered.index, inner.parts.config.keep_log_bytes) {
        core.raft.trigger().purge_log(upto).await.map_err(stopped)?;
    }

    Ok(())
}

/// The current status of openraft and the log, as our status type.
pub(crate) fn status(inner: &Inner, core: &Core) -> Status {
    StatusInputs::now(core).status(inner, core)
}

/// Converts openraft's instants to tokio's. Both use the same clock, but openraft's type is opaque.
pub(crate) struct Clock {
    theirs: TokioInstant,
    ours: Instant,
}

impl Clock {
    pub(crate) fn start() -> Self {
        Self { theirs: TokioInstant::now(), ours: Instant::now() }
    }

    fn instant(&self, theirs: TokioInstant) -> Instant {
        self.ours + (theirs - self.theirs)
    }
}

fn peers(inner: &Inner, log: &RaftDataMetrics<Types>) -> std::collections::BTreeMap<NodeId, Peer> {
    let Some(replication) = &log.replication else { return Default::default() };
    let acked = |peer: &NodeId| {
        let at = log.heartbeat.as_ref()?.get(peer)?.as_ref()?;
        Some(inner.clock.instant(**at))
    };
    replication
        .iter()
        .filter(|&(&peer, _)| peer != inner.parts.config.node)
        .map(|(&peer, matched)| (peer, Peer { matched: matched.map(|id| id.index), acked_at: acked(&peer) }))
        .collect()
}
