//! The root directory of all sandboxes on a node: a few empty directories, and an `/etc` that reveals nothing.

use std::{
    fs, io,
    os::unix::fs::{PermissionsExt, symlink},
    path::{Path, PathBuf},
};

use scp_host::lock;

use crate::USER;

/// Where the programs of a sandbox come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Root {
    /// A system tree with all its programs below `usr`, including `sh` and `sleep`. The sandbox sees `usr`
    /// and a few files of `etc`.
    pub tree: PathBuf,
}

impl Root {
    /// Name suffix of the symlink to a root file system that was refused because it lacks its database engine.
    pub const REFUSED: &str = ".refused";

    /// The packages that are installed on the node.
    pub fn of_node() -> Self {
        Self { tree: "/".into() }
    }

    /// Returns this node's newest unpacked revision of the root file system `name`. The directory `links` has
    /// a symlink for each name.
    pub fn named(links: &Path, name: &str) -> Option<Self> {
        Some(Self { tree: fs::read_link(links.join(name)).ok()? })
    }

    /// The digest of the root's archive, taken from its path `DIGEST.root/tree`.
    pub fn digest(&self) -> Option<&str> {
        self.tree.parent()?.file_name()?.to_str()?.strip_suffix(".root")
    }
}

/// Directories, with the modes that runc gives to what is mounted on them.
const DIRECTORIES: [(&str, u32); 13] = [
    ("data", 0o755),
    ("dev", 0o755),
    ("etc", 0o755),
    ("etc/ssl", 0o755),
    ("proc", 0o755),
    ("run", 0o1777),
    ("sys", 0o755),
    ("sys/fs", 0o755),
    ("sys/fs/cgroup", 0o755),
    ("tmp", 0o1777),
    ("usr", 0o755),
    ("var", 0o755),
    ("var/tmp", 0o1777),
];
const LINKS: [&str; 4] = ["bin", "sbin", "lib", "lib64"];
/// The parts of a root's `/etc` that programs need.
pub(crate) const PIECES: [&str; 8] = [
    "alternatives",
    "ssl/certs",
    "ssl/openssl.cnf",
    "ld.so.cache",
    "ld.so.conf",
    "ld.so.conf.d",
    "services",
    "protocols",
];

const DIRECTORY_PIECES: [&str; 3] = ["alternatives", "ssl/certs", "ld.so.conf.d"];

/// Creates the root, or restores its files and their modes. `scpd` closes its files to other users when it starts, and runc
/// cannot mount on a directory that the sandbox's user cannot read.
pub(crate) fn ensure(run: &Path) -> io::Result<PathBuf> {
    // Take a lock, because sandboxes start on several threads concurrently.
    static TURN: std::sync::Mutex<()> = std::sync::Mutex::new(());

    let _turn = lock(&TURN);
    let root = run.join("root");
    ensure_directory(&root, 0o755)?;

    for (directory, mode) in DIRECTORIES {
        ensure_directory(&root.join(directory), mode)?;
    }

    for link in LINKS {
        if fs::symlink_metadata(root.join(link)).is_err() {
            symlink(Path::new("usr").join(link), root.join(link))?;
        }
    }

    for piece in PIECES {
        let to = root.join("etc").join(piece);
        if DIRECTORY_PIECES.contains(&piece) {
            ensure_directory(&to, 0o755)?;
        } else {
            ensure_file(&to, "")?;
        }
    }

    let files = [
        ("group", format!("root:x:0:\nuser:x:{USER}:\nnogroup:x:65534:\n")),
        ("hosts", "127.0.0.1 localhost\n::1 localhost\n".into()),
        ("nsswitch.conf", "passwd: files\ngroup: files\nhosts: files dns\n".into()),
        ("resolv.conf", String::new()),
        ("timezone", "Etc/UTC\n".into()),
        (
            "passwd",
            format!(
                "root:x:0:0::/:/usr/sbin/nologin\nuser:x:{USER}:{USER}::/data:/usr/sbin/nologin\n\
                 nobody:x:65534:65534::/:/usr/sbin/nologin\n"
            ),
        ),
    ];

    for (name, text) in files {
        ensure_file(&root.join("etc").join(name), &text)?;
    }

    Ok(root)
}

fn ensure_directory(path: &Path, mode: u32) -> io::Result<()> {
    fs::create_dir_all(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
}

fn ensure_file(path: &Path, text: &str) -> io::Result<()> {
    // Write only on a change, because running sandboxes may be reading the file.
    if fs::read_to_string(path).ok().as_deref() != Some(text) {
        fs::write(path, text)?;
    }
    fs::set_permissions(path, fs::Permissions::from_mode(0o644))
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn a_root_that_was_closed_to_other_users_is_readable_again() {
        let run = tempfile::tempdir().unwrap();
        let root = ensure(run.path()).unwrap();
        let closed = || Command::new("find").arg(&root).args(["!", "-perm", "-o=r"]).output().unwrap().stdout;
        Command::new("chmod").args(["-R", "go-rw"]).arg(&root).status().unwrap();
        assert!(!closed().is_empty());
        ensure(run.path()).unwrap();
        assert_eq!(String::from_utf8_lossy(&closed()), "");
    }
}
