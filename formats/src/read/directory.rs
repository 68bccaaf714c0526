//! A local directory. Files stay where they are until the package is written.

use std::{
    fs, io,
    os::unix::ffi::OsStrExt,
    path::{Path, PathBuf},
};

use super::{Builder, local_file, special_file};
use crate::{
    Error, Result, config,
    ignored::{IGNORE_FILES, rules},
    package::{CONFIG_FILES, VENV_MARKER},
    path,
    tree::Entry,
};

pub(super) fn read(root: &Path, is_needed: &dyn Fn(&str) -> bool, builder: &mut Builder) -> Result<()> {
    let root = root.canonicalize().map_err(|error| Error::unreadable(root, &error))?;
    let ignored = rules(|name| root.join(name).is_file().then(|| config::read_text(&root.join(name))))?;
    let mut pending = vec![root.clone()];
    while let Some(directory) = pending.pop() {
        for local in children(&directory).map_err(|error| Error::unreadable(&directory, &error))? {
            let unreadable = |error| Error::unreadable(&local, &error);
            let relative = local.strip_prefix(&root).expect("the walk stays below its root");
            let raw = path::from_bytes(relative.as_os_str().as_bytes());
            if !is_needed(&raw) {
                continue;
            }

            let metadata = local.symlink_metadata().map_err(unreadable)?;
            // Configuration files are read even if an ignore pattern matches them. They are never included in
            // the written package.
            let is_ignored =
                ignored.matched(relative, metadata.is_dir()).is_ignore() && !CONFIG_FILES.contains(&&*raw);
            if is_ignored || IGNORE_FILES.contains(&&*raw) {
                continue;
            }
            let Some(name) = builder.admit(&raw)? else { continue };

            let entry = if metadata.is_dir() {
                // For a virtual environment, list only its marker file, by which the package later recognises
                // and drops it.
                let marker = local.join(VENV_MARKER);
                match marker.metadata() {
                    Ok(found) => builder
                        .insert(path::join(&name, VENV_MARKER), Entry::File(local_file(&marker, &found)))?,
                    Err(_) => pending.push(local.clone()),
                }
                Entry::Directory
            } else if metadata.is_symlink() {
                Entry::Link(link_target(&root, &local, &name).map_err(unreadable)?)
            } else if metadata.is_file() {
                builder.count_bytes(&name, metadata.len())?;
                Entry::File(local_file(&local, &metadata))
            } else {
                return Err(special_file(&name));
            };
            builder.insert(name, entry)?;
        }
    }

    Ok(())
}

fn children(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut children =
        fs::read_dir(directory)?.map(|child| Ok(child?.path())).collect::<io::Result<Vec<_>>>()?;
    children.sort_by(|a, b| a.as_os_str().cmp(b.as_os_str()));
    Ok(children)
}

/// An absolute link into the directory, as frameworks create them, becomes relative.
fn link_target(root: &Path, link: &Path, name: &str) -> io::Result<String> {
    let target = fs::read_link(link)?;
    let text = |target: &Path| path::from_bytes(target.as_os_str().as_bytes());
    if target.is_absolute()
        && let Ok(inside) = target.canonicalize().unwrap_or_else(|_| target.clone()).strip_prefix(root)
    {
        let relative = "../".repeat(name.matches('/').count()) + &text(inside);
        return Ok(if relative.is_empty() { ".".to_owned() } else { relative });
    }
    Ok(text(&target))
}
