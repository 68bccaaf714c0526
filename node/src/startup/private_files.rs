//! Closes the platform's files to the server's other accounts, also those that an earlier release created.
//!
//! Directories stay traversable, because QEMU and sandboxes run as other users.

use std::{
    collections::BTreeSet,
    fs::{self, Permissions},
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
};

use crate::config::Config;

/// What users other than root read. Its driver limits it to them, or it holds only copies of the system's public files.
const READ_BY_OTHERS: [&str; 7] = [
    "sandboxes/root",
    "apps/instances",
    "network/dns",
    "conversions",
    "images/converting",
    "images/base",
    "compute/vms",
];

pub fn close(config: &Config) {
    // Drivers create it as a parent, which would be listable. They report a failure themselves.
    let _ = fs::create_dir(config.data_dir.join("compute"));
    // A mount may hang, and its content is a tenant's.
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let mounts: BTreeSet<PathBuf> =
        table.lines().filter_map(|line| Some(line.split(' ').nth(4)?.into())).collect();
    // The socket may be in a directory that others use too.
    let run = config.socket.parent().filter(|dir| dir.ends_with("scp"));
    for dir in [Some(&*config.data_dir), run].into_iter().flatten().filter_map(|dir| dir.canonicalize().ok())
    {
        close_tree(&dir, &mounts);
    }
}

fn close_tree(path: &Path, mounts: &BTreeSet<PathBuf>) {
    let Ok(seen) = path.symlink_metadata() else { return };
    if !(seen.is_dir() || seen.is_file()) || seen.uid() != rustix::process::geteuid().as_raw() {
        return;
    }
    // Another group than root's is QEMU's.
    let open = seen.mode() & if seen.gid() == 0 { 0o066 } else { 0o006 };
    if open != 0
        && let Err(error) = fs::set_permissions(path, Permissions::from_mode(seen.mode() & 0o7777 & !open))
    {
        tracing::warn!(path = %path.display(), %error, "other accounts of this server can read a file");
    }
    if seen.is_file() || seen.mode() & 0o001 == 0 {
        return;
    }
    let entries = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());
    let is_own =
        |path: &PathBuf| !mounts.contains(path) && !READ_BY_OTHERS.iter().any(|it| path.ends_with(it));
    entries.filter(is_own).for_each(|entry| close_tree(&entry, mounts));
}
