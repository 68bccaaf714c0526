//! Reads [single files from a backup](scp_workflow::backup_files): opens the backup, shows its disks to a job, and relays the job's
//! frames. restic, the view and the sandbox end when the client disconnects or nothing advances.

use std::{io, sync::Arc, time::Duration};

use anyhow::{Context, Result, anyhow};
use async_trait::async_trait;
use bytes::Bytes;
use futures::{FutureExt, TryStreamExt};
use scp_api_core::slots::Slots;
use scp_backend::backup_targets::{FilesRequest, VolumeInBackup};
use scp_backup::engine::{Backup, DiskSource, DiskView};
use scp_client::{
    problem::Code,
    v1::{FileRecord, Problem},
};
use scp_model::{
    ResourceId,
    backup::{
        saved::{SavedSettings, SavedSpec},
        target::SavedKind,
    },
    resource::Spec,
};
use scp_workflow::backup_files::{
    Frame,
    job::{COMMAND, Disk, FileSearch},
    shares::Shares,
};
use tokio::{
    io::{AsyncWriteExt, BufReader, DuplexStream},
    net::UnixStream,
    sync::{Notify, mpsc},
    time::timeout,
};

use super::{Backups, about::SETTINGS, connect::Connection};
use crate::workloads::jobs::JobSandboxes;

/// Maximum concurrent jobs of one project that read files from backups. Each has a restic process, a sandbox and an overlay
/// in memory.
const JOBS_MAX: usize = 2;
pub const BUFFER_BYTES: usize = 256 << 10;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum time without progress. It exceeds restic's limit, so that a hung target is reported as such.
const STALL_MAX: Duration = Duration::from_secs(900);

pub struct FileReader {
    backups: Backups,
    jobs: Option<Arc<JobSandboxes>>,
    places: Slots,
}

struct Volumes<'a> {
    connection: Connection,
    opened: Vec<(ResourceId, Backup)>,
    progress: &'a Notify,
}

#[async_trait]
impl DiskSource for Volumes<'_> {
    async fn read(&self, disk: usize, offset: u64, length: u64) -> io::Result<Bytes> {
        let (volume, backup) = &self.opened[disk];
        self.progress.notify_one();
        self.connection.run(backup.read_volume_at(*volume, offset, length)).await.map_err(io::Error::other)
    }
}

impl FileReader {
    pub(crate) fn new(backups: Backups, jobs: Option<Arc<JobSandboxes>>) -> Self {
        Self { backups, jobs, places: Slots::new(JOBS_MAX) }
    }

    /// Starts reading files from a backup, and returns the stream of encoded response frames. The caller has
    /// authorized the request.
    pub fn open(self: Arc<Self>, request: FilesRequest) -> DuplexStream {
        let (output, stream) = tokio::io::duplex(BUFFER_BYTES);
        let (frames, queued) = mpsc::channel::<Frame>(1);
        let work = async move {
            let last =
                self.read(&request, &frames).boxed().await.unwrap_or_else(|error| failure(&request, &error));
            frames.send(last.into()).await.map_err(io::Error::other)
        };
        tokio::spawn(futures::future::try_join(work, write_frames(queued, output)));
        stream
    }

    /// Reads the requested files and sends them to `frames`. Returns the final record of the response, which the caller sends.
    async fn read(&self, request: &FilesRequest, frames: &mpsc::Sender<Frame>) -> Result<FileRecord> {
        let jobs = self.jobs.as_ref().context("this server runs no jobs")?;
        let holder = request.repository.project.into();
        let _place = match self.places.try_take(holder) {
            Some(place) => place,
            None => {
                let text = "Waiting for other restores of files on the server.".to_owned();
                frames.send(FileRecord::Note { text }.into()).await?;
                self.places.take(holder).await
            }
        };

        let progress = Notify::new();
        let (volumes, disks) = self.open_volumes(request, &progress).await?;
        let (first, backup) = volumes.opened.first().context("its volumes had never been written")?;
        let shares = match request.object.kind {
            SavedKind::App => {
                let settings = volumes.connection.run(backup.read_file(SETTINGS)).await?;
                Some(shares_of_app(request, &settings)?)
            }
            SavedKind::Share => Some(Shares::of_share(*first)),
            _ => None,
        };
        let order = FileSearch {
            kind: request.object.kind.word().into(),
            name: request.object.name.to_string(),
            disks,
            shares,
            partition: request.partition,
            path: request.path.clone(),
            is_listing: request.is_listing,
        };
        let mut sandbox = jobs.launch(COMMAND, None).await?;
        let job = timeout(STALL_MAX, sandbox.try_next()).await??.context("the job did not start")?;
        run_job(job, &order, &volumes, &progress, frames).await
    }

    async fn open_volumes<'a>(
        &self,
        request: &FilesRequest,
        progress: &'a Notify,
    ) -> Result<(Volumes<'a>, Vec<Disk>)> {
        let open = self.backups.open_to_restore(&request.repository).await?;
        let mut opened = Vec::new();
        let mut disks = Vec::new();
        for group in request.volumes.chunk_by(same_snapshot) {
            let backup = open.open(group[0].snapshot).await?;
            for volume in group {
                // Skip a disk that was never placed on a server: it has no data in the backup.
                let Some(map) = backup.manifest().volumes.get(&volume.id) else { continue };
                disks.push(Disk {
                    volume: volume.id,
                    name: volume.name.to_string(),
                    size_bytes: map.size_bytes,
                });
                opened.push((volume.id, backup.clone()));
            }
        }

        Ok((Volumes { connection: open.connection, opened, progress }, disks))
    }
}

fn same_snapshot(one: &VolumeInBackup, other: &VolumeInBackup) -> bool {
    one.snapshot == other.snapshot
}

/// Determines an application's shares from the mounts that it had at the time of the backup.
fn shares_of_app(request: &FilesRequest, settings: &[u8]) -> Result<Shares> {
    // Drop the parser's error, because it could quote a secret.
    let settings: SavedSettings =
        serde_json::from_slice(settings).map_err(|_| anyhow!("its settings are invalid"))?;
    let saved = settings.objects.iter().find(|object| object.subject == request.object.subject);
    match saved.map(|object| &object.spec) {
        Some(SavedSpec::Resource(Spec::App(app))) => Ok(Shares::of_app(&app.template)),
        _ => Err(anyhow!("it lacks the application's settings")),
    }
}

fn failure(request: &FilesRequest, error: &anyhow::Error) -> FileRecord {
    let name = &request.object.name;
    let target = &request.repository.target;
    let problem = Problem::new(Code::Failed, format!("the backup of {name} in {target} cannot be read"))
        .reason(format!("{error:#}"))
        .remedy(format!("Choose another backup with --to or --from, or check the target: scpctl backup target show {target}"));
    FileRecord::Error { problem: Box::new(problem) }
}

/// Forwards the job's frames, except the last, which is returned. Forwards nothing more once a disk read has
/// failed.
async fn run_job(
    mut job: UnixStream,
    order: &FileSearch,
    source: &dyn DiskSource,
    progress: &Notify,
    frames: &mpsc::Sender<Frame>,
) -> Result<FileRecord> {
    let (view, mount) = DiskView::mount(order.disks.iter().map(|disk| disk.size_bytes).collect())?;
    order.send(mount, &mut job).await?;

    let stalled = async { while timeout(STALL_MAX, progress.notified()).await.is_ok() {} };
    tokio::select! {
        error = view.serve(source) => Err(error.into()),
        last = relay(BufReader::new(job), progress, frames) => last,
        () = stalled => Err(anyhow!("the job made no progress for {} s", STALL_MAX.as_secs())),
    }
}

async fn relay(
    mut job: BufReader<UnixStream>,
    progress: &Notify,
    frames: &mpsc::Sender<Frame>,
) -> Result<FileRecord> {
    loop {
        let frame = Frame::read(&mut job).await.context("the job that reads the file system has failed")?;
        if matches!(frame.record, FileRecord::End | FileRecord::Error { .. }) {
            return Ok(frame.record);
        }
        frames.send(frame).await?;
        progress.notify_one();
    }
}

/// Writes the queued frames to the client, with heartbeats, which also detect a client that has disconnected.
async fn write_frames(mut queued: mpsc::Receiver<Frame>, mut output: DuplexStream) -> io::Result<()> {
    loop {
        let frame: Frame = match timeout(HEARTBEAT_INTERVAL, queued.recv()).await {
            Ok(Some(frame)) => frame,
            Ok(None) => return Ok(()),
            Err(_) => FileRecord::Heartbeat.into(),
        };
        timeout(STALL_MAX, output.write_all(&frame.encode())).await??;
    }
}

#[cfg(test)]
mod tests;
