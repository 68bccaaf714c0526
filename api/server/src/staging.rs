//! Raw archives that wait on this node for their deployment, and the [readers](super::reader) that work on them.
//!
//! # Guarantees
//! - No file has a name, so the kernel frees all of them when the process ends, however it ends.
//! - An archive is deleted when it is deployed, after [`KEPT_MS`], and within [`CHECK_EVERY`] of a change of its project's
//!   data rules that forbids this node.
//! - Their number and size, the number of readers and a reader's time are bounded, and [`RESERVE_BYTES`] of the disk stay free.

use std::{
    collections::BTreeMap,
    fs::File,
    io,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    time::Duration,
};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use scp_cluster::Consistency;
use scp_model::{NodeId, ProjectId, Rejection, Timestamp, UserId, explain::Obstacle, image::Visibility};
use scp_package::Limits;
use scp_state::{State, feasibility};
use serde::de::DeserializeOwned;
use tokio::{
    io::AsyncWriteExt,
    sync::{OwnedSemaphorePermit, Semaphore},
    task::spawn_blocking,
    time::{sleep, timeout},
};
use uuid::Uuid;

use super::{
    Shared,
    errors::internal,
    problem::{Code, shown},
    reader::{Failure, Files, Reader, jobs::Job},
};
use crate::v1::Problem;

/// Time to read the findings and to ask a colleague.
pub(crate) const KEPT_MS: u64 = 3_600_000;
const CHECK_EVERY: Duration = Duration::from_secs(5);
/// A user's next archive replaces their oldest, so nobody is locked out by their own attempts.
const OF_ONE_USER_MAX: usize = 2;
/// All archives, those that are still arriving included. Each counts as [`SMALLEST_MIB`] at least.
const ROOM_MIB: usize = 4096;
const SMALLEST_MIB: u64 = 32;
/// Each takes a core, and a few copies of the unpacked package on disk.
const READERS_MAX: usize = 2;
/// Unpacked, repacked as a WAR, and compressed, by each reader.
const COPIES: u64 = 3 * READERS_MAX as u64;
/// For the Raft log and the workloads.
const RESERVE_BYTES: u64 = 512 << 20;
const WAIT_MAX: Duration = Duration::from_secs(60);

/// One archive.
pub(crate) struct Staged {
    pub(crate) file: Arc<File>,
    pub(crate) file_name: String,
    pub(crate) project: ProjectId,
    /// None: root on this server.
    pub(crate) user: Option<UserId>,
    pub(crate) expires_at: Timestamp,
    pub(crate) _room: OwnedSemaphorePermit,
}

pub(crate) struct Staging {
    pub(crate) reader: Reader,
    /// By ids that sort by time.
    archives: Mutex<BTreeMap<Uuid, Arc<Staged>>>,
    room: Arc<Semaphore>,
    readers: Arc<Semaphore>,
}

impl Staging {
    pub(crate) fn new(reader: Reader) -> Self {
        let (room, readers) = (Arc::new(Semaphore::new(ROOM_MIB)), Arc::new(Semaphore::new(READERS_MAX)));
        Self { reader, archives: Mutex::default(), room, readers }
    }

    fn archives(&self) -> MutexGuard<'_, BTreeMap<Uuid, Arc<Staged>>> {
        self.archives.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn get(&self, id: Uuid) -> Option<Arc<Staged>> {
        self.archives().get(&id).cloned()
    }

    pub(crate) fn remove(&self, id: Uuid) {
        // Freeing a large file takes a while.
        let removed = self.archives().remove(&id);
        spawn_blocking(move || drop(removed));
    }

    pub(crate) async fn spare_bytes(&self) -> Result<u64, Problem> {
        let directory = self.reader.directory.clone();
        let disk = spawn_blocking(move || rustix::fs::statvfs(&directory)).await;
        let disk =
            disk.map_err(|error| internal(&error.to_string()))?.map_err(|error| unwritten(&error.into()))?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(RESERVE_BYTES))
    }

    /// Writes an upload of that length to a file. The permit stands for its room.
    pub(crate) async fn receive(
        &self,
        length: u64,
        body: impl Stream<Item = io::Result<Bytes>>,
    ) -> Result<(Arc<File>, OwnedSemaphorePermit), Problem> {
        let mib = u32::try_from(length.div_ceil(1 << 20).max(SMALLEST_MIB)).unwrap_or(u32::MAX);
        let room = self.room.clone().try_acquire_many_owned(mib).map_err(|_| busy())?;
        if self.spare_bytes().await? < length.saturating_mul(COPIES + 1) {
            return Err(disk_full());
        }
        let (mut file, mut body) = (tokio::fs::File::from_std(self.new_file().await?), std::pin::pin!(body));
        while let Some(bytes) = body.next().await {
            let broken = |error| Problem::new(Code::BadContent, format!("the upload is incomplete: {error}"));
            file.write_all(&bytes.map_err(broken)?).await.map_err(|error| unwritten(&error))?;
        }
        file.flush().await.map_err(|error| unwritten(&error))?;
        Ok((Arc::new(file.into_std().await), room))
    }

    /// A file without a name.
    pub(crate) async fn new_file(&self) -> Result<File, Problem> {
        let directory = self.reader.directory.clone();
        let file = spawn_blocking(move || tempfile::tempfile_in(directory)).await;
        file.map_err(|error| internal(&error.to_string()))?.map_err(|error| unwritten(&error))
    }

    /// Has a reader execute a job, within the bounds. A job that writes gets `output`.
    pub(crate) async fn read<T: DeserializeOwned>(
        &self,
        job: Job,
        input: Option<&File>,
        output: Option<&File>,
    ) -> Result<T, Problem> {
        let _place = timeout(WAIT_MAX, self.readers.acquire()).await.map_err(|_| busy())?;
        let usual = Limits::default().bytes;
        let bytes_max = usual.min(self.spare_bytes().await? / COPIES);
        let own =
            |file: Option<&File>| file.map(File::try_clone).transpose().map_err(|error| unwritten(&error));
        let files = Files { input: own(input)?, output: own(output)? };
        self.reader.run(job, files, bytes_max).await.map_err(|failure| match failure {
            Failure::Io(why) if why.contains("No space left") => disk_full(),
            Failure::Io(why) => unwritten(&io::Error::other(why)),
            Failure::Content(why) if bytes_max < usual && why.contains("MiB unpacked") => {
                disk_full().reason(why)
            }
            Failure::Content(why) => Problem::new(Code::BadContent, why),
            Failure::Timeout => Problem::new(Code::Timeout, format!("the file is refused: {failure}"))
                .remedy("Push it from your computer: scpctl app push FILE"),
        })
    }
}

/// Keeps an archive until it is removed, expires, or may not be here any more.
pub(crate) fn keep(shared: &Arc<Shared>, staged: Staged) -> Uuid {
    let (id, staging, user) = (Uuid::now_v7(), &shared.staging, staged.user);
    let own: Vec<Uuid> = {
        let mut archives = staging.archives();
        archives.insert(id, Arc::new(staged));
        archives.iter().filter(|(_, it)| it.user == user).map(|(id, _)| *id).collect()
    };
    own.into_iter().rev().skip(OF_ONE_USER_MAX).for_each(|old| staging.remove(old));
    tokio::spawn(expire(Arc::downgrade(shared), id));
    id
}

async fn expire(shared: Weak<Shared>, id: Uuid) -> Option<()> {
    loop {
        sleep(CHECK_EVERY).await;
        let shared = shared.upgrade()?;
        let (cluster, staged) = (&shared.cluster, shared.staging.get(id)?);
        let may_stay = cluster.read(Consistency::Stale).await.is_ok_and(|it| {
            it.state.tenancy.projects.contains_key(&staged.project)
                && may_be_on(&it.state, cluster.node(), staged.project, &staged.file_name).is_ok()
        });
        if !may_stay || cluster.now() >= staged.expires_at {
            drop(staged);
            shared.staging.remove(id);
            return None;
        }
    }
}

/// Whether the project's data rules allow its packages on a node.
pub(crate) fn may_be_on(
    state: &State,
    node: NodeId,
    project: ProjectId,
    file_name: &str,
) -> Result<(), Problem> {
    let node = state.nodes.get(&node).ok_or_else(|| Problem::not_found("node", &node.to_string()))?;
    let ban = feasibility::ban_of_new_image(state, project, Visibility::Private, node);
    let Some(Obstacle::Residency { country, forbidden }) = ban else { return Ok(()) };
    let (what, node) = (format!("package {}", shown(file_name)), node.profile.name.clone());
    Err(Problem::from(Rejection::DataForbidden { what, node, country, forbidden })
        .remedy("Upload it to a node where it may be; for their addresses: scpctl node list"))
}

fn busy() -> Problem {
    Problem::new(
        Code::Overloaded,
        "too many packages are being read or wait for their deployment on this node",
    )
    .remedy("Try again in some minutes, or use another node.")
}

fn disk_full() -> Problem {
    Problem::new(Code::DiskFull, "this node's disk has too little free space to unpack the package")
        .remedy("Use another node, or push it from your computer: scpctl app push FILE")
}

fn unwritten(error: &io::Error) -> Problem {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => disk_full(),
        _ => internal(&format!("a package cannot be staged: {error}")),
    }
}
