//! The locks that this node holds at the server, and their recovery in a new session.

use std::{
    collections::BTreeMap,
    ops::RangeInclusive,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use nfs3_types::nfs3::nfs_fh3;
use tokio::time::{Instant, sleep};

use super::{
    Lock,
    processes::Processes,
    ranges::{Kind, Range, Ranges},
    session::{Failure, MALFORMED, Session},
    wire::{DENIED, OK, Operations, Owner, StateId},
};

/// The failure reported for a lost lock: NFS's status for an I/O error.
const LOST: Failure = Failure::Status(5);
const NO_ACCESS: Failure = Failure::Status(13);
/// A session without locks is closed after this time.
const IDLE_TIME: Duration = Duration::from_secs(3);
const SESSION_ATTEMPTS_MAX: u32 = 50;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

pub struct Table {
    pub session: Session,
    /// Lock holders, keyed by inode and owner.
    holders: BTreeMap<(u64, u64), Holder>,
    used: Instant,
    losses: Arc<AtomicU64>,
}

/// One owner's locks on one file.
struct Holder {
    file: nfs_fh3,
    /// The descriptor through which the owner last took a lock.
    descriptor: u64,
    processes: Processes,
    ranges: Ranges,
    open: Option<StateId>,
    locks: Option<StateId>,
    /// The file's change attribute after this node's last lock or write.
    change: Option<u64>,
    /// Whether a server has refused to reclaim these locks. This must be remembered, because a later server
    /// would not know, and would grant them.
    has_expired: bool,
    is_lost: bool,
}

impl Holder {
    fn new(file: &nfs_fh3) -> Self {
        Self {
            file: file.clone(),
            descriptor: 0,
            processes: Processes::default(),
            ranges: Ranges::default(),
            open: None,
            locks: None,
            change: None,
            has_expired: false,
            is_lost: false,
        }
    }

    fn has_locks(&self) -> bool {
        !self.ranges.0.is_empty()
    }

    /// Opens the file, unless this session has opened it already.
    async fn ensure_open(
        &mut self,
        session: &mut Session,
        owner: Owner,
        reclaims: bool,
    ) -> Result<StateId, Failure> {
        if let Some(open) = self.open {
            return Ok(open);
        }

        // Try to open for writing first, because `flock` can be exclusive even on a read-only descriptor.
        let opening = |may_write| Operations::on(&self.file).open(owner, may_write, reclaims);
        let mut results = match session.call(opening(true)).await {
            Err(NO_ACCESS) => session.call(opening(false)).await?,
            results => results?,
        };

        let open = results.of_file().and_then(|result| result.state_id()).ok_or(MALFORMED)?;
        self.open = Some(open);
        Ok(open)
    }

    /// Takes a lock, and returns the file's change attribute.
    async fn lock(
        &mut self,
        session: &mut Session,
        owner: Owner,
        range: Range,
        kind: Kind,
        reclaims: bool,
    ) -> Result<Option<u64>, Failure> {
        let open = self.ensure_open(session, owner, reclaims).await?;
        let start = Operations::on(&self.file).lock(range, kind, reclaims);
        let operations = match &self.locks {
            Some(locks) => start.for_known_owner(locks),
            None => start.for_new_owner(owner, &open),
        };

        let mut results = session.call(operations.and_change()).await?;
        self.locks = Some(results.of_file().and_then(|result| result.state_id()).ok_or(MALFORMED)?);
        Ok(results.change())
    }

    /// Reacquires all of the holder's locks. Returns false if one is refused, or if somebody has changed the
    /// file since they expired.
    async fn restore(
        &mut self,
        session: &mut Session,
        owner: Owner,
        reclaims: bool,
    ) -> Result<bool, Failure> {
        for (range, kind) in self.ranges.0.clone() {
            match self.lock(session, owner, range, kind, reclaims).await {
                Ok(change) if reclaims || change == self.change => {}
                Ok(_) | Err(Failure::Status(_)) => return Ok(false),
                Err(Failure::NoSession) => return Err(Failure::NoSession),
            }
        }
        Ok(true)
    }

    /// Unlocks a range. Locks of a session that has ended need no unlocking.
    async fn unlock(&mut self, session: &mut Session, range: Range) -> Result<(), Failure> {
        self.ranges.set(range, None);
        self.is_lost &= self.has_locks();
        let Some(locks) = &self.locks else { return Ok(()) };
        let range = if self.has_locks() { range } else { Range::ALL };
        session.call(Operations::on(&self.file).unlock(locks, range)).await.map(drop)
    }
}

/// The range of keys that the holders of one file have in a [`Table`].
fn holder_keys(inode: u64) -> RangeInclusive<(u64, u64)> {
    (inode, 0)..=(inode, u64::MAX)
}

/// Runs a step, and repeats it in a new session whenever its session ends.
macro_rules! in_session {
    ($table:ident, $step:expr) => {
        loop {
            $table.recover().await?;
            match $step {
                Err(Failure::NoSession) => {}
                result => break result,
            }
        }
    };
}

impl Table {
    pub fn new(session: Session, losses: Arc<AtomicU64>) -> Self {
        Self { session, holders: BTreeMap::new(), used: Instant::now(), losses }
    }

    pub fn has_locks(&self) -> bool {
        self.holders.values().any(Holder::has_locks)
    }

    pub fn has_holder(&self, inode: u64, owner: u64) -> bool {
        self.holders.get(&(inode, owner)).is_some_and(Holder::has_locks)
    }

    /// Whether the lock's owner already holds a shared lock on part of its range.
    pub fn has_shared(&self, lock: Lock) -> bool {
        let mut held =
            self.holders.get(&(lock.inode, lock.owner)).into_iter().flat_map(|holder| &holder.ranges.0);
        held.any(|(range, kind)| {
            *kind == Kind::Shared && range.first <= lock.range.last && lock.range.first <= range.last
        })
    }

    /// The owners of a file's locks, each with the descriptor through which it last locked.
    pub fn owners(&self, inode: u64) -> Vec<(u64, u64)> {
        self.holders
            .range(holder_keys(inode))
            .map(|(&(_, owner), holder)| (owner, holder.descriptor))
            .collect()
    }

    /// Takes a lock. Returns false if it conflicts with another owner's lock.
    pub async fn lock(&mut self, file: &nfs_fh3, lock: Lock, kind: Kind) -> Result<bool, Failure> {
        let Lock { inode, owner: number, descriptor, pid, range } = lock;
        self.used = Instant::now();
        let result = in_session!(self, {
            let holder = self.holders.entry((inode, number)).or_insert_with(|| Holder::new(file));
            if holder.is_lost {
                return Err(LOST);
            }
            holder.descriptor = descriptor;
            holder.processes = Processes::of(pid);
            let owner = Owner { client: self.session.client, inode, number };
            let change = holder.lock(&mut self.session, owner, range, kind, false).await;
            if change.is_ok() {
                holder.ranges.set(range, Some(kind));
            }
            change
        });

        match result {
            Ok(change) => self.note_change(inode, change),
            Err(Failure::Status(DENIED)) => return Ok(false),
            Err(failure) => return Err(failure),
        }

        Ok(true)
    }

    pub async fn unlock(&mut self, lock: Lock) -> Result<(), Failure> {
        let Some(holder) = self.holders.get_mut(&(lock.inode, lock.owner)) else { return Ok(()) };
        match holder.unlock(&mut self.session, lock.range).await {
            Err(Failure::NoSession) => self.recover().await,
            result => result,
        }
    }

    /// Ends all of an owner's locks on a file.
    pub async fn release(&mut self, inode: u64, owner: u64) {
        let Some(mut holder) = self.holders.remove(&(inode, owner)) else { return };
        self.used = Instant::now();

        let mut result = holder.unlock(&mut self.session, Range::ALL).await;
        if let Some(open) = &holder.open {
            let closed = self.session.call(Operations::on(&holder.file).close(open)).await;
            result = result.and(closed.map(drop));
        }

        match result {
            Ok(()) => {}
            Err(Failure::NoSession) => drop(self.recover().await),
            Err(Failure::Status(status)) => tracing::warn!(status, inode, "cannot release a lock"),
        }
    }

    /// Returns the lock that conflicts with this one.
    pub async fn test(
        &mut self,
        file: &nfs_fh3,
        lock: Lock,
        kind: Kind,
    ) -> Result<Option<(Range, Kind)>, Failure> {
        self.used = Instant::now();
        let mut results = in_session!(self, {
            let owner = Owner { client: self.session.client, inode: lock.inode, number: lock.owner };
            self.session.attempt(Operations::on(file).test(owner, lock.range, kind)).await
        })?;

        match results.status {
            OK => Ok(None),
            DENIED => results.of_file().and_then(|result| result.conflict()).map(Some).ok_or(MALFORMED),
            status => Err(Failure::Status(status)),
        }
    }

    /// Writes within the session, so that the server rejects the write once the locks have expired. Returns
    /// the number of bytes written, or `None` if the file is not locked.
    pub async fn write(&mut self, inode: u64, offset: u64, bytes: &[u8]) -> Result<Option<u32>, Failure> {
        let mut results = in_session!(self, {
            let holders = self.holders.range(holder_keys(inode)).map(|(_, holder)| holder);
            if holders.clone().any(|holder| holder.is_lost) {
                return Err(LOST);
            }
            let locking = holders.filter(|holder| holder.has_locks());
            let mut opens = locking.filter_map(|holder| Some((&holder.file, holder.open?)));
            let Some((file, open)) = opens.next() else { return Ok(None) };
            self.session.call(Operations::on(file).write_durably(&open, offset, bytes).and_change()).await
        })?;

        self.note_change(inode, results.change());
        results.of_file().and_then(|result| result.words()).map(|[count]| Some(count)).ok_or(MALFORMED)
    }

    fn note_change(&mut self, inode: u64, change: Option<u64>) {
        for (_, holder) in self.holders.range_mut(holder_keys(inode)) {
            holder.change = change;
        }
    }

    /// Renews the lease, or ends an idle session. It also notices a new server.
    pub async fn renew(&mut self) -> Result<(), Failure> {
        if !self.session.is_open() && !self.has_locks() {
            return Ok(());
        }

        in_session!(self, self.session.call(Operations::default()).await)?;
        if self.holders.is_empty() && self.used.elapsed() >= IDLE_TIME {
            self.session.close().await;
        }

        Ok(())
    }

    /// Opens a session if there is none, and takes the locks again.
    async fn recover(&mut self) -> Result<(), Failure> {
        let mut attempts = 0;
        while !self.session.is_open() {
            let Err(failure) = self.start_session().await else { break };
            tracing::warn!(?failure, "cannot start a session for locks");
            attempts += 1;
            if attempts == SESSION_ATTEMPTS_MAX {
                return Err(failure);
            }
            sleep(RETRY_INTERVAL).await;
        }

        Ok(())
    }

    async fn start_session(&mut self) -> Result<(), Failure> {
        for holder in self.holders.values_mut() {
            holder.open = None;
            holder.locks = None;
        }
        self.session.open().await?;

        let session = &mut self.session;
        let mut expired = Vec::new();
        for (&(inode, number), holder) in self.holders.iter_mut().filter(|(_, holder)| !holder.is_lost) {
            let owner = Owner { client: session.client, inode, number };
            if holder.has_expired || !holder.restore(session, owner, true).await? {
                holder.has_expired = true;
                expired.push((owner, holder));
            }
        }

        // Ignore a refusal: a server that still knows this client rejects a second RECLAIM_COMPLETE.
        session.attempt(Operations::reclaim_complete()).await?;
        for (owner, holder) in expired {
            let is_whole = holder.ranges.0.iter().any(|(range, _)| *range == Range::ALL);
            if is_whole || !holder.restore(session, owner, false).await? {
                tracing::warn!(
                    inode = owner.inode,
                    "a lock has expired and is lost; its processes are killed"
                );
                holder.processes.kill(owner.inode).await;
                holder.is_lost = true;
                self.losses.fetch_add(1, Relaxed);
            }

            holder.has_expired = false;
        }

        Ok(())
    }
}
