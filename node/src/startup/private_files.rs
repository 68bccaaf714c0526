//! Closes the platform's files to the server's other accounts, also those that an earlier release created.
//!
//! Directories stay traversable, because QEMU and sandboxes run as other users.

use std::{
    collections::BTreeSet,
    fs::{self, Permissions},
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
};

use crate::startup::config::Config;

/// Paths that stay readable for users other than root. Each is either restricted to those users by its
/// driver, or holds only copies of the system's public files.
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
    // Create `compute` here, so that its permissions are restricted below. A driver would create it later as
    // a parent directory, and leave it listable. Ignore a failure, which the drivers report themselves.
    let _ = fs::create_dir(config.data_dir.join("compute"));

    // Skip mount points: a mount may hang, and its contents belong to a tenant.
    let table = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let mounts: BTreeSet<PathBuf> =
        table.lines().filter_map(|line| Some(line.split(' ').nth(4)?.into())).collect();

    // Restrict the socket's directory only if it is ours, because other programs may share it.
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

    // Leave the group's permissions if the group is not root's: it is then QEMU's, which needs them.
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
    let is_own = |path: &PathBuf| {
        !mounts.contains(path) && !READ_BY_OTHERS.iter().any(|suffix| path.ends_with(suffix))
    };
    entries.filter(is_own).for_each(|entry| close_tree(&entry, mounts));
}
