//! Saves a former primary's diverged transactions beside the backups. Together they can restore that primary's database.
//!
//! ```text
//!   engine's log ─▶ zstd ─▶ sealed ─▶ folder beside the member ─▶ backup stores
//! ```
//! The member follows its new primary as soon as the folder has the transactions, even if the backup stores are unreachable.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use scp_host::file::{make_dir, sync_dir};
use scp_model::ResourceId;
use tokio::{fs::File, process::Command};

use super::{
    BackupStores,
    remote::{seal_log, union},
};
use crate::{engine::LeftOver, secrets::BackupKeys};

const AGAIN_AFTER: Duration = Duration::from_secs(5);
const HALF: &str = "half";

/// Saves the logs with diverged transactions in `dir`, encrypted as backups are.
pub(crate) async fn put_by(dir: &Path, keys: BackupKeys, left: &LeftOver) -> io::Result<()> {
    for log in &left.logs {
        let name = format!("aside-{:013}-{:020}-{}", left.at.0, left.transactions, log.name);
        save(dir, keys, &name, &log.path).await?;
    }
    Ok(())
}

/// Saves one log, atomically.
async fn save(dir: &Path, keys: BackupKeys, name: &str, log: &Path) -> io::Result<()> {
    make_dir(dir)?;
    let half = dir.join(format!("{HALF}-{name}"));
    let mut file = File::create(&half).await?;

    // The primary's commits may be waiting for this member, so zstd does not run at the priority of backups.
    seal_log(Command::new("zstd"), keys, name, log, &mut file).await?;
    file.sync_all().await?;

    fs::rename(half, dir.join(name))?;
    sync_dir(dir)
}

/// The folder in which release 0.4 saves the logs, unencrypted.
fn plain_dir(dir: &Path) -> PathBuf {
    dir.with_file_name("aside")
}

/// Whether `dir` has logs with diverged transactions that are waiting to be uploaded.
pub(crate) fn is_waiting(dir: &Path) -> bool {
    !files(dir).is_empty() || !files(&plain_dir(dir)).is_empty()
}

fn files(dir: &Path) -> Vec<(PathBuf, String)> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let files = entries.filter_map(|entry| Some((entry.path(), entry.file_name().into_string().ok()?)));
    files.filter(|(_, name)| !name.starts_with(HALF)).collect()
}

/// Uploads the diverged transactions in `dir` to the nodes that store a backup of the database.
pub(crate) async fn bring(backup_stores: BackupStores, id: ResourceId, keys: BackupKeys, dir: PathBuf) {
    while is_waiting(&dir) {
        if let Err(error) = try_to_bring(&backup_stores, id, keys, &dir).await {
            tracing::warn!(database = %id, %error, "what only a former primary had is not with the backups yet");
            tokio::time::sleep(AGAIN_AFTER).await;
        }
    }
    tracing::info!(database = %id, "what only a former primary had is with the backups");
}

async fn try_to_bring(
    backup_stores: &BackupStores,
    id: ResourceId,
    keys: BackupKeys,
    dir: &Path,
) -> io::Result<()> {
    for (path, name) in files(&plain_dir(dir)) {
        save(dir, keys, &name, &path).await?;
        fs::remove_file(path)?;
    }

    let found = backup_stores.found(id).await;
    let kept: Vec<_> = found.iter().filter(|kept| union([*kept]).newest_full().is_some()).collect();
    if kept.is_empty() {
        return Err(io::Error::other("no server that is up has a backup"));
    }
    for (path, name) in files(dir) {
        for kept in kept.iter().filter(|kept| !kept.names.contains(&name)) {
            backup_stores.put_sealed(kept.place, id, &name, &mut File::open(&path).await?).await?;
        }
        fs::remove_file(path)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use scp_model::{Digest, Timestamp};

    use super::*;
    use crate::{backup::sealed, engine::Log};

    #[tokio::test]
    async fn diverged_transactions_wait_encrypted_as_a_backup_store_keeps_them() {
        let home = tempfile::tempdir().unwrap();
        let row = b"Ana Silva owes 4711";
        let log = Log { name: "log".into(), from: 1, to: 2, path: home.path().join("log") };
        fs::write(&log.path, row).unwrap();
        let keys = BackupKeys { current: Digest([1; 32]), other: None };
        let dir = home.path().join("diverged");

        put_by(&dir, keys, &LeftOver { at: Timestamp(1), transactions: 1, logs: vec![log] }).await.unwrap();

        // zstd leaves so short a text as it is.
        let has_row = |bytes: &[u8]| bytes.windows(row.len()).any(|part| part == row);
        let [(path, name)] = &files(&dir)[..] else { panic!("there is one log") };
        let saved = fs::read(path).unwrap();
        let mut opened = Vec::new();
        sealed::open(&keys.current, name, &mut &saved[..], &mut opened).await.unwrap();
        assert!(!has_row(&saved) && has_row(&opened));
    }
}
