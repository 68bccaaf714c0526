//! Fetches archived logs for a replica whose primary no longer has them.

use std::{fs, io, path::Path};

use super::{
    BackupStores,
    catalog::{file_of, time_of},
    remote::Kept,
};
use crate::engine::{Engine, Site, open_to_all};

/// Supplies the engine with the first of these logs, and with as many of the following as are archived.
pub(crate) async fn catch_up(
    backup_stores: &BackupStores,
    site: &Site,
    engine: &dyn Engine,
    logs: &[String],
) -> io::Result<()> {
    let servers = backup_stores.found(site.database).await;
    let dir = site.data.join("restore");
    fs::create_dir_all(&dir)?;
    open_to_all(&dir)?;

    let mut count = 0;
    while count < logs.len() && fetch(backup_stores, site, &servers, &logs[count], &dir).await? {
        count += 1;
    }

    let installed = match count {
        0 => Err(io::Error::other("no server that is up has archived it")),
        _ => engine.install_logs(&logs[..count]).await,
    };
    fs::remove_dir_all(dir).and(installed)
}

/// Fetches a log. Returns whether a server had an intact copy.
async fn fetch(
    backup_stores: &BackupStores,
    site: &Site,
    servers: &[Kept],
    log: &str,
    dir: &Path,
) -> io::Result<bool> {
    for server in servers {
        let is_it = |name: &&String| {
            name.starts_with("log-") && file_of(name) == log && site.period.contains(time_of(name))
        };
        let Some(name) = server.names.iter().find(is_it) else { continue };
        let mut file = tokio::fs::File::create(dir.join(format!("{log}.zst"))).await?;
        if backup_stores.get(server.place, site.database, site.backup_keys(), name, &mut file).await.is_ok() {
            return Ok(true);
        }
    }
    Ok(false)
}
