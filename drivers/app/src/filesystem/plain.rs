//! The unencrypted files on the server's disk: runtimes' roots, and what release 0.4 has unpacked or written. The latter is
//! overwritten once the instances of that release have ended. All functions block.

use std::{collections::BTreeSet, fs, io, path::Path};

use scp_host::{
    file::{found, ignore_missing, make_private_dir, names},
    shredder::Shredder,
};
use scp_model::Digest;

use super::unpacked::digest_in;
use crate::layout::{Config, Paths};

fn is_root(name: &str) -> bool {
    name.ends_with(".root")
}

/// Has the disks of an instance of release 0.4 overwritten after its end, whichever process removes them.
pub(crate) fn track_instance(config: &Config, paths: &Paths) -> io::Result<()> {
    let services = paths.services()?;
    let mut files = services.iter().chain([paths]).flat_map(Paths::plain_files);
    files.try_for_each(|file| config.shredder().track(&file))
}

/// Moves the unpacked copies to the trash, except for these `roots`, and these `archives` that instances of release 0.4 use.
pub(crate) fn retain(
    config: &Config,
    roots: &BTreeSet<Digest>,
    archives: &BTreeSet<Digest>,
) -> io::Result<()> {
    let markers = config.run.join("unpacked");
    for name in names(&config.data.join("unpacked"))? {
        let kept = if is_root(&name) { roots } else { archives };
        if digest_in(&name).is_some_and(|digest| kept.contains(&digest)) {
            continue;
        }

        if is_root(&name) {
            ignore_missing(fs::remove_file(markers.join(format!("{name}.lock"))))?;
        }

        // The markers of release 0.4 have no extension.
        ignore_missing(fs::remove_file(markers.join(&name)))?;
        make_private_dir(&config.data.join("trash"))?;
        fs::rename(config.data.join("unpacked").join(&name), config.data.join("trash").join(&name))?;
    }

    Ok(())
}

pub(crate) fn empty_trash(config: &Config) -> io::Result<()> {
    let trash = config.data.join("trash");
    for name in names(&trash)?.iter().filter(|name| !is_root(name)) {
        track_tree(&config.shredder(), &trash.join(name))?;
    }
    ignore_missing(fs::remove_dir_all(trash))
}

fn track_tree(shredder: &Shredder, top: &Path) -> io::Result<()> {
    let mut pending = vec![top.to_owned()];
    while let Some(path) = pending.pop() {
        let seen = match found(path.symlink_metadata()) {
            // An archive can nest directories deeper than a path can name. Those files are only removed.
            Err(error) if error.kind() == io::ErrorKind::InvalidFilename => None,
            seen => seen?,
        };

        match seen {
            Some(seen) if seen.is_dir() => {
                pending.extend(fs::read_dir(&path)?.flatten().map(|entry| entry.path()));
            }
            Some(_) => shredder.track(&path)?,
            None => {}
        }
    }

    Ok(())
}
