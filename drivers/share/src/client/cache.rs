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
/// A file that has changed within this time is likely to change again, and its change time is too coarse to tell.
const QUIET_TIME: Duration = Duration::from_secs(5);
/// How long nothing is cached after two users have alternated.
const SEVERAL_USERS_TIME: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct Cache {
    pub kernel: Arc<OnceLock<Notifier>>,
    users: Mutex<Users>,
}

/// Each caller sees itself as the owner, so the attributes that one user was given are wrong for another.
#[derive(Default)]
struct Users {
    last: Option<u32>,
    changed: Option<Instant>,
}

/// What identifies the content of a file. None: it has changed lately.
pub fn version(attributes: &fattr3) -> Option<(SystemTime, u64)> {
    let changed = SystemTime::from(&attributes.ctime);
    changed.elapsed().is_ok_and(|age| age >= QUIET_TIME).then_some((changed, attributes.size))
}

impl Cache {
    /// How long the kernel may use a name and attributes that this user has requested.
    pub fn time(&self, uid: u32, attributes: &fattr3) -> Duration {
        // Root only sets sandboxes up.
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
        // It fails if the kernel has forgotten the file.
        let _ = self.kernel.get().map(|kernel| kernel.inval_inode(inode, -1, 0));
    }

    /// The kernel waits for requests on the files' pages, so the caller must hold nothing that those need.
    pub async fn drop_content(&self, inodes: Vec<u64>) {
        let Some(kernel) = self.kernel.get().filter(|_| !inodes.is_empty()).cloned() else { return };
        let drop_all = move || inodes.into_iter().for_each(|inode| drop(kernel.inval_inode(inode, 0, 0)));
        let _ = tokio::task::spawn_blocking(drop_all).await;
    }
}
