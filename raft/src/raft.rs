//! The Raft handle that the rest of the node uses.

use std::{
    collections::BTreeSet,
    sync::{Arc, RwLock},
};

use bytes::Bytes;
use openraft::{
    async_runtime::WatchReceiver,
    errors::{InitializeError, RaftError},
};
use scp_model::NodeId;
use tokio::{
    sync::{Semaphore, oneshot, watch},
    time::{Instant, timeout, timeout_at},
};

use crate::{
    applier::Applier,
    config::Config,
    core::{Core, Parts},
    disk::{Disk, DiskError, Executor},
    error::{ChangeError, ReadError, StartError, TransferError},
    idle_thread::IdleThread,
    keeper,
    machine::Machine,
    network::Network,
    reads::{self, READ_PAUSE, Reads},
    returning::{self, OldCopy, Returning},
    snapshot::Snapshots,
    status::{Role, Status},
    wire::{self, Refusal, Response},
    worker::Worker,
    writes::{self, Writes},
};

/// The file that records which node owns this directory.
const IDENTITY: &str = "identity";
/// Format of the identity file.
const IDENTITY_VERSION: u16 = 1;

/// The interfaces that a node supplies to Raft.
pub struct Ports {
    pub machine: Box<dyn Machine>,
    pub network: Arc<dyn Network>,
    pub disk: Arc<dyn Disk>,
}

/// A committed and applied write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    pub index: u64,
    /// The state machine's response.
    pub answer: Vec<u8>,
}

/// A handle to the local Raft node. Cheap to clone; all clones are the same node. Stopped by
/// [`Raft::shutdown`], not by being dropped.
#[derive(Clone)]
pub struct Raft {
    pub(crate) inner: Arc<Inner>,
    reads: Reads,
    pub(crate) writes: Writes,
}

pub(crate) struct Inner {
    pub(crate) parts: Parts,
    pub(crate) clock: keeper::Clock,
    core: RwLock<Option<Core>>,
    status: watch::Sender<Status>,
    stop: watch::Sender<bool>,
    pub(crate) writes: Semaphore,
    /// Limits the bytes of commands in progress to a quarter of a segment, so that they fit in the spare
    /// segment if the disk fills up.
    pub(crate) write_bytes: Semaphore,
}

impl Inner {
    pub(crate) fn core(&self) -> Option<Core> {
        self.core.read().expect("no one panics while holding the core").clone()
    }

    pub(crate) fn replace(&self, core: Core) {
        let mut slot = self.core.write().expect("no one panics while holding the core");
        if slot.is_some() {
            *slot = Some(core);
        }
    }

    pub(crate) fn publish(&self, status: Status) {
        self.status.send_if_modified(|published| {
            let changed = *published != status;
            if changed {
                *published = status;
            }
            changed
        });
    }

    pub(crate) fn status(&self) -> watch::Receiver<Status> {
        self.status.subscribe()
    }

    pub(crate) fn restarting(&self, why: &str) {
        self.status.send_modify(|status| {
            status.role = Role::Restarting;
            status.leader = None;
            status.read_only = Some(why.to_owned());
        });
    }

    /// Publishes the final status. `role` says whether Raft stopped gracefully or panicked.
    pub(crate) fn ended(&self, role: Role, why: &str) {
        *self.core.write().expect("no one panics while holding the core") = None;
        self.status.send_modify(|status| {
            status.role = role;
            status.leader = None;
            status.read_only = Some(why.to_owned());
        });
    }
}

impl Raft {
    /// Opens the log, restores the machine from snapshot and log, and starts taking part.
    pub async fn start(config: Config, ports: Ports) -> Result<Self, StartError> {
        let clock = keeper::Clock::start();
        let config = Arc::new(config);
        let unstarted = |error| DiskError::Failed(format!("a thread did not start: {error}"));
        let worker = Worker::spawn(ports.disk.place()).map_err(unstarted)?;
        let disk = ports.disk.clone();
        let node = config.node;

        let worker_config = config.clone();
        let opened = worker.run(move || {
            check_identity(&*disk, node)?;
            Ok::<_, StartError>((Snapshots::open(disk.clone())?, Returning::open(disk, &worker_config)?))
        });
        let (snapshots, returning) =
            opened.await.map_err(|_| StartError::Core("the runtime is shutting down".into()))??;

        let aside = matches!(ports.disk.place(), Executor::Thread).then(|| IdleThread::spawn("raft-apply"));
        let aside = aside.transpose().map_err(unstarted)?;
        let applier = Applier::new(ports.machine, snapshots, worker, aside);
        let returning = Arc::new(returning);
        let parts = Parts { config, disk: ports.disk, network: ports.network, applier, returning };
        let core = Core::open(&parts, None).await?;

        // Clear `goes_on_alone`, so that reopening the log does not remove voters that have joined since.
        let config = Config { goes_on_alone: false, ..Config::clone(&parts.config) };
        let parts = Parts { config: Arc::new(config), ..parts };
        let write_bytes = usize::try_from(parts.config.segment_bytes / 4).unwrap_or(Semaphore::MAX_PERMITS);
        let inner = Arc::new(Inner {
            clock,
            writes: Semaphore::new(parts.config.writes_max),
            write_bytes: Semaphore::new(write_bytes.min(Semaphore::MAX_PERMITS)),
            status: watch::channel(initial_status(node)).0,
            stop: watch::channel(false).0,
            core: RwLock::new(Some(core.clone())),
            parts,
        });

        inner.publish(keeper::status(&inner, &core));
        let (reads, waiting) = reads::queue();
        tokio::spawn(reads::serve(Arc::downgrade(&inner), waiting));

        let (writes, waiting) = writes::queue(inner.parts.config.writes_max);
        tokio::spawn(writes::serve(Arc::downgrade(&inner), waiting));
        tokio::spawn(keeper::keep(inner.clone(), inner.stop.subscribe()));
        tokio::spawn(returning::settle(inner.clone(), inner.stop.subscribe()));
        tokio::spawn(returning::note_confirmed(inner.clone(), inner.stop.subscribe()));
        Ok(Self { inner, reads, writes })
    }

    /// Founds a group of this node alone, and returns once it leads. On a node that has a log already
    /// this changes nothing.
    pub async fn initialize(&self) -> Result<(), ChangeError> {
        let core = self.inner.core().ok_or(ChangeError::Stopped)?;
        match core.raft.initialize(BTreeSet::from([self.inner.parts.config.node])).await {
            Ok(()) => {}
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => return Ok(()),
            Err(RaftError::APIError(InitializeError::NotInMembers(error))) => {
                return Err(ChangeError::Impossible(error.to_string()));
            }
            Err(RaftError::APIError(InitializeError::InvalidMembership(error))) => {
                return Err(ChangeError::Impossible(error.to_string()));
            }
            Err(RaftError::Fatal(_)) => return Err(ChangeError::Stopped),
        }

        let mut status = self.status();
        let leads = status.wait_for(|status| status.role == Role::Leader && status.applied > 0);
        match timeout(self.inner.parts.config.write_timeout, leads).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ChangeError::Stopped),
            Err(_) => Err(ChangeError::Unknown("this node did not become leader of itself".into())),
        }
    }

    /// Returns once every write that was acknowledged anywhere before the call is applied here; read the
    /// machine's state afterwards. Works on every node: followers and learners consult the leader.
    pub async fn linearizable(&self) -> Result<u64, ReadError> {
        if scp_mutant::on("read-without-asking") {
            return Ok(self.applied());
        }

        let deadline = Instant::now() + self.inner.parts.config.read_timeout;
        let index = loop {
            let failure = match timeout_at(deadline, self.confirm()).await {
                Ok(Ok(index)) => break index,
                Ok(Err(ReadError::Stopped)) => return Err(ReadError::Stopped),
                Ok(Err(failure)) => failure,
                Err(_) => ReadError::NoLeader,
            };

            if Instant::now() + READ_PAUSE >= deadline {
                return Err(failure);
            }

            tokio::time::sleep(READ_PAUSE).await;
        };

        if scp_mutant::on("read-before-applied") {
            return Ok(index);
        }

        tokio::select! {
            biased;
            applied = self.await_applied(index, deadline) => applied.map(|()| index),
            () = self.out_of_reach(index) => {
                Err(ReadError::Behind { applied: self.applied(), needed: index })
            }
        }
    }

    /// Returns an instant such that all writes acknowledged before it are applied here. If a quorum has
    /// confirmed the leader recently, the leader answers without an extra round of heartbeats.
    pub async fn caught_up(&self) -> Result<Instant, ReadError> {
        let asked = Instant::now();
        let config = &self.inner.parts.config;
        match reads::last_confirmed(&self.inner).await {
            Some((index, ago)) if ago <= config.election_timeout_max => {
                self.await_applied(index, asked + config.read_timeout).await?;
                Ok(asked - ago)
            }
            Some(_) | None => self.linearizable().await.map(|_| asked),
        }
    }

    /// Returns once the entry `needed` can no longer arrive: it is not in the log, and the log accepts no
    /// more entries.
    async fn out_of_reach(&self, needed: u64) {
        let Some(core) = self.inner.core() else { return };
        let mut space = core.log.space();
        while core.stuck().is_none() || core.log.last().is_some_and(|last| last.index >= needed) {
            if space.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns the reason if this node's log cannot accept any more entries, not even those that the other
    /// nodes have committed. Writes through another node are then not visible here.
    pub fn stuck(&self) -> Option<String> {
        self.inner.core()?.stuck()
    }

    async fn confirm(&self) -> Result<u64, ReadError> {
        let (answer, confirmed) = oneshot::channel();
        self.reads.send(answer).await.map_err(|_| ReadError::Stopped)?;
        confirmed.await.map_err(|_| ReadError::Stopped)?
    }

    /// Term and index of the last entry of the local log. Of two logs, the one with the greater pair is more
    /// up to date.
    pub fn last_entry(&self) -> Option<(u64, u64)> {
        let last = self.inner.core()?.log.last()?;
        Some((last.committed_leader_id().term, last.index))
    }

    /// Index of the last entry applied here.
    pub fn applied(&self) -> u64 {
        self.inner.parts.applier.applied().borrow().unwrap_or(0)
    }

    /// Waits until `index` is applied here.
    pub async fn wait_applied(&self, index: u64) -> Result<(), ReadError> {
        self.await_applied(index, Instant::now() + self.inner.parts.config.read_timeout).await
    }

    async fn await_applied(&self, needed: u64, deadline: Instant) -> Result<(), ReadError> {
        let mut applied = self.inner.parts.applier.applied();
        if applied.borrow().is_some_and(|applied| applied >= needed) {
            return Ok(());
        }

        let reached = applied.wait_for(|applied| applied.is_some_and(|applied| applied >= needed));
        match timeout_at(deadline, reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => Err(ReadError::Stopped),
            Err(_) => Err(ReadError::Behind { applied: self.applied(), needed }),
        }
    }

    pub fn status(&self) -> watch::Receiver<Status> {
        self.inner.status.subscribe()
    }

    /// Lets a node that was started [held](Config::is_held) communicate with the others.
    pub fn release(&self) {
        self.inner.parts.returning.release();
    }

    /// Returns once this node participates in consensus, which is when its log is as complete as it was when
    /// it stopped.
    pub async fn takes_part(&self) {
        let mut standing = self.inner.parts.returning.standing();
        // This cannot fail, because the channel's sender lives as long as this handle.
        let _ = standing.wait_for(|standing| *standing == returning::Standing::TakesPart).await;
    }

    /// Whether this node is participating now.
    pub fn is_taking_part(&self) -> bool {
        self.inner.parts.returning.takes_part()
    }

    /// Nodes that recently returned with an outdated log, as after a disk restore, as far as this node knows.
    pub fn old_copies(&self) -> Vec<OldCopy> {
        self.inner.parts.returning.old_copies()
    }

    /// Handles a peer's request. Everything that [`Network::call`] sends arrives here.
    pub async fn answer(&self, from: NodeId, request: Bytes) -> Bytes {
        let response = match (wire::decode_request(&request), self.inner.core()) {
            (Err(error), _) => Response::Refused(Refusal::Invalid(error.to_string())),
            (Ok(_), None) => Response::Refused(Refusal::Stopped),
            (Ok(request), Some(core)) => core.answer(from, request).await,
        };
        wire::encode_response(&response).expect("answers are small")
    }

    /// The unplanned changes of the leader that this node has seen in the last ten minutes.
    pub fn recent_elections(&self) -> usize {
        self.inner.core().map_or(0, |core| core.lease.recent_elections())
    }

    /// Hands leadership to the most up-to-date voter, and returns it once it leads.
    pub async fn transfer_leadership(&self) -> Result<NodeId, TransferError> {
        let core = self.inner.core().ok_or(TransferError::Stopped)?;
        let status = keeper::status(&self.inner, &core);
        if status.role != Role::Leader {
            return Err(TransferError::NotLeader { leader: status.leader });
        }

        let reached = |voter: &NodeId| status.peers.get(voter).map(|peer| (peer.matched, peer.acked_at));
        let mut others: Vec<NodeId> =
            status.voters.iter().copied().filter(|voter| status.peers.contains_key(voter)).collect();
        others.sort_by_key(|voter| std::cmp::Reverse(reached(voter)));

        let mut failure = TransferError::NoCandidate;
        for voter in others {
            core.transfer_to(voter).await.map_err(|_| TransferError::Stopped)?;
            let mut metrics = core.raft.metrics();
            let takes_over = async {
                loop {
                    let leader = metrics.borrow_watched().current_leader;
                    match leader.filter(|&leader| leader != self.inner.parts.config.node) {
                        Some(leader) => return Some(leader),
                        None => metrics.changed().await.ok()?,
                    }
                }
            };

            let limit = core.log.delays().extend(self.inner.parts.config.election_timeout_max) * 2;
            match timeout(limit, takes_over).await {
                Ok(Some(leader)) => return Ok(leader),
                Ok(None) => return Err(TransferError::Stopped),
                Err(_) => failure = TransferError::TimedOut(voter),
            }
        }
        Err(failure)
    }

    /// Takes a snapshot now and drops the log that it covers, except what is kept for followers.
    pub async fn compact(&self) -> Result<(), DiskError> {
        let core = self.inner.core().ok_or_else(|| DiskError::Failed("Raft is stopped".into()))?;
        keeper::compact(&self.inner, &core).await.map_err(|error| DiskError::Failed(error.to_string()))
    }

    /// Hands leadership over, then stops. Everything acknowledged is on disk.
    pub async fn shutdown(&self) {
        match self.transfer_leadership().await {
            Ok(leader) => tracing::info!(%leader, "handed leadership over"),
            Err(TransferError::NotLeader { .. } | TransferError::NoCandidate | TransferError::Stopped) => {}
            Err(error @ TransferError::TimedOut(_)) => tracing::warn!(%error, "stopping all the same"),
        }
        self.stop().await;
    }

    async fn stop(&self) {
        let core = self.inner.core.write().expect("no one panics while holding the core").take();
        self.inner.stop.send_replace(true);
        if let Some(core) = core {
            core.close().await;
        }
        self.inner.ended(Role::Stopped, "stopped");
    }
}

fn initial_status(node: NodeId) -> Status {
    Status {
        node,
        role: Role::Learner,
        leader: None,
        term: 0,
        voters: BTreeSet::new(),
        learners: BTreeSet::new(),
        joint: false,
        last_log: 0,
        committed: 0,
        applied: 0,
        snapshot: 0,
        read_only: None,
        peers: Default::default(),
    }
}

/// Checks that the directory belongs to this node. Using another node's votes and log would break Raft's
/// guarantees for both nodes.
pub(crate) fn check_identity(disk: &dyn Disk, expected: NodeId) -> Result<(), StartError> {
    let damaged = |why: String| StartError::Disk(DiskError::Failed(format!("{IDENTITY}: {why}")));
    let file = match disk.open(IDENTITY) {
        Ok(file) => file,
        Err(DiskError::NotFound(_)) => {
            let bytes = scp_codec::encode(IDENTITY_VERSION, &expected).expect("a number encodes");
            return Ok(disk.replace(IDENTITY, &bytes)?);
        }
        Err(error) => return Err(error.into()),
    };

    let mut bytes = vec![0; file.size()?.min(1024) as usize];
    file.read_at(0, &mut bytes)?;

    let found: NodeId =
        scp_codec::decode(IDENTITY_VERSION, &bytes, 1024).map_err(|error| damaged(error.to_string()))?;
    if found == expected { Ok(()) } else { Err(StartError::Identity { found, expected }) }
}
