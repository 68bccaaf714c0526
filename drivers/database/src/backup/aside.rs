//! Saves a former primary's diverged transactions beside the backups. Together they can restore that primary's database.
//!
//! ```text
//!   engine's log ─▶ folder beside the member ─▶ vaults
//! ```
//! The member follows its new primary as soon as the folder has the transactions, even if the vaults are unreachable.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use scp_host::file::{make_dir, sync_dir};
use scp_model::ResourceId;

use super::{Vaults, remote::union};
use crate::{engine::LeftOver, secrets::BackupKeys};

const AGAIN_AFTER: Duration = Duration::from_secs(5);
const HALF: &str = "half";

/// Copies the logs with diverged transactions into `dir`, atomically.
pub(crate) fn put_by(dir: &Path, left: &LeftOver) -> io::Result<()> {
    make_dir(dir)?;
    for log in &left.logs {
        let name = format!("aside-{:013}-{:020}-{}", left.at.0, left.transactions, log.name);
        let half = dir.join(HALF);
        fs::copy(&log.path, &half)?;
        fs::File::open(&half)?.sync_all()?;
        fs::rename(half, dir.join(name))?;
    }
    sync_dir(dir)
}

/// Whether `dir` has logs with diverged transactions that are waiting to be uploaded.
pub(crate) fn is_waiting(dir: &Path) -> bool {
    !files(dir).is_empty()
}

fn files(dir: &Path) -> Vec<(PathBuf, String)> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let files = entries.filter_map(|entry| Some((entry.path(), entry.file_name().into_string().ok()?)));
    files.filter(|(_, name)| name != HALF).collect()
}

/// Uploads the diverged transactions in `dir` to the nodes that store a backup of the database.
pub(crate) async fn bring(vaults: Vaults, id: ResourceId, keys: BackupKeys, dir: PathBuf) {
    while is_waiting(&dir) {
        if let Err(error) = try_to_bring(&vaults, id, keys, &dir).await {
            tracing::warn!(database = %id, %error, "what only a former primary had is not with the backups yet");
            tokio::time::sleep(AGAIN_AFTER).await;
        }
    }
    tracing::info!(database = %id, "what only a former primary had is with the backups");
}

async fn try_to_bring(vaults: &Vaults, id: ResourceId, keys: BackupKeys, dir: &Path) -> io::Result<()> {
    let found = vaults.found(id).await;
    let kept: Vec<_> = found.iter().filter(|kept| union([*kept]).newest_full().is_some()).collect();
    if kept.is_empty() {
        return Err(io::Error::other("no server that is up has a backup"));
    }
    for (path, name) in files(dir) {
        for kept in kept.iter().filter(|kept| !kept.names.contains(&name)) {
            vaults.put_log(kept.place, id, keys, &name, &path).await?;
        }
        fs::remove_file(path)?;
    }
    Ok(())
}
