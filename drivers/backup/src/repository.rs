//! The folder of a schedule: a restic repository that the user's passphrase also opens. This module has its keys and tags.
//!
//! The [`engine`] runs restic on it, as on a target. Backups of releases up to 0.3 are one file, `NAME.img`, and count only without
//! the tag *unfinished*. Both kinds have the same tags, and expire together.
//!
//! # Guarantees
//! Nothing checks or repairs a folder, and restic reuses the data of earlier backups. Each backup is therefore read back, and is
//! forgotten if that fails. Listing and pruning bypass restic's cache, which would hide damaged metadata.

mod dump;
mod volumes;

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use data_encoding::BASE64URL_NOPAD;
use scp_model::{
    Digest, Name, ProjectId, ResourceId, Timestamp,
    backup::schedule::{BackupSet, Every, SavedVolume},
    vm::snapshot::SnapshotConsistency,
};
use sha2::{Digest as _, Sha256};
use tokio::sync::oneshot;

use super::keys::{self, Hint};
use crate::{
    engine::{self, Snapshot, Workspace},
    restic::{self, Stalled},
};

/// Name of the repository within the folder that an administrator named.
const NAME: &str = "scp-backups";
const UNFINISHED: &str = "unfinished";
/// The tag with the application that a volume belongs to. Its JSON is encoded, because restic splits tags at commas.
const APP_TAG: &str = "app";
const FULL: &str = "the disk of the folder is full";
const WRONG_PASSPHRASE: &str =
    "there are backups in that folder already, and the passphrase does not open them";

/// Why an operation on a folder failed.
#[derive(Debug, thiserror::Error)]
pub enum FolderError {
    /// Another server has exclusive use of the folder.
    #[error("another server is busy with the backups in that folder")]
    Busy,
    /// The folder does not answer, so further commands would only wait as well.
    #[error("{0}")]
    Hung(String),
    #[error("{0}")]
    Failed(String),
}

impl From<Stalled> for FolderError {
    fn from(stalled: Stalled) -> Self {
        Self::Hung(stalled.to_string())
    }
}

impl From<engine::Error> for FolderError {
    fn from(error: engine::Error) -> Self {
        match error {
            engine::Error::Busy(_) => Self::Busy,
            engine::Error::Unreachable(_) => Self::Hung(error.to_string()),
            engine::Error::Full(_) => failed(FULL),
            engine::Error::WrongPassword => failed(WRONG_PASSPHRASE),
            _ => failed(error),
        }
    }
}

type Result<T> = std::result::Result<T, FolderError>;

fn failed(why: impl ToString) -> FolderError {
    FolderError::Failed(why.to_string())
}

/// The path of a folder's repository.
fn place(folder: &str) -> PathBuf {
    Path::new(folder).join(NAME)
}

/// The id of the repository in a folder; `None` if there is none, or the folder is missing.
fn identity(folder: &str) -> Option<Digest> {
    // The config file identifies the repository: it is written once, at creation, and encrypted, so no two
    // are the same.
    fs::read(place(folder).join("config")).ok().map(|config| Digest(Sha256::digest(config).into()))
}

/// Returns whether a folder exists, and which repository is in it. A share whose server is gone never
/// responds, so the check runs on a dedicated thread.
pub async fn inspect(folder: &str) -> Option<Option<Digest>> {
    let (sender, receiver) = oneshot::channel();
    let folder = folder.to_owned();
    std::thread::spawn(move || {
        let found = if Path::new(&folder).is_dir() { Some(identity(&folder)) } else { None };
        let _ = sender.send(found);
    });
    receiver.await.ok().flatten()
}

/// Creates the repository if there is none yet, and adds the key unless the repository has it.
pub async fn open(folder: &str, passphrase: &str, key: &str, workspace: &Workspace) -> Result<Digest> {
    let existing = inspect(folder).await.ok_or_else(|| failed(format!("{folder} is no folder")))?;
    let with_passphrase = Repository::new(folder, passphrase, workspace).await?.uncached();

    let has_key = if existing.is_none() {
        with_passphrase.create().await?;
        false
    } else {
        with_passphrase.check_password().await?;
        match Repository::new(folder, key, workspace).await {
            Ok(with_key) => with_key.engine.check_password().await.is_ok(),
            Err(_) => false,
        }
    };
    if !has_key {
        with_passphrase.add_key(key).await?;
    }

    let identity = inspect(folder).await.flatten();
    identity.ok_or_else(|| failed(format!("{folder} does not keep what is written to it")))
}

/// A repository that this server can access.
#[derive(Clone)]
pub struct Repository {
    place: PathBuf,
    engine: engine::Repository,
}

impl Repository {
    pub async fn new(folder: &str, key: &str, workspace: &Workspace) -> Result<Self> {
        let place = place(folder);
        let hint = match restic::watch(None, keys::hint(&place, key)).await? {
            Ok(Hint::Key(id)) => Some(id),
            Ok(Hint::WrongPassword) => return Err(failed(WRONG_PASSPHRASE)),
            // If the folder is unreadable, the first restic command reports that.
            Ok(Hint::Unnecessary) | Err(_) => None,
        };
        Ok(Self { place, engine: engine::Repository::in_folder(folder, NAME, key, hint, workspace) })
    }

    pub fn engine(&self) -> &engine::Repository {
        &self.engine
    }

    fn uncached(&self) -> engine::Repository {
        self.engine.without_cache()
    }

    /// The readable snapshots, oldest first.
    async fn snapshots(&self) -> Result<Vec<Snapshot>> {
        Ok(self.uncached().snapshots().await?.snapshots)
    }

    /// The snapshots that have all of these tags, oldest first. Fails if any snapshot is unreadable, since it may have them.
    async fn all_with(&self, tags: &[String]) -> Result<Vec<Snapshot>> {
        let mut snapshots = self.uncached().snapshots().await?.all()?;
        snapshots.retain(|snapshot| tags.iter().all(|tag| snapshot.has_tag(tag)));
        Ok(snapshots)
    }

    /// Backups that can be restored.
    pub async fn list(&self) -> Result<Vec<SavedVolume>> {
        Ok(self.snapshots().await?.iter().filter_map(saved).collect())
    }

    /// Forgets a volume's backups that the schedule no longer retains, and unfinished ones. Returns the number of
    /// remaining backups.
    pub async fn forget(&self, schedule: ResourceId, volume: ResourceId, expiry: Expiry) -> Result<usize> {
        let own = self.all_with(&[format!("schedule:{schedule}"), format!("volume:{volume}")]).await?;
        let (unfinished, finished): (Vec<_>, Vec<_>) =
            own.into_iter().partition(|snapshot| snapshot.has_tag(UNFINISHED));

        let Expiry { every, keep, now, is_by_age } = expiry;
        let times: Vec<Timestamp> = finished.iter().map(|snapshot| snapshot.time).collect();
        let retained = if is_by_age {
            let kept_ms = u64::from(keep) * every.ms();
            (0..times.len()).filter(|index| now.since_ms(times[*index]) <= kept_ms).collect()
        } else {
            every.retained(keep, &times, now)
        };

        let mut expired: Vec<Digest> = unfinished.iter().map(|snapshot| snapshot.id).collect();
        for (index, snapshot) in finished.iter().enumerate() {
            if !retained.contains(&index) {
                expired.push(snapshot.id);
            }
        }

        self.uncached().forget(&expired).await?;
        Ok(retained.len())
    }

    /// Frees the data that no backup needs.
    pub async fn prune(&self) -> Result<()> {
        Ok(self.uncached().prune().await?)
    }

    /// Removes all backups of a project, and every block that only they had.
    pub async fn erase(&self, project: ProjectId) -> Result<()> {
        let tags = [format!("project:{project}")];
        let ids: Vec<Digest> = self.all_with(&tags).await?.iter().map(|snapshot| snapshot.id).collect();
        self.uncached().forget(&ids).await?;
        self.uncached().prune_completely().await?;

        match self.all_with(&tags).await?.len() {
            0 => Ok(()),
            left => Err(failed(format!("{left} backups are still in the folder"))),
        }
    }
}

/// Selects the backups of a volume that expire.
#[derive(Clone, Copy)]
pub struct Expiry {
    pub every: Every,
    pub keep: u16,
    pub now: Timestamp,
    /// Set for a deleted volume, whose backups no later ones displace.
    pub is_by_age: bool,
}

/// The error of a restore. It wraps a [`FolderError`], by which callers distinguish it from a broken upload.
pub fn unreadable(volume: &Name, why: &str) -> io::Error {
    io::Error::other(failed(format!(
        "the backup of {volume} cannot be read ({why}); for an earlier one to restore with --to, see: scpctl backup list {volume}"
    )))
}

fn consistency_tag(consistency: SnapshotConsistency) -> &'static str {
    match consistency {
        SnapshotConsistency::Crash => "consistency:crash",
        SnapshotConsistency::FileSystem => "consistency:file-system",
        SnapshotConsistency::Stopped => "consistency:stopped",
    }
}

/// Reads a backup's description from its tags. Returns `None` if it is unfinished, or lacks a required tag.
fn saved(snapshot: &Snapshot) -> Option<SavedVolume> {
    if snapshot.has_tag(UNFINISHED) {
        return None;
    }

    let name = snapshot.tag("name").or(snapshot.image_name.as_deref())?;
    let app_json = snapshot.tag(APP_TAG).and_then(|text| BASE64URL_NOPAD.decode(text.as_bytes()).ok());
    Some(SavedVolume {
        id: snapshot.id,
        volume: snapshot.tag("volume")?.parse().ok()?,
        project: snapshot.tag("project")?.parse().ok()?,
        name: Name::new(name).ok()?,
        at: snapshot.time,
        size_bytes: snapshot.tag("bytes")?.parse().ok()?,
        boots: snapshot.has_tag("boots"),
        set: backup_set(snapshot),
        last_app: app_json.and_then(|json| serde_json::from_slice(&json).ok()),
    })
}

fn backup_set(snapshot: &Snapshot) -> Option<BackupSet> {
    let consistency =
        [SnapshotConsistency::Crash, SnapshotConsistency::FileSystem, SnapshotConsistency::Stopped]
            .into_iter()
            .find(|consistency| snapshot.has_tag(consistency_tag(*consistency)))?;
    Some(BackupSet {
        vm: snapshot.tag("vm")?.parse().ok()?,
        consistency,
        disks: snapshot.tag("disks")?.parse().ok()?,
    })
}

#[cfg(test)]
mod tests;
