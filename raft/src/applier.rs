//! Applies committed entries to the state machine, and writes the machine's state to snapshots.
//!
//! A snapshot triggered by log growth is written *before* one is requested from openraft, which then
//! receives the existing file. A snapshot that cannot be written (the disk is full) is thus simply skipped,
//! instead of being a storage error that would stop openraft permanently.
//!
//! Applying on a follower is not urgent: nobody waits for it, whereas the leader and its callers wait for the next
//! entries to be synced and acknowledged. Large batches are therefore applied on an idle-priority thread.
//!
//! # Caveats
//! - All nodes have the same log, so all write their snapshots at about the same time. Syncs, and therefore
//!   writes, are slower meanwhile.

use std::{
    io,
    sync::{Arc, Mutex, MutexGuard, OnceLock},
};

use futures::{Stream, StreamExt};
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder,
    storage::{ApplyResponder, EntryResponder, RaftStateMachine},
};
use tokio::sync::watch;

use crate::{
    error::TooNew,
    idle_thread::IdleThread,
    machine::{Machine, MachineSnapshot},
    snapshot::{SnapshotFile, Snapshots},
    types::{Answer, LogId, SnapshotMeta, StoredMembership, Types},
    worker::Worker,
};

/// Entries applied between two publications of the state.
const BATCH_MAX: usize = 1024;
/// Minimum number of entries for which switching to another thread pays off.
const ASIDE_MIN: usize = 16;

type Snapshot = openraft::alias::SnapshotOf<Types, SnapshotFile>;

/// Applies committed entries to the state machine. Cheap to clone; all clones share one state machine.
#[derive(Clone)]
pub(crate) struct Applier {
    machine: Arc<Mutex<Applied>>,
    snapshots: Arc<Snapshots>,
    worker: Worker,
    /// The idle-priority thread that applies entries for which no caller waits. If `None`, all entries are
    /// applied inline, in openraft's call.
    aside: Option<IdleThread>,
    applied: Arc<watch::Sender<Option<u64>>>,
    /// Set when the log has a format that this release's state machine cannot read.
    too_new: Arc<OnceLock<TooNew>>,
}

struct Applied {
    machine: Box<dyn Machine>,
    last: Option<LogId>,
    membership: StoredMembership,
    /// The log is being replayed, and nothing reads the state machine until that is done.
    replaying: bool,
}

impl Applier {
    pub(crate) fn new(
        machine: Box<dyn Machine>,
        snapshots: Snapshots,
        worker: Worker,
        aside: Option<IdleThread>,
    ) -> Self {
        let membership = StoredMembership::default();
        let applied = Applied { machine, last: None, membership, replaying: false };
        Self {
            machine: Arc::new(Mutex::new(applied)),
            snapshots: Arc::new(snapshots),
            worker,
            aside,
            applied: Arc::new(watch::channel(None).0),
            too_new: Arc::default(),
        }
    }

    pub(crate) fn snapshots(&self) -> Arc<Snapshots> {
        self.snapshots.clone()
    }

    pub(crate) fn worker(&self) -> Worker {
        self.worker.clone()
    }

    /// Why no more entries can be applied on this node: the log has a format that is too new.
    pub(crate) fn too_new(&self) -> Option<&TooNew> {
        self.too_new.get()
    }

    /// Stops openraft by returning an error, because it treats any error of its state machine as fatal.
    fn stop(&self, too_new: TooNew) -> io::Error {
        io::Error::other(self.too_new.get_or_init(|| too_new).clone())
    }

    /// Index of the last entry applied.
    pub(crate) fn applied(&self) -> watch::Receiver<Option<u64>> {
        self.applied.subscribe()
    }

    pub(crate) fn last(&self) -> Option<LogId> {
        self.lock().last
    }

    /// Writes a snapshot of the machine as it is now and makes it current.
    pub(crate) async fn save_snapshot(&self) -> io::Result<SnapshotFile> {
        let (meta, state) = self.aside(Self::capture).await;
        self.save(meta, state).await
    }

    fn capture(&self) -> (SnapshotMeta, Box<dyn MachineSnapshot>) {
        let applied = self.lock();
        let mut meta =
            SnapshotMeta { last_log_id: applied.last, last_membership: applied.membership.clone() };
        if let Some(last) = &mut meta.last_log_id
            && scp_mutant::on("snapshot-claims-too-much")
        {
            last.index += 1;
        }
        if scp_mutant::on("snapshot-without-membership") {
            meta.last_membership = StoredMembership::default();
        }

        (meta, applied.machine.snapshot())
    }

    async fn save(&self, meta: SnapshotMeta, state: Box<dyn MachineSnapshot>) -> io::Result<SnapshotFile> {
        let snapshots = self.snapshots.clone();
        let saved = self.worker.run(move || {
            match snapshots.current() {
                // Keep the current snapshot if it is at least as new as the one that this job would write.
                Some(current) if current.meta.last_log_id >= meta.last_log_id => Ok(current),
                _ => snapshots.save(&meta, &*state),
            }
        });
        saved.await.unwrap_or_else(|_| Err(io::Error::other("the snapshot worker is gone")))
    }

    fn lock(&self) -> MutexGuard<'_, Applied> {
        self.machine.lock().expect("a machine that panicked is not used again")
    }

    /// Whether the machine panicked on an entry, so that nothing can be applied here any more.
    pub(crate) fn has_panicked(&self) -> bool {
        self.machine.is_poisoned()
    }

    /// Suspends publishing of the state until the [end](Self::end_replay) of the replay. This saves work: a
    /// published state is shared, so each part of it must be copied at its next change.
    pub(crate) fn begin_replay(&self) {
        self.lock().replaying = true;
    }

    pub(crate) fn end_replay(&self) {
        let mut applied = self.lock();
        applied.replaying = false;
        self.publish(applied);
    }

    /// Publishes the applied state first, and then notifies those who wait for it.
    fn publish(&self, mut applied: MutexGuard<'_, Applied>) {
        if applied.replaying {
            return;
        }
        applied.machine.settle();
        let last = applied.last;
        drop(applied);
        self.applied.send_replace(last.map(|last| last.index));
    }

    /// Waits until all submitted entries are applied.
    pub(crate) async fn settled(&self) {
        self.aside(|_| ()).await;
    }

    async fn apply_batch(&self, batch: Vec<EntryResponder<Types>>) -> io::Result<()> {
        let can_wait = batch.len() >= ASIDE_MIN && batch.iter().all(|(_, responder)| responder.is_none());
        if can_wait && !self.lock().replaying {
            self.aside(move |applier| applier.apply_here(batch)).await
        } else {
            self.apply_here(batch)
        }
    }

    /// Runs `work` on the idle-priority thread, after all work submitted earlier. Locking the state machine directly
    /// instead could block the caller for long, because that thread may hold the lock and gets little CPU time.
    async fn aside<T: Send + 'static>(&self, work: impl FnOnce(&Self) -> T + Send + 'static) -> T {
        let Some(aside) = &self.aside else { return work(self) };
        let applier = self.clone();
        aside.run(move || work(&applier)).await.expect("a machine that panicked is not used again")
    }

    /// Applies a batch, up to the first entry whose format is too new. Responses are sent after the new state
    /// is published.
    fn apply_here(&self, mut batch: Vec<EntryResponder<Types>>) -> io::Result<()> {
        let mut answers: Vec<(ApplyResponder<Types>, Answer)> = Vec::new();
        let mut applied = self.lock();
        let mut result = Ok(());

        if scp_mutant::on("apply-skips-an-entry") && batch.len() > 1 {
            batch.remove(batch.len() - 2);
        }

        for (entry, responder) in batch {
            let id = entry.log_id;
            let answer = match entry.payload {
                EntryPayload::Blank => Answer::default(),
                EntryPayload::Normal(command) => match applied.machine.apply(id.index, &command.0) {
                    Ok(answer) => Answer(answer),
                    Err(too_new) => {
                        result = Err(self.stop(too_new));
                        break;
                    }
                },
                EntryPayload::Membership(membership) => {
                    applied.membership = StoredMembership::new(Some(id), membership);
                    Answer::default()
                }
            };

            applied.last = Some(id);
            if let Some(responder) = responder {
                answers.push((responder, answer));
            }
        }

        self.publish(applied);
        for (responder, answer) in answers {
            responder.send(answer);
        }

        result
    }
}

/// Hands openraft a snapshot: one that exists, or a new one.
pub(crate) enum Builder {
    Ready(SnapshotFile),
    Capture { applier: Applier, captured: Option<(SnapshotMeta, Box<dyn MachineSnapshot>)> },
}

impl RaftSnapshotBuilder<Types> for SyncBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let taken = {
            let mut builder = self.0.lock().expect("no one panics while holding it");
            match &mut *builder {
                Builder::Ready(file) => return Ok(snapshot(file.clone())),
                Builder::Capture { applier, captured } => {
                    captured.take().map(|capture| (applier.clone(), capture))
                }
            }
        };

        let Some((applier, (meta, state))) = taken else {
            return Err(io::Error::other("a snapshot builder builds once"));
        };
        applier.save(meta, state).await.map(snapshot)
    }
}

/// Wraps a builder in a mutex, because openraft requires builders to be `Sync` and a state machine's snapshot
/// need not be.
pub(crate) struct SyncBuilder(Mutex<Builder>);

fn snapshot(file: SnapshotFile) -> Snapshot {
    Snapshot { meta: file.meta.clone(), snapshot: file }
}

impl RaftStateMachine<Types> for Applier {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SyncBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let applied = self.lock();
        Ok((applied.last, applied.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let mut batch = Vec::with_capacity(entries.size_hint().0.min(BATCH_MAX));
        while let Some(entry) = entries.next().await {
            batch.push(entry?);
            if batch.len() == BATCH_MAX {
                self.apply_batch(std::mem::take(&mut batch)).await?;
            }
        }

        if !batch.is_empty() {
            self.apply_batch(batch).await?;
        }

        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SyncBuilder> {
        if force {
            return Some(self.get_snapshot_builder().await);
        }
        self.snapshots.current().map(|file| SyncBuilder(Mutex::new(Builder::Ready(file))))
    }

    async fn get_snapshot_builder(&mut self) -> SyncBuilder {
        let captured = Some(self.capture());
        SyncBuilder(Mutex::new(Builder::Capture { applier: self.clone(), captured }))
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, file: SnapshotFile) -> Result<(), io::Error> {
        let applier = self.clone();
        let meta = meta.clone();
        let installed = self.worker.run(move || {
            let restorable = applier.lock().machine.can_restore(&mut file.state()?);
            restorable.map_err(|too_new| applier.stop(too_new))?;

            let file = applier.snapshots.adopt(&file)?;
            let mut applied = applier.lock();
            applied.machine.restore(&mut file.state()?)?;
            applied.last = meta.last_log_id;

            if !scp_mutant::on("install-without-membership") {
                applied.membership = meta.last_membership;
            }
            applier.publish(applied);
            Ok(())
        });

        installed.await.unwrap_or_else(|_| Err(io::Error::other("the snapshot worker is gone")))
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        Ok(self.snapshots.current().map(snapshot))
    }
}
