//! Lists what an application has written, for `scpctl app diff`.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use scp_host::context::Context;
use scp_model::app::persistence::{ChangeKind, FileChange, HOME_DIR};

use super::{
    APP, HOME, MANIFEST, PATHS, SESSIONS,
    manifest::{Entry, Manifest, StoredPath},
    plan::PYTHON_CACHE,
};
use crate::filesystem::{
    kept_root::{CURRENT, EARLIER_DIR, PLATFORM_FILES, ROOTS, UPPER},
    zone::ZONES,
};

/// If a directory of the package has more new files than this, they are summarized in one line.
const ADDED_LINES_MAX: usize = 100;
/// Grouping depth, enough to distinguish `/var/lib/app` from `/var/log/app`.
const GROUP_DEPTH: usize = 3;

pub(super) fn list(tree: &Path) -> io::Result<Vec<FileChange>> {
    let manifest = Manifest::read(&tree.join(MANIFEST))?;
    let app = tree.join(APP);
    let mut changes = Vec::new();

    // The package's directories that still exist. Nothing below a deleted or replaced directory is listed.
    let mut present = std::collections::BTreeSet::from([PathBuf::new()]);
    for path in manifest.versions.keys().filter(|path| path.0.iter().all(|name| name != PYTHON_CACHE)) {
        if !path.0.parent().is_some_and(|dir| present.contains(dir)) {
            continue;
        }

        let entry = Entry::read(&app.join(&path.0))?;
        if !manifest.knows(path, &entry) {
            let kind = if entry == Entry::Absent { ChangeKind::Deleted } else { ChangeKind::Modified };
            changes.push(describe(&app.join(&path.0), &path.0, kind)?);
        } else if entry == Entry::Directory {
            present.insert(path.0.clone());
        }
    }

    for dir in present {
        let is_new = |path: &Path| !manifest.versions.contains_key(&StoredPath(path.to_owned()));
        changes.extend(list_added(&app.join(&dir), &dir, is_new)?);
    }

    let is_no_session = |path: &Path| !path.ends_with(SESSIONS);
    changes.extend(list_added(&tree.join(HOME), Path::new(HOME_DIR), is_no_session)?);
    changes.extend(list_added(&tree.join(PATHS), Path::new("/"), |_| true)?);

    let current = fs::read_to_string(tree.join(ROOTS).join(CURRENT)).unwrap_or_default();
    for id in names(&tree.join(ROOTS))?.into_iter().filter(|name| name != CURRENT) {
        let shown = if id == *current { PathBuf::from("/") } else { Path::new(EARLIER_DIR).join(&id) };
        changes.extend(written_to_root(tree, id.as_ref(), &shown, &[])?);
    }
    changes.sort_by(|a, b| a.path.cmp(&b.path));
    Ok(changes)
}

/// Lists the files written to an image's root (the overlay's upper directory), grouped by their leading
/// directories. `shown` is the path that users see.
pub(super) fn written_to_root(
    tree: &Path,
    id: &Path,
    shown: &Path,
    omitted: &[PathBuf],
) -> io::Result<Vec<FileChange>> {
    let upper = tree.join(ROOTS).join(id).join(UPPER);
    let mut groups = BTreeMap::<String, (u64, u64)>::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(path) = pending.pop() {
        if omitted.contains(&shown.join(&path))
            || PLATFORM_FILES.map(Path::new).contains(&&*path)
            || path == Path::new(ZONES)
            || path.ends_with(PYTHON_CACHE)
        {
            continue;
        }

        match fs::symlink_metadata(upper.join(&path)) {
            Ok(metadata) if metadata.is_dir() => {
                pending.extend(names(&upper.join(&path))?.iter().map(|name| path.join(name)));
            }
            // Skip other file types: they are whiteouts, which mark deleted files.
            Ok(metadata) if metadata.is_file() || metadata.is_symlink() => {
                let group: PathBuf = path.iter().take(GROUP_DEPTH).collect();
                let slash = if group == path { "" } else { "/" };
                let (files, size_bytes) =
                    groups.entry(format!("{}{slash}", shown.join(group).display())).or_default();
                *files += 1;
                *size_bytes += metadata.len();
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                return Err(error).context(path.display());
            }
            Ok(_) | Err(_) => {}
        }
    }

    let change =
        |(path, (files, size_bytes))| FileChange { path, change: ChangeKind::Added, files, size_bytes };
    Ok(groups.into_iter().map(change).collect())
}

/// Lists the new entries of `dir`. `shown` is the path that users see.
fn list_added(dir: &Path, shown: &Path, is_new: impl Fn(&Path) -> bool) -> io::Result<Vec<FileChange>> {
    let mut changes = Vec::new();
    for name in names(dir)?.into_iter().filter(|name| name != PYTHON_CACHE && is_new(&shown.join(name))) {
        changes.push(describe(&dir.join(&name), &shown.join(name), ChangeKind::Added)?);
    }

    changes.retain(|change| change.files > 0);
    if changes.len() <= ADDED_LINES_MAX {
        return Ok(changes);
    }

    let files = changes.iter().map(|change| change.files).sum();
    let size_bytes = changes.iter().map(|change| change.size_bytes).sum();
    let path = shown.join("*").to_string_lossy().into_owned();
    Ok(vec![FileChange { path, change: ChangeKind::Added, files, size_bytes }])
}

/// Lists a directory. The application is running, so the directory may have vanished.
fn names(dir: &Path) -> io::Result<Vec<std::ffi::OsString>> {
    match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries.context(dir.display())?.map(|entry| Ok(entry?.file_name())).collect(),
    }
}

fn describe(file: &Path, shown: &Path, change: ChangeKind) -> io::Result<FileChange> {
    let slash = if fs::symlink_metadata(file).is_ok_and(|metadata| metadata.is_dir()) { "/" } else { "" };
    let mut files = 0;
    let mut size_bytes = 0;
    let mut pending = vec![file.to_owned()];
    while let Some(path) = pending.pop() {
        match fs::symlink_metadata(&path) {
            Ok(metadata) if metadata.is_dir() => {
                pending.extend(names(&path)?.iter().map(|name| path.join(name)))
            }
            Ok(metadata) => {
                files += 1;
                size_bytes += metadata.len();
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).context(path.display()),
        }
    }

    Ok(FileChange { path: format!("{}{slash}", shown.display()), change, files, size_bytes })
}
