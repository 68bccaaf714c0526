//! Replica storage: keeps this node's replicas, and serves each over NBD to one head. [`Copies`] is the back end,
//! for qcow2 files and for the platform's own format.
//!
//! The replication protocol ([`crate::core`]), the heads and the gateway are the same for every back end. `tests/store/` is
//! the contract suite.

use std::{collections::BTreeSet, io, path::PathBuf};

use async_trait::async_trait;
use scp_host::file::ignore_missing;
use scp_model::{
    DiskId, Epoch, ResourceId,
    fact::ReplicaFact,
    op::{EnsureReplica, Serves},
};
use scp_vm::DriverError;

use crate::{
    Native, Paths,
    copy::{self, Copies, Turn},
    frozen,
};

/// A back end. Its state is in files and processes: `scpd` and the gateway each have a handle, and either may restart.
///
/// A replica is served at [`Paths::copy_socket`]: to its head as the export [`copy::export_of`] the head's epoch, and while it
/// is frozen also as the read-only export [`frozen::EXPORT`].
#[async_trait]
pub trait ReplicaStore: Send + Sync {
    /// Creates or grows a replica, and serves it only to the head named in `order`. An earlier head has written its last byte
    /// when this returns. An outdated replica or head epoch fails with [`DriverError::Fenced`]. A replica that cannot show that
    /// it has reached the required mark (numbered flush) is kept but not served, and its fact reports the defect.
    async fn ensure(&self, order: &EnsureReplica) -> Result<(), DriverError>;
    /// Removes the replicas of a volume up to that epoch. A newer one stays, and the result is [`DriverError::Fenced`].
    async fn remove(&self, volume: ResourceId, epoch: Epoch) -> Result<(), DriverError>;
    /// The replicas of a volume here, except those on disks that are `away`.
    fn facts(&self, volume: ResourceId, away: &BTreeSet<DiskId>) -> io::Result<Vec<ReplicaFact>>;
    /// Ends the connections of the head that is served, and lets it connect again. Fails for any other head.
    async fn reset(&self, volume: ResourceId, head: Serves) -> io::Result<()>;
    /// Keeps the replica's present contents readable until [`Self::thaw`], while its head goes on writing.
    async fn freeze(&self, volume: ResourceId) -> io::Result<()>;
    async fn thaw(&self, volume: ResourceId) -> io::Result<()>;
}

/// The back end of this server. `bases` is the directory of the images from which replicas start.
pub fn open_with(paths: Paths, bases: PathBuf, native: Native) -> Box<dyn ReplicaStore> {
    Box::new(Copies { paths, bases, native })
}

/// A handle that can start only qcow2 replicas. It controls running ones of every format.
pub fn open(paths: Paths, bases: PathBuf) -> Box<dyn ReplicaStore> {
    open_with(paths, bases, Native::default())
}

/// Runs a future that blocks on a disk, without occupying the threads that run Raft. Dropping the result cancels it.
pub(crate) async fn off_runtime<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> T {
    let runtime = tokio::runtime::Handle::current();
    let (_alive, cancelled) = tokio::sync::oneshot::channel::<()>();
    let until_cancelled = Box::pin(async {
        tokio::select! {
            biased;
            _ = cancelled => None,
            result = work => Some(result),
        }
    });

    match tokio::task::spawn_blocking(move || runtime.block_on(until_cancelled)).await {
        Ok(Some(result)) => result,
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        // The runtime is shutting down.
        Ok(None) | Err(_) => std::future::pending().await,
    }
}

#[async_trait]
impl ReplicaStore for Copies {
    async fn ensure(&self, order: &EnsureReplica) -> Result<(), DriverError> {
        let copies = self.clone();
        let order = order.clone();
        off_runtime(async move { Self::ensure(&copies, &order).await }).await
    }

    async fn remove(&self, volume: ResourceId, epoch: Epoch) -> Result<(), DriverError> {
        let copies = self.clone();
        off_runtime(async move { Self::remove(&copies, volume, epoch).await }).await
    }

    fn facts(&self, volume: ResourceId, away: &BTreeSet<DiskId>) -> io::Result<Vec<ReplicaFact>> {
        Self::facts(self, volume, away)
    }

    async fn reset(&self, volume: ResourceId, head: Serves) -> io::Result<()> {
        let _turn = Turn::take(&self.paths, volume).await?;

        // Check under the lock, because the city may have granted another head while this one waited.
        if copy::served(&self.paths, volume) != Some(head) {
            return Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "the copy is not served to this head",
            ));
        }

        copy::serve(&self.paths, volume, Some(head)).await?;
        ignore_missing(std::fs::remove_file(self.paths.switching(volume)))
    }

    async fn freeze(&self, volume: ResourceId) -> io::Result<()> {
        frozen::freeze(&self.paths, volume).await
    }

    async fn thaw(&self, volume: ResourceId) -> io::Result<()> {
        frozen::end(&self.paths, volume).await
    }
}
