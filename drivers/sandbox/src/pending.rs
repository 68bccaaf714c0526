//! Calls of runc that outlive a cancelled caller.
//!
//! runc does not lock a container while it creates it. A call that overlaps an abandoned one leaves two containers under one name,
//! or a process whose pid nobody has recorded. So these calls run to their end in a task, and the next one waits for them.

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, Weak},
    time::Duration,
};

use tokio::sync::{Mutex as AsyncMutex, OwnedMutexGuard};

const FINISHED_WITHIN: Duration = Duration::from_secs(60);

/// One lock for each sandbox directory with a call in progress.
static LOCKS: Mutex<BTreeMap<PathBuf, Weak<AsyncMutex<()>>>> = Mutex::new(BTreeMap::new());

async fn lock(dir: &Path) -> io::Result<OwnedMutexGuard<()>> {
    let lock = {
        let mut locks = scp_host::lock(&LOCKS);
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(dir).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(dir.into(), Arc::downgrade(&lock));
        lock
    };

    let late = |_| io::Error::other(format!("an earlier call of runc for {} has not ended", dir.display()));
    tokio::time::timeout(FINISHED_WITHIN, lock.lock_owned()).await.map_err(late)
}

/// Waits until no call for the sandbox in `dir` is in progress.
pub(crate) async fn wait(dir: &Path) -> io::Result<()> {
    lock(dir).await.map(drop)
}

/// Runs a call for the sandbox in `dir`. Once it has begun, cancelling the caller does not end it.
pub(crate) async fn complete<T: Send + 'static>(
    dir: &Path,
    call: impl Future<Output = io::Result<T>> + Send + 'static,
) -> io::Result<T> {
    let guard = lock(dir).await?;
    let task = tokio::spawn(async move {
        let result = call.await;
        drop(guard);
        result
    });
    task.await.map_err(io::Error::other)?
}
