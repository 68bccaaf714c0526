//! Faults that target database members.

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use scp_servers::{pause, wait_until};

use super::{fill, nft};
use crate::{
    city::{MESH_PORT, SOON, Testbed},
    database,
};

/// The directory in which a node mounts the disk of each database member.
pub const DATABASES: &str = "/run/scp/databases";

/// Cuts the primary's power while one replica lags, and checks that the other replica takes over. The lagging
/// replica is the one that the failover would prefer if both had the same data.
pub fn lose_primary_with_lag(city: &mut Testbed, primary: &str, lag: Duration) -> Result<String> {
    let replicas = city.members.iter().filter(|(name, _)| *name != primary);
    let behind = replicas.max_by_key(|(_, id)| *id).context("there is no replica")?.0.clone();
    while_lagging(city, &behind, lag, |city| {
        // Commit a row directly, so that the lagging replica really lacks one. The workload's writer commits
        // nothing if it is connected through the lagging node.
        database::commit_through(city, primary)?;
        city.power_off(primary)
    })?;

    let next = wait_until(SOON, || database::primary(city).filter(|next| next != primary));
    let next = next.context("nobody takes over")?;
    ensure!(next != behind, "{behind} was behind, and took over");
    Ok(format!("{behind} was behind; {next} took over"))
}

/// Injects a fault when the member on `behind` has received nothing for `lag`.
pub fn while_lagging(
    city: &mut Testbed,
    behind: &str,
    lag: Duration,
    fault: impl FnOnce(&mut Testbed) -> Result<()>,
) -> Result<()> {
    let rules = format!(
        "add table inet lag; add chain inet lag input {{ type filter hook input priority 0; }}; \
         add rule inet lag input tcp sport {MESH_PORT} drop"
    );

    nft(city, behind, &rules)?;
    pause(lag);
    fault(city)?;
    nft(city, behind, "delete table inet lag")
}

/// Fills the disks of all database members on a server.
pub fn fill_all(city: &Testbed, name: &str) -> Result<()> {
    let disks = disks(city, name)?;
    ensure!(!disks.is_empty(), "no member of a database is on {name}");
    disks.iter().try_for_each(|filler| fill(filler))
}

/// Frees the space that `fill_all` took.
pub fn empty_all(city: &Testbed, name: &str) -> Result<()> {
    for filler in disks(city, name)? {
        match fs::remove_file(&filler) {
            // Ignore a missing file: a database member that was replaced meanwhile has a new disk.
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                return Err(error).with_context(|| format!("{} cannot be removed", filler.display()));
            }
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

/// Whether `dir` is a mount point. If it is not, filling it would fill the test machine's own disk.
fn is_mounted(dir: &Path) -> bool {
    let device = |path: &Path| fs::metadata(path).map(|it| it.dev()).ok();
    device(dir).is_some() && device(dir) != dir.parent().and_then(device)
}

/// Paths of the files that use up the free disk space, one for each database member on the server.
fn disks(city: &Testbed, name: &str) -> Result<Vec<PathBuf>> {
    let databases = city.server(name)?.path(DATABASES)?;
    let entries = fs::read_dir(&databases).context("the server has no databases")?;
    let mounted = entries.flatten().map(|entry| entry.path().join("data"));
    Ok(mounted.filter(|data| is_mounted(data)).map(|data| data.join("chaos-filler")).collect())
}
