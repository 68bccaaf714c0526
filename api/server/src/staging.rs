//! Temporary copies of raw archives on this node, and the [readers](super::reader) that work on them.
//!
//! # Guarantees
//! - Each file is on an encrypted [temporary disk](scp_host::fscrypt), which ends with its request, also in a crash.
//! - Their number and size, the number of readers and a reader's time are bounded, and [`RESERVE_BYTES`] of the disk stay free.

use std::{fs::File, io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use scp_model::{NodeId, ProjectId, Rejection, explain::Obstacle, image::Visibility};
use scp_package::Limits;
use scp_state::{State, feasibility};
use serde::de::DeserializeOwned;
use tokio::{
    io::AsyncWriteExt,
    sync::{OwnedSemaphorePermit, Semaphore},
    task::spawn_blocking,
    time::timeout,
};

use super::{
    errors::internal,
    problem::{Code, shown},
    reader::{Failure, Files, Reader, jobs::Job},
};
use crate::v1::Problem;

/// Total space for all archives, including those still arriving. Each counts as at least [`SMALLEST_MIB`].
const ROOM_MIB: usize = 4096;
const SMALLEST_MIB: u64 = 32;
/// Maximum concurrent package readers. Each takes a core, and disk space for a few copies of the unpacked
/// package.
const READERS_MAX: usize = 2;
/// Maximum number of temporary copies of packages. Each package reader can have three: unpacked, repacked as
/// a WAR, and compressed.
const COPIES: u64 = 3 * READERS_MAX as u64;
/// Disk space left free for the Raft log and the workloads.
const RESERVE_BYTES: u64 = 512 << 20;
const WAIT_MAX: Duration = Duration::from_secs(60);

pub(crate) struct Staging {
    pub(crate) reader: Reader,
    room: Arc<Semaphore>,
    readers: Arc<Semaphore>,
}

impl Staging {
    pub(crate) fn new(reader: Reader) -> Self {
        let (room, readers) = (Arc::new(Semaphore::new(ROOM_MIB)), Arc::new(Semaphore::new(READERS_MAX)));
        Self { reader, room, readers }
    }

    pub(crate) async fn spare_bytes(&self) -> Result<u64, Problem> {
        let directory = self.reader.directory.clone();
        let disk = spawn_blocking(move || rustix::fs::statvfs(&directory)).await;
        let disk =
            disk.map_err(|error| internal(&error.to_string()))?.map_err(|error| unwritten(&error.into()))?;
        Ok(disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(RESERVE_BYTES))
    }

    /// Writes an upload of this length to a file. The permit represents its reserved space.
    pub(crate) async fn receive(
        &self,
        length: u64,
        body: impl Stream<Item = io::Result<Bytes>>,
    ) -> Result<(File, OwnedSemaphorePermit), Problem> {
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
        file.sync_data().await.map_err(|error| unwritten(&error))?;
        Ok((file.into_std().await, room))
    }

    /// A file that is removed once it is closed.
    pub(crate) async fn new_file(&self) -> Result<File, Problem> {
        let reader = self.reader.clone();
        let file = spawn_blocking(move || reader.temporary_file()).await;
        file.map_err(|error| internal(&error.to_string()))?.map_err(|error| unwritten(&error))
    }

    /// Runs a job in a package reader, within the limits on concurrency, space and time. A job that produces
    /// a file writes it to `output`.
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
    Problem::new(Code::Overloaded, "too many packages are being read on this node")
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
