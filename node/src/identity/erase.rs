//! What a server keeps of a city that it has left, and `scpctl leave --erase`, which removes it.
//!
//! The server's key goes first: with its key and without its log, it could return to the city and vote twice
//! ([`log_owner`](crate::identity::log_owner)). An erasure that was interrupted can be repeated.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail};
use scp_client::local::LocalRemnant;

/// The folders of the data directory that have tenants' data. A name that ends with `-` is a prefix.
const FOLDERS: [(&str, &str); 17] = [
    ("raft", "the city's log, with names, settings and the user data of VMs"),
    ("raft-before-", "the city's log from before a recovery"),
    ("audit", "the audit log"),
    ("audit-before-", "the audit log of an earlier city"),
    ("backups", "backups of the city's state and of databases"),
    (crate::backups::WORKSPACE, "encrypted indexes of backup targets"),
    ("vaults", "encrypted backups of partner cities"),
    ("images", "images, snapshots and packages"),
    ("shredder", "uploaded packages"),
    ("volumes", "replicas of volumes"),
    ("databases", "members of databases"),
    ("compute/vms", "files of VMs"),
    ("apps", "code and queued mail of applications"),
    ("app-logs", "logs of applications"),
    ("history", "the load history of workloads"),
    ("network", "addresses and names of VMs"),
    ("alerts", "the alerts that were sent"),
];

/// Lists the existing locations of tenants' data, including the replicas on added disks.
fn places(data_dir: &Path) -> io::Result<Vec<(PathBuf, &'static str)>> {
    let entries = children(data_dir)?;
    let mut places = Vec::new();
    for (name, what) in FOLDERS {
        let has_prefix =
            |path: &&PathBuf| path.file_name().is_some_and(|file| file.to_string_lossy().starts_with(name));
        match name.ends_with('-') {
            true => places.extend(entries.iter().filter(has_prefix).map(|path| (path.clone(), what))),
            false => places.push((data_dir.join(name), what)),
        }
    }

    let disks = children(&data_dir.join("disks"))?.into_iter();
    places.extend(disks.map(|disk| (disk.join("mount/copies"), "replicas on an added disk")));
    places.retain(|(path, _)| path.exists());
    Ok(places)
}

fn children(dir: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(dir) {
        Ok(entries) => entries.map(|entry| Ok(entry?.path())).collect(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

fn has_files(path: &Path) -> io::Result<bool> {
    let mut pending = if path.is_dir() { children(path)? } else { return Ok(true) };
    while let Some(path) = pending.pop() {
        match path.symlink_metadata()?.is_dir() {
            true => pending.extend(children(&path)?),
            false => return Ok(true),
        }
    }

    Ok(false)
}

/// Lists the data that remains on this server.
pub fn remnants(data_dir: &Path) -> Result<Vec<LocalRemnant>> {
    let mut remnants = Vec::new();
    for (path, what) in places(data_dir)? {
        if has_files(&path).with_context(|| format!("cannot read {}", path.display()))? {
            remnants.push(LocalRemnant {
                path: std::path::absolute(path)?.display().to_string(),
                what: what.into(),
            });
        }
    }

    // Report an unmounted disk too: its mount point is empty, but its contents are unknown.
    for disk in children(&data_dir.join("disks"))?
        .into_iter()
        .filter(|child| child.is_dir() && !child.join("mount/copies").exists())
    {
        let path = std::path::absolute(disk.join("mount"))?.display().to_string();
        remnants.push(LocalRemnant { path, what: "an added disk that is missing".into() });
    }
    Ok(remnants)
}

/// Removes the server's identity and all tenants' data, durably. The folders themselves stay: they may be mount points.
pub fn erase(data_dir: &Path) -> Result<()> {
    let first = ["identity", "city"].map(|name| data_dir.join(name)).into_iter().filter(|path| path.exists());
    let paths: Vec<PathBuf> = first.chain(places(data_dir)?.into_iter().map(|(path, _)| path)).collect();
    if let Some(link) = paths.iter().find(|path| path.is_symlink()) {
        bail!(
            "nothing was erased: {0} is a link, and its target may have others' files. Erase this server's files there, and \
             then: rm {0} && scpctl leave --erase",
            link.display()
        );
    }

    for path in paths {
        let erased = match path.is_dir() {
            true => empty(&path).and_then(|()| fs::File::open(&path)?.sync_all()),
            false => fs::remove_file(&path).and_then(|()| fs::File::open(data_dir)?.sync_all()),
        };
        erased.with_context(|| format!("cannot erase {}", path.display()))?;
    }

    Ok(())
}

/// Empties a directory without following links or entering other file systems, because a network share
/// mounted there holds the city's data, not this server's.
fn empty(dir: &Path) -> io::Result<()> {
    let device = dir.metadata()?.dev();
    for path in children(dir)? {
        let found = path.symlink_metadata()?;
        if !found.is_dir() {
            fs::remove_file(&path)?;
        } else if found.dev() == device {
            empty(&path)?;
            fs::remove_dir(&path)?;
        } else {
            return Err(io::Error::other(format!(
                "{} is a mount point; unmount it, and repeat",
                path.display()
            )));
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_erased_through_a_link() {
        let (data, nas) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::write(nas.path().join("other"), "kept").unwrap();
        std::os::unix::fs::symlink(nas.path(), data.path().join("backups")).unwrap();
        assert!(erase(data.path()).unwrap_err().to_string().contains("is a link"));
        assert!(nas.path().join("other").exists());
    }
}
