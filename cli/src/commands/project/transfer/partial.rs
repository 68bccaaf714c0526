//! Downloads that continue after an interruption, and the snapshots that keep their sources unchanged meanwhile.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

use scp_client::{client::ClientError, v1};
use scp_model::{Timestamp, backoff::Backoff};
use scp_workflow::problem::found;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::description::Item;
use crate::{
    app::App,
    commands::resource::copies,
    error::{CliError, Result},
};

/// Interval at which progress is saved. A killed command loses this much of its download.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout of the request that ends the export's operation. If the request fails, the operation expires on its own.
pub const END_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval at which the export operation's lease is renewed. It is far shorter than the lease, so that a
/// cancellation is noticed soon.
const RENEW_INTERVAL: Duration = Duration::from_secs(30);
const READY_POLL: Backoff = Backoff::from_millis(100, 2_000);
const CURSOR: &str = "cursor";

/// A partial download: a sparse file, with a record of how many of its bytes are durable. Its name identifies
/// the contents.
pub struct Partial {
    path: PathBuf,
    file: File,
    pub offset: u64,
    saved_at: Instant,
}

impl Partial {
    pub fn open(path: PathBuf) -> io::Result<Self> {
        let offset = match fs::read_to_string(path.with_extension(CURSOR)) {
            Ok(cursor) if path.exists() => cursor.parse().unwrap_or(0),
            _ => 0,
        };

        let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(&path)?;
        file.set_len(offset)?;
        let mut partial = Self { path, file, offset, saved_at: Instant::now() };
        partial.save()?;
        Ok(partial)
    }

    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        copies::write(&self.file, self.offset, bytes)?;
        self.offset += bytes.len() as u64;
        if self.saved_at.elapsed() < SAVE_INTERVAL { Ok(()) } else { self.save() }
    }

    fn save(&mut self) -> io::Result<()> {
        let new = self.path.with_extension("new");
        self.file.sync_data()?;
        fs::write(&new, self.offset.to_string())?;
        File::open(&new)?.sync_all()?;
        self.saved_at = Instant::now();
        fs::rename(new, self.path.with_extension(CURSOR))
    }

    pub fn finish(self, to: &Path) -> io::Result<()> {
        self.file.set_len(self.offset)?;
        fs::rename(&self.path, to)
    }
}

/// The snapshots of an export.
#[derive(Default, Serialize, Deserialize)]
pub struct Snapshots {
    /// The id of the operation that owns the snapshots.
    pub operation: Option<String>,
    taken: Vec<v1::ExportSnapshot>,
    /// The ids of the shares whose snapshots belong to the applications' instant, so that newer ones cannot replace them.
    #[serde(default)]
    pub pinned: BTreeSet<String>,
}

fn volume_of(item: Item<'_>) -> Option<&v1::Resource<v1::Volume>> {
    if let Item::Volume(volume) | Item::Share(volume) = item { Some(volume) } else { None }
}

/// Returns the path of a partial download in `dir`. The file name is derived from `identity`, the ids of the data's source.
pub fn path(dir: &Path, identity: &[&str]) -> PathBuf {
    dir.join(super::checksums::of_bytes(identity.concat().as_bytes()))
}

impl Snapshots {
    pub fn of(&self, item: Item<'_>) -> Option<&v1::ExportSnapshot> {
        let volume = volume_of(item)?;
        self.taken.iter().find(|snapshot| snapshot.volumes.contains(&volume.id))
    }

    /// Forgets a snapshot, and removes its partial downloads.
    pub fn forget(&mut self, id: &str, dir: &Path) {
        let forgotten = self.taken.extract_if(.., |snapshot| snapshot.id == id);
        for volume in forgotten.flat_map(|snapshot| snapshot.volumes) {
            // Ignore a missing file, because the download may not have started.
            let _ = fs::remove_file(path(dir, &[id, &volume]));
        }
    }

    pub fn forget_all(&mut self, dir: &Path) {
        while let Some(id) = self.taken.first().map(|snapshot| snapshot.id.clone()) {
            self.forget(&id, dir);
        }
    }

    /// When the oldest snapshot was taken.
    pub fn oldest(&self) -> Option<Timestamp> {
        self.taken.iter().map(|snapshot| snapshot.taken_at.0).min()
    }

    /// Returns the snapshots that the city has deleted since the export was interrupted. Returns none if the
    /// request fails; a deleted snapshot is then noticed when it is downloaded.
    pub async fn lost(&mut self, project: &str, app: &App) -> Result<Vec<v1::ExportSnapshot>> {
        let Some(id) = &self.operation else { return Ok(Vec::new()) };
        let Ok(download) = found(app.client().await?.renew_export_download(project, id).await) else {
            return Ok(Vec::new());
        };

        let download = download.and_then(|download| require_running(download).ok());
        if download.is_none() {
            self.operation = None;
        }

        let kept = download.map(|download| download.snapshots).unwrap_or_default();
        let lost = self.taken.iter().filter(|snapshot| kept.iter().all(|kept| kept.id != snapshot.id));
        Ok(lost.cloned().collect())
    }

    /// Starts the operation that owns the export's snapshots. It adopts those left by an interrupted export.
    /// Waits until the operation has taken snapshots of the remaining volumes, and returns their instant.
    pub async fn request(
        &mut self,
        project: &str,
        missing: &[Item<'_>],
        app: &App,
    ) -> Result<Option<v1::Time>> {
        let volumes =
            missing.iter().filter(|item| self.of(**item).is_none()).filter_map(|item| volume_of(*item));
        let request = v1::ExportDownloadStart {
            volumes: volumes.map(|volume| volume.id.clone()).collect(),
            resumes: self.taken.iter().map(|snapshot| snapshot.id.clone()).collect(),
            copy: None,
        };

        let client = app.slow_client().await?;
        let id = match client.start_export_download(project, &request).await {
            Ok(operation) => operation.id,
            Err(error) if app.global.stale => {
                app.out.talk(format!("warning: no snapshot is taken, so downloads cannot resume: {error}"));
                return Ok(None);
            }
            Err(error) => return Err(error.into()),
        };

        let interrupted = self.operation.replace(id.clone());
        let download = require_running(until_ready(project, &id, app).await?)?;

        for note in download.operation.report.notes {
            app.out.talk(note);
        }
        let is_new = |snapshot: &v1::ExportSnapshot| !request.resumes.contains(&snapshot.id);
        self.taken.extend(download.snapshots.into_iter().filter(is_new));

        if let Some(id) = interrupted {
            // Ignore a failure to cancel: the operation expires anyway, because its lease is not renewed.
            let _ = timeout(END_TIMEOUT, client.cancel_operation(&id)).await;
        }

        Ok(download.instant)
    }

    /// Fails if the operation was cancelled, which has removed its snapshots.
    pub async fn ensure_not_cancelled(&self, project: &str, app: &App) -> Result<()> {
        let Some(id) = &self.operation else { return Ok(()) };
        match app.client().await?.renew_export_download(project, id).await {
            Ok(download) if download.operation.phase == v1::OperationPhase::Cancelled => {
                require_running(download).map(drop)
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Ends the operation, unless a repeated export can resume from its snapshots.
    pub async fn end(&self, project: &str, outcome: &Result<()>, app: &App) -> Result<()> {
        if !self.taken.is_empty() {
            return Ok(());
        }
        let Some(id) = self.operation.as_ref() else { return Ok(()) };

        let client = app.client().await?;
        let ended = async {
            match outcome {
                Ok(()) => client.finish_export_download(project, id).await,
                Err(_) => client.cancel_operation(id).await.map(drop),
            }
        };

        if !matches!(timeout(END_TIMEOUT, ended).await, Ok(Ok(()))) {
            app.out.talk("warning: the snapshots of this export were not deleted. They expire after an hour");
        }

        Ok(())
    }

    /// Forgets all snapshots except partly downloaded and pinned ones, so that a resumed export takes fresh snapshots
    /// wherever that loses no progress.
    pub fn prune(&mut self, missing: &[Item<'_>], dir: &Path) {
        let missing: BTreeSet<&String> =
            missing.iter().filter_map(|item| Some(&volume_of(*item)?.id)).collect();
        let is_needed = |snapshot: &v1::ExportSnapshot| {
            let is_started =
                |volume: &String| path(dir, &[&snapshot.id, volume]).with_extension(CURSOR).exists();
            let is_unfinished = snapshot.volumes.iter().any(|volume| missing.contains(volume));
            let is_pinned = snapshot.volumes.iter().any(|volume| self.pinned.contains(volume));
            is_unfinished && (is_pinned || snapshot.volumes.iter().any(is_started))
        };
        self.taken.retain(is_needed);
    }
}

/// Waits until a download is ready, or has ended.
pub async fn until_ready(project: &str, id: &str, app: &App) -> Result<v1::ExportDownload> {
    let client = app.slow_client().await?;
    let mut last_pause = None;
    loop {
        let pause = READY_POLL.after(last_pause);
        last_pause = Some(pause);
        sleep(pause).await;

        let download = client.renew_export_download(project, id).await?;
        if download.is_ready || download.operation.phase != v1::OperationPhase::Running {
            return Ok(download);
        }
    }
}

/// Fails if the download's operation has ended.
pub fn require_running(download: v1::ExportDownload) -> Result<v1::ExportDownload> {
    if download.operation.phase == v1::OperationPhase::Running {
        return Ok(download);
    }
    Err(match download.operation.error {
        Some(problem) => ClientError::Problem(Box::new(problem)).into(),
        None => CliError::failed("another client has ended the export's operation"),
    })
}

/// Renews the operation's lease, also through outages. Returns only with an error, when the operation has ended.
pub async fn renew(project: &str, operation: Option<String>, app: &App) -> Result<()> {
    let Some(id) = operation else { return std::future::pending().await };
    loop {
        sleep(RENEW_INTERVAL).await;
        if let Ok(download) = app.client().await?.renew_export_download(project, &id).await {
            require_running(download)?;
        }
    }
}

/// Downloads a volume's snapshot into `dir`, and moves it to `to` when it is complete.
pub async fn download(volume: &str, snapshot: &str, dir: &Path, to: &Path, app: &App) -> Result<()> {
    let failed = |error: io::Error| CliError::file(dir, &error);
    let mut file = Partial::open(path(dir, &[snapshot, volume])).map_err(failed)?;
    let client = app.client().await?;

    let start = file.offset;
    let open = |offset| client.read_export_snapshot(volume, snapshot, offset);
    let received = copies::receive(start, open, &mut |bytes| file.append(bytes).map_err(failed), app).await;
    match received {
        Ok(()) => file.finish(to).map_err(failed),
        Err(error) => {
            // Ignore a failure to save the position: the previously saved one is valid too.
            let _ = file.save();
            Err(error)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_download_continues_after_its_durable_bytes_and_starts_again_without_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let (open, done) = (|| Partial::open(dir.path().join("disk")).unwrap(), dir.path().join("done"));
        let mut killed = open();
        killed.append(b"saved").unwrap();
        killed.save().unwrap();
        copies::write(&killed.file, 5, b"torn").unwrap();

        let mut next = open();
        next.append(&[0; 2]).unwrap();
        next.finish(&done).unwrap();
        assert_eq!(fs::read(done).unwrap(), b"saved\0\0");
        assert_eq!([open().offset, open().offset], [0, 0]);
    }
}
