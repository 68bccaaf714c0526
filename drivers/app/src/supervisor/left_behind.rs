//! Refuses a Compose file's release that would start without files that the last one had mounted.
//!
//! Only the share shows whether a volume has files, and only the images name all anonymous volumes. So each start records its
//! mounts' sources on the share. Without that record, as after release 0.4, all volumes on the share count.

use std::{
    collections::BTreeSet,
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use scp_model::app::{
    CODE_DIR,
    order::Work,
    persistence::{ChangeKind, Conflicts, DIRECTORY, FileChange, directory_of},
    service::VOLUMES_DIR,
};
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::task::spawn_blocking;

use super::{Instance, persistent};
use crate::{
    filesystem::{
        Filesystem,
        container::short_digest,
        volumes::{self, ANONYMOUS_DIR},
    },
    job::merge::Operation,
    tree::Tree,
};

const RECORD: &str = "mounts.json";
/// More releases than a rollback can reach.
const RELEASES_MAX: usize = 64;

#[derive(Serialize, Deserialize)]
struct Record {
    /// The sources of the release that started last, relative to the share.
    sources: BTreeSet<PathBuf>,
    /// A digest of the code and the sources of each release that has started, newest first.
    releases: Vec<String>,
}

/// Checks the release before its package is merged. A web instance also records its sources.
pub(super) async fn check(instance: &Arc<Instance>, files: &Filesystem) -> io::Result<()> {
    let order = &instance.spec.order;
    if !order.program.is_composed() || order.local_share().is_none() {
        return Ok(());
    }

    let bundle = files.package.with_file_name("");
    let sources = volumes::sources(&instance.spec, &bundle)?;
    let release = short_digest(&json!([order.code.to_string(), sources]));

    let share = Arc::new(Tree::without_links(&instance.paths.local_share(), Some(instance.spec.owner()))?);
    let tree = share.clone();
    let last = spawn_blocking(move || read_record(&tree)).await?;

    if let Some(file) = find_file(instance, files, &share, &last.sources, &sources).await? {
        let loss =
            format!("without {}, because no service mounts its volume or folder any more", shown(&file));
        let is_rollback = last.releases.contains(&release);
        if order.merge == Some(Conflicts::Refuse) && !is_rollback {
            return Err(io::Error::other(format!(
                "this release would start {loss}. Give the volume, folder or service its earlier name again. To start without \
                 those files, which stay on the share, add --conflicts package"
            )));
        }
        instance.log.note(&format!("warning: this release starts {loss}. Those files stay on the share"));
    }

    if order.work != Work::Web || last.releases.first() == Some(&release) {
        return Ok(());
    }

    let mut releases = last.releases;
    releases.insert(0, release);
    releases.truncate(RELEASES_MAX);
    let record = serde_json::to_vec(&Record { sources, releases })?;
    let write = move || {
        share.make_dirs(DIRECTORY)?;
        share.write(format!("{DIRECTORY}/{RECORD}"), record, 0o644)
    };

    // A full share must not prevent a restart.
    let _ = spawn_blocking(write).await?;
    Ok(())
}

fn read_record(share: &Tree) -> Record {
    let text = share.read(format!("{DIRECTORY}/{RECORD}")).unwrap_or_default();
    serde_json::from_str(&text).unwrap_or_else(|_| Record {
        sources: [VOLUMES_DIR, ANONYMOUS_DIR].map(|dir| PathBuf::from(directory_of(dir))).into(),
        releases: Vec::new(),
    })
}

fn is_mounted(path: &Path, sources: &BTreeSet<PathBuf>) -> bool {
    sources.iter().any(|source| path.starts_with(source))
}

/// Finds data that is below the sources `last`, and not below `next`.
async fn find_file(
    instance: &Instance,
    files: &Filesystem,
    share: &Arc<Tree>,
    last: &BTreeSet<PathBuf>,
    next: &BTreeSet<PathBuf>,
) -> io::Result<Option<PathBuf>> {
    let package = PathBuf::from(directory_of(CODE_DIR));
    let dropped = last.iter().filter(|source| !is_mounted(source, next)).cloned();
    let (folders, volumes): (Vec<PathBuf>, Vec<PathBuf>) =
        dropped.partition(|source| source.starts_with(&package));

    let tree = share.clone();
    let mounted = next.clone();
    let in_volume = spawn_blocking(move || first_unmounted_file(&tree, volumes, &mounted)).await?;
    if in_volume.is_some() || folders.is_empty() {
        return Ok(in_volume);
    }

    // In a folder of the package, only the services' own changes are data.
    let listed = persistent::run(instance, files, Operation::ListChanges).await?;

    let mut written = Vec::new();
    for change in serde_json::from_str::<Vec<FileChange>>(&listed)? {
        if change.change == ChangeKind::Deleted {
            continue;
        }
        let path = package.join(change.path.trim_end_matches('/'));
        written.extend(folders.iter().filter(|folder| folder.starts_with(&path)).cloned());
        if folders.iter().any(|folder| path.starts_with(folder)) {
            written.push(path);
        }
    }

    let tree = share.clone();
    let mounted = next.clone();
    Ok(spawn_blocking(move || first_unmounted_file(&tree, written, &mounted)).await?)
}

fn first_unmounted_file(
    share: &Tree,
    mut pending: Vec<PathBuf>,
    sources: &BTreeSet<PathBuf>,
) -> Option<PathBuf> {
    while let Some(path) = pending.pop() {
        if is_mounted(&path, sources) {
            continue;
        }
        if share.file(&path).is_ok() {
            return Some(path);
        }
        pending.extend(share.list(&path).iter().map(|name| path.join(name)));
    }
    None
}

/// A path of the share, as backups show it.
fn shown(path: &Path) -> String {
    match path.strip_prefix(directory_of(CODE_DIR)) {
        Ok(in_package) => format!("./{}", in_package.display()),
        Err(_) => format!("/{}", path.strip_prefix(directory_of("/")).unwrap_or(path).display()),
    }
}
