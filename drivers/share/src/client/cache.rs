//! Decides what the kernel may cache, although other nodes change files.
//!
//! - The name and the attributes of a file that has not changed lately are cached for a second. A missing name is not.
//! - Each `open` checks the name and the attributes at the server, and keeps the cached content only if they are unchanged.
//! - Each lock drops the attributes and the content.

use std::{
    sync::{Arc, Mutex, OnceLock},
    time::{Duration, SystemTime},
};

use fuser::Notifier;
use nfs3_types::nfs3::fattr3;
use scp_host::lock;
use tokio::time::Instant;

const CACHE_TIME: Duration = Duration::from_secs(1);
/// Minimum time since a file's last change before it is cached. A recently changed file is likely to change
/// again, and its change time is too coarse to show that.
const QUIET_TIME: Duration = Duration::from_secs(5);
/// How long nothing is cached after two users have alternated.
const SEVERAL_USERS_TIME: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct Cache {
    pub kernel: Arc<OnceLock<Notifier>>,
    users: Mutex<Users>,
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
    changed.elapsed().is_ok_and(|age| age >= QUIET_TIME).then_some((changed, attributes.size))
}

impl Cache {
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

    pub fn drop_attributes(&self, inode: u64) {
        // The invalidation fails if the kernel has forgotten the file.
        let _ = self.kernel.get().map(|kernel| kernel.inval_inode(inode, -1, 0));
    }

    /// Drops the kernel's cached content of these files. The kernel waits for requests on their pages, so the
    /// caller must hold no lock that those requests need.
    pub async fn drop_content(&self, inodes: Vec<u64>) {
        let Some(kernel) = self.kernel.get().filter(|_| !inodes.is_empty()).cloned() else { return };
        let drop_all = move || inodes.into_iter().for_each(|inode| drop(kernel.inval_inode(inode, 0, 0)));
        let _ = tokio::task::spawn_blocking(drop_all).await;
    }
}
