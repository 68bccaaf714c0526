//! Temporary copies of raw archives on this node, and the [readers](super::reader) that work on them.
//!
//! # Guarantees
//! - Each file is on an encrypted [temporary disk](scp_host::fscrypt), which ends with its request, also in a crash.
//! - Their number and size, the number of readers and a reader's time are bounded, and shared fairly between projects.

use std::{fs::File, io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{Stream, StreamExt};
use scp_backend::internal;
use scp_client::{
    problem::{Code, shown},
    v1::Problem,
};
use scp_formats::Limits;
use scp_host::space::{Arrival, SystemDisk};
use scp_model::{ImageId, NodeId, ProjectId, Rejection, image::Visibility, unit::explain::Obstacle};
use scp_state::{State, feasibility};
use serde::de::DeserializeOwned;
use tokio::{io::AsyncWriteExt, task::spawn_blocking, time::timeout};

use super::reader::{Failure, Files, Reader, jobs::Job};
use crate::{
    slots::{Holder, Slot, Slots},
    texts,
};

/// Total space for the archives of one project, including those still arriving. Each counts as at least [`SMALLEST_MIB`].
const ROOM_MIB: usize = 3072;
const SMALLEST_MIB: u64 = 32;
/// Maximum concurrent package readers of one project. Each takes a core, and disk space for a few copies of the unpacked
/// package.
const READERS_MAX: usize = 2;
/// Maximum number of temporary copies of packages. Each package reader can have three: unpacked, repacked as
/// a WAR, and compressed.
const COPIES: u64 = 3 * READERS_MAX as u64;
const WAIT_MAX: Duration = Duration::from_secs(60);

pub struct Staging {
    pub(crate) reader: Reader,
    disk: Arc<SystemDisk>,
    room: Slots,
    readers: Slots,
}

/// The space that is reserved for an archive's temporary copy.
pub struct Reserved {
    _room: Slot,
    _disk: Arc<Arrival>,
}

impl Staging {
    pub(crate) fn new(reader: Reader, disk: Arc<SystemDisk>) -> Self {
        Self { reader, disk, room: Slots::new(ROOM_MIB), readers: Slots::new(READERS_MAX) }
    }

    /// How much more a project may write to this node's system disk.
    pub async fn spare_bytes(&self, project: Option<ProjectId>) -> Result<u64, Problem> {
        let disk = self.disk.clone();
        run_blocking(move || disk.room_bytes(project)).await
    }

    async fn reserve(&self, project: ProjectId, length: u64) -> Result<Reserved, Problem> {
        let mut room = self.room.empty(Holder::Project(project));
        if !room.try_grow(length.div_ceil(1 << 20).max(SMALLEST_MIB)) {
            return Err(busy());
        }
        if self.spare_bytes(Some(project)).await? < length.saturating_mul(COPIES + 1) {
            return Err(disk_full());
        }

        let arrival = self.disk.charge(ImageId(uuid::Uuid::new_v4()), project);
        let arrival = run_blocking(move || arrival.grow(length).map(|()| arrival)).await?;
        Ok(Reserved { _room: room, _disk: arrival })
    }

    /// Writes an upload of this length to a file.
    pub async fn receive(
        &self,
        project: ProjectId,
        length: u64,
        body: impl Stream<Item = io::Result<Bytes>>,
    ) -> Result<(File, Reserved), Problem> {
        let room = self.reserve(project, length).await?;
        let mut file = tokio::fs::File::from_std(self.new_file().await?);
        let mut body = std::pin::pin!(body);
        while let Some(bytes) = body.next().await {
            let broken = |error| Problem::new(Code::BadContent, format!("the upload is incomplete: {error}"));
            file.write_all(&bytes.map_err(broken)?).await.map_err(|error| unwritten(&error))?;
        }

        file.flush().await.map_err(|error| unwritten(&error))?;
        file.sync_data().await.map_err(|error| unwritten(&error))?;
        Ok((file.into_std().await, room))
    }

    /// A file that is removed once it is closed.
    pub async fn new_file(&self) -> Result<File, Problem> {
        let reader = self.reader.clone();
        run_blocking(move || reader.temporary_file()).await
    }

    /// Runs a job in a package reader, within the limits on concurrency, space and time. A job that produces
    /// a file writes it to `output`.
    pub async fn read<T: DeserializeOwned>(
        &self,
        project: Option<ProjectId>,
        job: Job,
        input: Option<&File>,
        output: Option<&File>,
    ) -> Result<T, Problem> {
        let _place = timeout(WAIT_MAX, self.readers.take(project.into())).await.map_err(|_| busy())?;
        let default_bytes_max = Limits::default().bytes;
        let bytes_max = default_bytes_max.min(self.spare_bytes(project).await? / COPIES);

        let duplicate =
            |file: Option<&File>| file.map(File::try_clone).transpose().map_err(|error| unwritten(&error));
        let files = Files { input: duplicate(input)?, output: duplicate(output)? };
        self.reader.run(job, files, bytes_max).await.map_err(|failure| match failure {
            Failure::DiskFull => disk_full(),
            Failure::Io(why) => unwritten(&io::Error::other(why)),
            Failure::TooLarge(why) if bytes_max < default_bytes_max => disk_full().reason(why),
            Failure::Content(why) | Failure::TooLarge(why) => Problem::new(Code::BadContent, why),
            Failure::DigestMismatch(_) => Problem::new(Code::BadContent, failure.to_string())
                .remedy("Copy or export it again. If you edited it, remove its line from the .mf file."),
            Failure::Timeout => Problem::new(Code::Timeout, format!("the file is refused: {failure}"))
                .remedy(texts::push_from_your_computer().colon(&"scpctl app push FILE")),
        })
    }
}

/// Whether the project's data rules allow its packages on a node.
pub fn may_be_on(state: &State, node: NodeId, project: ProjectId, file_name: &str) -> Result<(), Problem> {
    let node = state.nodes.get(&node).ok_or_else(|| Problem::not_found("node", &node.to_string()))?;
    let ban = feasibility::ban_of_new_image(state, project, Visibility::Private, node);
    let Some(Obstacle::Residency { country, forbidden }) = ban else { return Ok(()) };
    let what = format!("package {}", shown(file_name));
    let node = node.profile.name.clone();
    Err(Problem::from(Rejection::DataForbidden { what, node, country, forbidden })
        .remedy("Upload it to a node where it may be; for their addresses: scpctl node list"))
}

/// Runs work on the disk off the async threads.
async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, Problem> {
    let result = spawn_blocking(work).await.map_err(|error| internal(&error.to_string()))?;
    result.map_err(|error| unwritten(&error))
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
