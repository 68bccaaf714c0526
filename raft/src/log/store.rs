//! The log's storage adapter for openraft.

use std::{
    collections::{BTreeSet, VecDeque},
    fmt::Debug,
    io,
    ops::{Bound, RangeBounds},
    sync::{Arc, Mutex, MutexGuard},
};

use openraft::{
    EntryPayload, OptionalSend, RaftLogReader,
    storage::{IOFlushed, LogState, RaftLogStorage},
};
use scp_model::NodeId;
use tokio::sync::{Notify, mpsc, oneshot, watch};

use super::{
    LogError,
    record::{Ballot, Content, LogEntry, Members, Position, Record},
    writer::Writer,
    writer_loop::{Done, Job, Space, spawn},
};
use crate::{
    delays::Delays,
    disk::{Disk, DiskError},
    types::{Entry, LogId, Types, Vote},
};

/// Maximum bytes of entries in one append request; a single entry may be larger.
const APPEND_BYTES_MAX: u64 = 4 << 20;
/// A log that reaches this multiple of the snapshot threshold without a snapshot counts as faulty, because
/// its entries would fill the memory.
const OVERGROWN_FACTOR: u64 = 8;
/// Approximate overhead of an entry in addition to its command, in memory and on disk.
const ENTRY_OVERHEAD_BYTES: u64 = 64;

/// The Raft log. Cheap to clone; openraft's storage and its readers are clones of one log.
#[derive(Clone)]
pub(crate) struct Log {
    memory: Arc<Mutex<Memory>>,
    jobs: mpsc::Sender<Job>,
    space: watch::Receiver<Space>,
    grown: Arc<Notify>,
    delays: Delays,
}

#[derive(Default)]
struct Memory {
    vote: Option<Vote>,
    purged: Option<LogId>,
    committed: Option<LogId>,
    /// `committed` has not been written to the log yet.
    committed_is_new: bool,
    entries: VecDeque<Held>,
    /// Total size of all entries that were held since the log was opened.
    end: u64,
    /// The last index that the latest snapshot covers. The next snapshot is due once `snapshot_bytes` have
    /// been logged after it.
    snapshot: Option<u64>,
    snapshot_bytes: u64,
}

struct Held {
    entry: Entry,
    /// The running total of entry sizes in bytes, up to and including this entry.
    end: u64,
}

impl Log {
    /// Opens the log, and returns whether an unfinished write was cut off.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        segment_bytes: u64,
        void_from: Option<u64>,
    ) -> Result<(Self, bool), LogError> {
        let place = disk.place();
        let (writer, recovered) = Writer::open(disk, segment_bytes, void_from)?;
        let (space_out, space) =
            watch::channel(Space { reserve: writer.reserve(), full: None, failed: None });

        let mut memory = Memory {
            vote: recovered.base.vote.map(Vote::from),
            purged: recovered.base.purged.map(LogId::from),
            committed: recovered.base.committed.map(LogId::from),
            ..Memory::default()
        };
        for entry in recovered.entries {
            memory.push(entry.into());
        }

        let delays = Delays::default();
        let jobs = spawn(writer, place, space_out, delays.clone())
            .map_err(|error| DiskError::Failed(format!("the log's thread did not start: {error}")))?;
        let memory = Arc::new(Mutex::new(memory));
        Ok((Self { memory, jobs, space, grown: Arc::new(Notify::new()), delays }, recovered.cut))
    }

    /// The observed delays, in which the writer records its syncs.
    pub(crate) fn delays(&self) -> &Delays {
        &self.delays
    }

    pub(crate) fn space(&self) -> watch::Receiver<Space> {
        self.space.clone()
    }

    /// Retries allocating a spare segment. The outcome is published in [`Self::space`].
    pub(crate) async fn replenish(&self) {
        let _ = self.jobs.send(Job::Replenish).await;
    }

    /// Stops the writer after all queued jobs. Returns the number of the first group (batch of records) that
    /// is not known to be synced.
    pub(crate) async fn close(&self) -> Option<u64> {
        let committed = self.lock().take_new_committed();
        if let Some(at) = committed {
            let _ = self.write(vec![Record::Committed(at.into())]).await;
        }

        let (done, closed) = oneshot::channel();
        self.jobs.send(Job::Close { done }).await.ok()?;
        closed.await.ok()
    }

    /// Whether a snapshot is due.
    pub(crate) fn has_outgrown_snapshot(&self) -> bool {
        self.lock().outgrown()
    }

    /// A snapshot is long overdue.
    pub(crate) fn is_overgrown(&self) -> bool {
        let memory = self.lock();
        memory.snapshot_bytes > 0 && memory.uncovered() >= OVERGROWN_FACTOR * memory.snapshot_bytes
    }

    /// Whether the log has a vote. Every node that has participated has one, because following a leader is
    /// stored as a vote too.
    pub(crate) fn has_vote(&self) -> bool {
        self.lock().vote.is_some()
    }

    pub(crate) fn vote(&self) -> Option<Vote> {
        self.lock().vote
    }

    /// Returns when everything that was appended before is on disk.
    pub(crate) async fn sync(&self) -> io::Result<()> {
        let committed = self.lock().committed;
        self.write(committed.map(|at| Record::Committed(at.into())).into_iter().collect()).await
    }

    pub(crate) fn last(&self) -> Option<LogId> {
        self.lock().last()
    }

    /// Makes `node` the only voter, regardless of earlier voters, in a new term in which nobody has voted.
    pub(crate) async fn go_on_alone(&self, node: NodeId) -> Result<(), io::Error> {
        let records = {
            let mut memory = self.lock();
            let last = memory.last().map(Position::from);
            let voted = memory.vote.map_or(0, |vote| vote.leader_id.term);
            let term = last.map_or(0, |last| last.term).max(voted) + 1;
            let at = Position { term, leader: node, index: last.map_or(0, |last| last.index + 1) };

            let all = BTreeSet::from([node]);
            let content = Content::Members(Members { voters: vec![all.clone()], all });
            let entry = LogEntry { at, content };
            let vote = Ballot { term, candidate: node, won: false };
            memory.vote = Some(vote.into());
            memory.push(entry.clone().into());
            vec![Record::Vote(vote), Record::Entry(entry)]
        };
        self.write(records).await
    }

    /// Returns a signal that fires when the log has grown enough for a new snapshot.
    pub(crate) fn grown(&self) -> Arc<Notify> {
        self.grown.clone()
    }

    /// The last entry that the latest snapshot covers.
    pub(crate) fn snapshot(&self) -> Option<u64> {
        self.lock().snapshot
    }

    /// Records a snapshot. From now on, growth is counted from `index`.
    pub(crate) fn set_snapshot(&self, index: Option<u64>, snapshot_bytes: u64) {
        let mut memory = self.lock();
        memory.snapshot = index;
        memory.snapshot_bytes = snapshot_bytes;
        if memory.outgrown() {
            self.grown.notify_one();
        }
    }

    /// The entry up to which the log can be purged when a snapshot covers `covered`, and `keep` bytes before
    /// that must stay.
    pub(crate) fn purge_point(&self, covered: u64, keep: u64) -> Option<u64> {
        let memory = self.lock();
        let limit = memory.end_of(covered)?.checked_sub(keep)?;
        let kept_from = memory.entries.partition_point(|held| held.end <= limit);
        let last_purged = memory.entries.get(kept_from.checked_sub(1)?)?;
        Some(last_purged.entry.log_id.index.min(covered))
    }

    fn lock(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().expect("no one panics while holding the log's memory")
    }

    async fn write(&self, records: Vec<Record>) -> Result<(), io::Error> {
        let (reply, written) = oneshot::channel();
        let job = Job::Write { records, done: Done::Reply(reply) };
        self.jobs.send(job).await.map_err(|_| closed())?;
        written.await.map_err(|_| closed())?.map_err(io::Error::from)
    }

    fn read(&self, range: impl RangeBounds<u64>, bytes_max: u64) -> Vec<Entry> {
        let start = match range.start_bound() {
            Bound::Included(&at) => at,
            Bound::Excluded(&at) => at + 1,
            Bound::Unbounded => 0,
        };

        let memory = self.lock();
        let Some(first) = memory.first() else { return Vec::new() };
        let skip = usize::try_from(start.saturating_sub(first)).unwrap_or(usize::MAX);

        let entries_max = match range.end_bound() {
            Bound::Included(&end) | Bound::Excluded(&end) => end.saturating_sub(start),
            Bound::Unbounded => u64::MAX,
        };

        let available = memory.entries.len().saturating_sub(skip);
        let capacity = usize::try_from(entries_max).map_or(available, |max| available.min(max));
        let mut entries = Vec::with_capacity(capacity);
        let mut bytes = 0;
        for held in memory.entries.iter().skip(skip) {
            if !range.contains(&held.entry.log_id.index) {
                break;
            }
            bytes += entry_bytes(&held.entry);
            if bytes > bytes_max && !entries.is_empty() {
                break;
            }
            entries.push(held.entry.clone());
        }

        entries
    }
}

fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::BrokenPipe, "the log is closed")
}

pub(crate) fn entry_bytes(entry: &Entry) -> u64 {
    let payload = match &entry.payload {
        EntryPayload::Blank => 0,
        EntryPayload::Normal(command) => command.0.len() as u64,
        EntryPayload::Membership(membership) => 16 * membership.nodes().count() as u64,
    };
    payload + ENTRY_OVERHEAD_BYTES
}

impl Memory {
    fn first(&self) -> Option<u64> {
        self.entries.front().map(|held| held.entry.log_id.index)
    }

    fn last(&self) -> Option<LogId> {
        self.entries.back().map(|held| held.entry.log_id).or(self.purged)
    }

    /// Returns the committed position if it has yet to be written, which the caller must then do.
    fn take_new_committed(&mut self) -> Option<LogId> {
        let is_new = std::mem::take(&mut self.committed_is_new);
        if is_new { self.committed } else { None }
    }

    fn push(&mut self, entry: Entry) {
        self.end += entry_bytes(&entry);
        self.entries.push_back(Held { entry, end: self.end });
    }

    /// The running total of entry sizes up to and including `index`; `None` if that entry is not in memory, as after a purge.
    fn end_of(&self, index: u64) -> Option<u64> {
        let at = usize::try_from(index.checked_sub(self.first()?)?).ok()?;
        self.entries.get(at).map(|held| held.end)
    }

    /// Size of the entries after the last snapshot.
    fn uncovered(&self) -> u64 {
        let start = || self.entries.front().map_or(self.end, |held| held.end - entry_bytes(&held.entry));
        self.end - self.snapshot.and_then(|index| self.end_of(index)).unwrap_or_else(start)
    }

    fn outgrown(&self) -> bool {
        self.snapshot_bytes > 0 && self.uncovered() >= self.snapshot_bytes
    }
}

impl RaftLogReader<Types> for Log {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        Ok(self.read(range, u64::MAX))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        Ok(self.read(start..end, APPEND_BYTES_MAX))
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.lock().vote)
    }
}

impl RaftLogStorage<Types> for Log {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let memory = self.lock();
        Ok(LogState { last_purged_log_id: memory.purged, last_log_id: memory.last() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        if !scp_mutant::on("vote-not-persisted") {
            self.write(vec![Record::Vote((*vote).into())]).await?;
        }
        self.lock().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let mut memory = self.lock();
        memory.committed = committed;
        memory.committed_is_new = committed.is_some();
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = entries.into_iter();
        let mut records = Vec::with_capacity(1 + entries.size_hint().0);
        {
            let mut memory = self.lock();
            if let Some(at) = memory.take_new_committed() {
                records.push(Record::Committed(at.into()));
            }

            for entry in entries {
                let index = entry.log_id.index;
                if memory.last().is_some_and(|last| last.index + 1 != index) {
                    let last = memory.last();
                    return Err(io::Error::other(format!("entry {index} does not follow {last:?}")));
                }
                records.push(Record::Entry(LogEntry::from(&entry)));
                memory.push(entry);
            }

            if memory.outgrown() {
                self.grown.notify_one();
            }
        }

        let job = Job::Write { records, done: Done::Flushed(callback) };
        self.jobs.send(job).await.map_err(|_| closed())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        {
            let mut memory = self.lock();
            let stays = |held: &Held| last.is_some_and(|last| held.entry.log_id.index <= last.index);
            while memory.entries.back().is_some_and(|held| !stays(held)) {
                memory.entries.pop_back();
            }
        }

        if scp_mutant::on("truncation-not-logged") {
            return Ok(());
        }

        self.write(vec![Record::TruncateAfter(last.map(Into::into))]).await
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        {
            let mut memory = self.lock();
            while memory.first().is_some_and(|first| first <= upto.index) {
                memory.entries.pop_front();
            }
            if memory.purged.is_none_or(|purged| purged.index < upto.index) {
                memory.purged = Some(upto);
            }
        }
        self.write(vec![Record::Purge(upto.into())]).await
    }
}
