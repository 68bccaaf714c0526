//! Decides what the kernel may cache, although other nodes change files.
//!
//! - The name and the attributes of a file that has not changed lately are cached for a second. A missing name is not.
//! - Each `open` checks the name and the attributes at the server, and keeps the cached content only if they are unchanged.
//! - Each lock drops the attributes and the content.

use std::{
    sync::{Arc, Mutex, OnceLock},
    time::{Duration, SystemTime},
};

use fuser::{INodeNo, Notifier};
use nfs3_types::nfs3::fattr3;
use scp_host::lock;
use tokio::{task::spawn_blocking, time::Instant};

use super::sizes::Sizes;

const CACHE_TIME: Duration = Duration::from_secs(1);
/// Minimum time since a file's last change before it is cached. A recently changed file is likely to change
/// again, and its change time is too coarse to show that.
const QUIET_TIME: Duration = Duration::from_secs(5);
/// How long caching stays off after two different users have accessed the mount in turn.
const SEVERAL_USERS_TIME: Duration = Duration::from_secs(60);

pub struct Cache {
    pub kernel: Arc<OnceLock<Notifier>>,
    users: Mutex<Users>,
    /// Updates the kernel's file sizes. It is locked during each cache invalidation, because an invalidation
    /// makes the kernel ignore a concurrent size update.
    sizes: tokio::sync::Mutex<Sizes>,
}

pub enum Stale {
    Attributes,
    Everything,
}

/// Tracks whether several users access the mount. Each caller sees itself as the owner, so attributes cached
/// for one user are wrong for another.
#[derive(Default)]
struct Users {
    last: Option<u32>,
    changed: Option<Instant>,
}

/// Identifies the content of a file; `None` if it has changed recently.
pub fn version(attributes: &fattr3) -> Option<(SystemTime, u64)> {
    let changed = SystemTime::from(&attributes.ctime);
    let is_quiet = changed.elapsed().is_ok_and(|age| age >= QUIET_TIME);
    if is_quiet { Some((changed, attributes.size)) } else { None }
}

impl Cache {
    pub fn new(sizes: Sizes) -> Self {
        Self { kernel: Arc::default(), users: Mutex::default(), sizes: sizes.into() }
    }

    /// How long the kernel may use a name and attributes that this user has requested.
    pub fn time(&self, uid: u32, attributes: &fattr3) -> Duration {
        // Cache nothing for root, which only sets up sandboxes and must not count as a second user.
        if uid == 0 {
            return Duration::ZERO;
        }

        let mut users = lock(&self.users);
        if users.last.replace(uid).is_some_and(|last| last != uid) {
            users.changed = Some(Instant::now());
        }

        let is_alone = users.changed.is_none_or(|at| at.elapsed() >= SEVERAL_USERS_TIME);
        if is_alone && version(attributes).is_some() { CACHE_TIME } else { Duration::ZERO }
    }

    /// Drops what the kernel has cached of a file, and gives it the file's current size. `size` is that size, if the caller knows
    /// it. The kernel waits for requests on the file's pages, so the caller must hold no lock that those requests need.
    pub async fn invalidate(&self, inode: u64, stale: Stale, size: Option<u64>) {
        let Some(kernel) = self.kernel.get().cloned() else { return };
        let sizes = self.sizes.lock().await;

        // Ignore errors: an invalidation fails if the kernel has already forgotten the file.
        match stale {
            Stale::Attributes => drop(kernel.inval_inode(INodeNo(inode), -1, 0)),
            Stale::Everything => drop(spawn_blocking(move || kernel.inval_inode(INodeNo(inode), 0, 0)).await),
        }
        sizes.update(inode, size).await;
    }
}
