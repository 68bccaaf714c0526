//! Downloads that continue after an interruption, and the snapshots that keep their sources unchanged meanwhile.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

use scp_client::{problem::Code, v1};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::description::Item;
use crate::{
    app::App,
    commands::resource::copies,
    error::{CliError, Result},
};

/// Interval at which progress is saved. A killed command loses this much of its download.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout for deleting a snapshot. One that is not deleted expires.
const DELETE_TIMEOUT: Duration = Duration::from_secs(10);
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
        let cursor = fs::read_to_string(path.with_extension(CURSOR)).ok().filter(|_| path.exists());
        let offset = cursor.and_then(|it| it.parse().ok()).unwrap_or(0);
        let file = File::options().write(true).create(true).truncate(false).mode(0o600).open(&path)?;
        file.set_len(offset)?;
        let mut partial = Self { path, file, offset, saved_at: Instant::now() };
        partial.save().map(|()| partial)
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
pub struct Snapshots(Vec<v1::ExportSnapshot>);

fn volume_of(item: Item<'_>) -> Option<&v1::Resource<v1::Volume>> {
    if let Item::Volume(it) | Item::Share(it) = item { Some(it) } else { None }
}

/// The download path of the data with this identity.
pub fn path(dir: &Path, identity: &[&str]) -> PathBuf {
    dir.join(super::checksums::of_bytes(identity.concat().as_bytes()))
}

impl Snapshots {
    pub fn of(&self, item: Item<'_>) -> Option<&v1::ExportSnapshot> {
        let volume = volume_of(item)?;
        self.0.iter().find(|it| it.volumes.contains(&volume.id))
    }

    /// Forgets a snapshot, and removes its partial downloads.
    pub fn forget(&mut self, id: &str, dir: &Path) {
        for volume in self.0.extract_if(.., |it| it.id == id).flat_map(|it| it.volumes) {
            // The download may not have started.
            let _ = fs::remove_file(path(dir, &[id, &volume]));
        }
    }

    /// Takes one snapshot for the disks of each VM, and one for each other volume. A volume that cannot have
    /// one is read live later.
    pub async fn take(&mut self, project: &str, missing: &[Item<'_>], app: &App) -> Result<()> {
        let mut groups = BTreeMap::<&str, (&str, Vec<String>)>::new();
        for it in missing.iter().filter(|it| self.of(**it).is_none()).filter_map(|it| volume_of(*it)) {
            let (id, name) = it.spec.vm.as_ref().map_or((&it.id, &it.name), |vm| (&vm.id, &vm.name));
            groups.entry(id.as_str()).or_insert((name.as_str(), Vec::new())).1.push(it.id.clone());
        }
        let client = app.slow_client().await?;
        for (name, volumes) in groups.into_values() {
            match client.take_export_snapshot(project, &v1::ExportSnapshotCreate { volumes }).await {
                Ok(taken) => self.0.extend(Some(taken).filter(|it| !it.volumes.is_empty())),
                // The server has release 0.3.
                Err(error) if error.code() == Code::RouteUnknown.text() => break,
                Err(error) => {
                    app.out.talk(format!(
                        "warning: {name} has no snapshot, so its download cannot resume: {error}"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Keeps only the snapshots that are partly downloaded, so that a repeated export has the newest data that it can.
    pub async fn prune(&mut self, project: &str, missing: &[Item<'_>], dir: &Path, app: &App) -> Result<()> {
        let missing: BTreeSet<&String> = missing.iter().filter_map(|it| Some(&volume_of(*it)?.id)).collect();
        let is_needed = |it: &v1::ExportSnapshot| {
            it.volumes.iter().any(|volume| missing.contains(volume))
                && it
                    .volumes
                    .iter()
                    .any(|volume| path(dir, &[&it.id, volume]).with_extension(CURSOR).exists())
        };
        let client = app.client().await?;
        for it in self.0.extract_if(.., |it| !is_needed(it)).collect::<Vec<_>>() {
            if !matches!(
                timeout(DELETE_TIMEOUT, client.delete_export_snapshot(project, &it.id)).await,
                Ok(Ok(()))
            ) {
                app.out
                    .talk("warning: a snapshot of this export was not deleted. It expires after seven days");
            }
        }
        Ok(())
    }
}

/// Downloads a volume's snapshot into `dir`, and moves it to `to` when it is complete.
pub async fn download(volume: &str, snapshot: &str, dir: &Path, to: &Path, app: &App) -> Result<()> {
    let failed = |error: io::Error| CliError::file(dir, &error);
    let mut file = Partial::open(path(dir, &[snapshot, volume])).map_err(failed)?;
    let (client, start) = (app.client().await?, file.offset);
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
