//! `fcntl` and `flock` locks. Ganesha grants them over NFS 4.1, as it does those of VMs, so they exclude each other.
//!
//! - After a takeover, the new server grants only the earlier locks until their clients have returned or its grace period ends.
//! - A node's locks expire when it is silent for a lease. It takes locks of byte ranges again if they are free and the file is
//!   unchanged. A lock of a whole file often protects other files, so it is lost.
//! - When a lock is lost, its processes are killed, the node's pending changes fail, and so do writes to the file until it is
//!   unlocked.
//! - Mapped memory is not shared between nodes. One node at a time may therefore lock the index of an SQLite write-ahead log.

mod processes;
mod ranges;
mod session;
mod table;
pub(crate) mod wire;

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use nfs3_types::nfs3::{nfs_fh3, nfsstat3};
use rustix::io::{Errno, Result};
use scp_host::lock;
use tokio::{
    sync::{Mutex, Notify, OwnedMutexGuard},
    time::{Instant, sleep, timeout},
};

pub use self::ranges::{Kind, Range};
use self::{
    session::{Failure, Session},
    table::Table,
};
use super::{cache::Stale, caller::Caller, detached, nfs::Nfs, operations::Share};
use crate::LEASE_TIME;

const RENEW_INTERVAL: Duration = Duration::from_millis(500);
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(2);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);
/// The owner id of the lock that reserves a file for this node. `NODE_BYTE` is the offset that it locks.
const NODE: u64 = u64::MAX;
const NODE_BYTE: u64 = 1 << 62;
/// Timeout for upgrading a shared lock. Two owners that both upgrade would wait for each other, and the
/// server does not detect that.
const UPGRADE_WAIT: Duration = Duration::from_secs(30);

tokio::task_local! {
    /// The number of locks that this node had lost ([`Locks::losses`]) when this task's FUSE request arrived.
    pub static LOSSES: u64;
}

#[derive(Debug, Clone, Copy)]
pub struct Lock {
    pub inode: u64,
    pub owner: u64,
    pub descriptor: u64,
    pub pid: u32,
    pub range: Range,
}

/// The system call that asks for a lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Call {
    Fcntl,
    Flock,
}

/// The result of one attempt to take a lock.
struct Outcome {
    is_granted: bool,
    /// The attempt has reserved the file for this node.
    is_reserved: bool,
}

pub struct Locks {
    table: Arc<Mutex<Table>>,
    /// When the lease was last renewed; `None` if this node has no locks.
    renewed: Arc<std::sync::Mutex<Option<Instant>>>,
    losses: Arc<AtomicU64>,
    unlocked: Notify,
    used: Notify,
}

/// Exclusive access to the lock table. Work on it is [`detached`], because an abandoned call would leave its
/// outcome unknown.
struct Turn {
    table: OwnedMutexGuard<Table>,
    renewed: Arc<std::sync::Mutex<Option<Instant>>>,
}

impl Drop for Turn {
    fn drop(&mut self) {
        *lock(&self.renewed) = if self.table.has_locks() { Some(self.table.session.renewed) } else { None };
    }
}

fn errno(failure: Failure) -> Errno {
    // Compare with NFS 3's constants, because NFS 4 uses the same numbers for POSIX errors.
    let has_status = |status: nfsstat3| failure == Failure::Status(status as u32);
    if has_status(nfsstat3::NFS3ERR_NOSPC) || has_status(nfsstat3::NFS3ERR_DQUOT) {
        Errno::NOSPC
    } else if has_status(nfsstat3::NFS3ERR_IO) {
        Errno::IO
    } else if has_status(nfsstat3::NFS3ERR_STALE) {
        Errno::STALE
    } else {
        tracing::warn!(?failure, "the share's server refuses a call on a locked file");
        Errno::NOLCK
    }
}

impl Locks {
    pub fn new(nfs: Arc<Nfs>) -> Self {
        let losses = Arc::<AtomicU64>::default();
        let table = Arc::new(Mutex::new(Table::new(Session::new(nfs), losses.clone())));
        Self { table, renewed: Arc::default(), losses, unlocked: Notify::new(), used: Notify::new() }
    }

    async fn turn(&self) -> Turn {
        let turn = Turn { table: self.table.clone().lock_owned().await, renewed: self.renewed.clone() };
        self.used.notify_one();
        turn
    }

    /// Renews the lease for as long as there is a session.
    pub async fn keep(&self) {
        loop {
            self.used.notified().await;
            sleep(RENEW_INTERVAL).await;
            let mut turn =
                Turn { table: self.table.clone().lock_owned().await, renewed: self.renewed.clone() };
            if turn.table.renew().await.is_err() || turn.table.session.is_open() {
                self.used.notify_one();
            }
        }
    }

    /// The number of locks that this node has lost.
    pub fn losses(&self) -> u64 {
        self.losses.load(Relaxed)
    }

    pub fn losses_at_request(&self) -> u64 {
        LOSSES.try_with(|losses| *losses).unwrap_or_else(|_| self.losses())
    }

    /// Renews the lease if half of it has passed, so that [`Self::losses`] then includes any locks that have expired.
    pub async fn confirm(&self) {
        if lock(&self.renewed).is_some_and(|at| at.elapsed() >= LEASE_TIME / 2) {
            let mut turn = self.turn().await;
            let _ = detached(async move { turn.table.renew().await }).await;
        }
    }

    /// Writes to a locked file. Returns the number of bytes written, or `None` if the file is not locked.
    pub async fn write(&self, inode: u64, offset: u64, bytes: &[u8]) -> Result<Option<u32>> {
        let mut turn = self.turn().await;
        let bytes = bytes.to_vec();
        detached(async move { turn.table.write(inode, offset, &bytes).await }).await.map_err(errno)
    }

    /// Tries to take a lock. If `reserves`, it first reserves the file for this node.
    async fn try_lock(&self, file: nfs_fh3, lock: Lock, kind: Kind, reserves: bool) -> Result<Outcome> {
        let mut turn = self.turn().await;
        let attempt = async move {
            let reserves = reserves && !turn.table.has_holder(lock.inode, NODE);
            if reserves {
                let range = Range { first: NODE_BYTE, last: NODE_BYTE };
                let reservation = Lock { owner: NODE, range, ..lock };
                let is_reserved = turn.table.lock(&file, reservation, Kind::Exclusive).await?;
                if !is_reserved {
                    return Ok(Outcome { is_granted: false, is_reserved: false });
                }
            }

            let is_granted = turn.table.lock(&file, lock, kind).await?;
            Ok(Outcome { is_granted, is_reserved: reserves })
        };
        detached(attempt).await.map_err(errno)
    }
}

impl Share {
    /// Takes a lock. Fails with `EAGAIN` if it conflicts with another owner's lock.
    pub async fn try_lock(&self, lock: Lock, kind: Kind) -> Result<()> {
        self.flush(lock.inode).await;
        let is_wal_index = self.inodes().note_lock(lock.inode);
        let reserves = is_wal_index && lock.range.last < NODE_BYTE;
        let file = self.handle(lock.inode).await?;
        let Outcome { is_granted, is_reserved } = self.locks.try_lock(file, lock, kind, reserves).await?;

        // Drop cached content, because until now another node may have changed the file, or an SQLite
        // database and its log.
        let stale = if is_reserved {
            self.inodes().locked_or_written()
        } else if is_granted {
            vec![lock.inode]
        } else {
            Vec::new()
        };
        for inode in stale {
            self.cache.invalidate(inode, Stale::Everything, None).await;
        }

        // Wake the waiters, because an exclusive lock may have been downgraded to a shared one.
        if is_granted && kind == Kind::Shared {
            self.locks.unlocked.notify_waiters();
        }

        if is_granted { Ok(()) } else { Err(Errno::AGAIN) }
    }

    /// Waits for the lock. The server does not call back, so it is polled. A signal ends the wait.
    pub async fn lock(&self, lock: Lock, kind: Kind, call: Call, caller: Caller) -> Result<()> {
        let mut interval = POLL_INTERVAL_MIN;
        let mut interrupted = std::pin::pin!(caller.interrupted());
        let mut refused_at = None;
        loop {
            let unlocked = self.locks.unlocked.notified();
            match self.try_lock(lock, kind).await {
                Err(Errno::AGAIN) => {}
                result => return result,
            }

            let is_upgrade = self.locks.turn().await.table.has_shared(lock);
            if is_upgrade && call == Call::Flock {
                // Release the shared lock before upgrading it, as flock(2) does.
                self.unlock(lock).await?;
            } else if is_upgrade {
                let first_refused_at = *refused_at.get_or_insert_with(Instant::now);
                if first_refused_at.elapsed() >= UPGRADE_WAIT {
                    return Err(Errno::DEADLK);
                }
            }

            tokio::select! {
                _ = timeout(interval, unlocked) => interval = POLL_INTERVAL_MAX.min(interval * 3 / 2),
                () = &mut interrupted => return Err(Errno::INTR),
            }
        }
    }

    pub async fn unlock(&self, lock: Lock) -> Result<()> {
        // Flush first, because the next holder expects to see what was written under the lock. For SQLite's
        // WAL index, flushing that file is enough, because the log stays on this node.
        if self.inodes().open_file(lock.inode).is_some_and(|file| file.is_wal_index) {
            self.flush(lock.inode).await;
        } else {
            self.flush_all().await;
        }

        let mut turn = self.locks.turn().await;
        let result = detached(async move { turn.table.unlock(lock).await }).await;
        self.locks.unlocked.notify_waiters();
        result.map_err(errno)
    }

    /// Returns the lock that conflicts with this one.
    pub async fn conflict(&self, lock: Lock, kind: Kind) -> Result<Option<(Range, Kind)>> {
        let file = self.handle(lock.inode).await?;
        let mut turn = self.locks.turn().await;
        detached(async move { turn.table.test(&file, lock, kind).await }).await.map_err(errno)
    }

    /// Releases the locks for whose owner and descriptor `is_closed` returns true. The caller must not cancel
    /// this call.
    pub async fn release_locks(&self, inode: u64, is_closed: impl Fn(u64, u64) -> bool) {
        if !self.inodes().open_file(inode).is_some_and(|file| file.is_locked) {
            return;
        }

        self.flush_all().await;
        let mut turn = self.locks.turn().await;
        for (owner, descriptor) in turn.table.owners(inode) {
            if owner != NODE && is_closed(owner, descriptor) {
                turn.table.release(inode, owner).await;
            }
        }

        // The reservation ends with the last lock of this node.
        if matches!(turn.table.owners(inode)[..], [(NODE, _)]) {
            turn.table.release(inode, NODE).await;
        }
        self.locks.unlocked.notify_waiters();
    }
}
