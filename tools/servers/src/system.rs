//! A server's own operating system, in place of the machine's: an overlay on a directory with Debian, which servers can share.
//!
//! The server still sees the runs, the repository, the build directory and the home directory at their usual paths.

use std::{
    env, fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};

use crate::{Server, run, runs_dir};

/// Environment variable with the directory of the Debian system for all servers that this process builds.
pub const VARIABLE: &str = "SCP_SERVER_SYSTEM";

/// The first part of the script that sets up a server's mount namespace: it switches to the server's own root
/// file system. It uses `pivot_root`, because the kernel refuses user namespaces inside a `chroot`.
pub(crate) const ENTER: &str = r#"
set -eu
own=$1/system
if [ -d "$own" ]; then
    mount -t overlay -o "lowerdir=$own/lower,upperdir=$own/upper,workdir=$own/work" system "$own/root"
    for dir in /dev /proc /sys; do mount --rbind "$dir" "$own/root$dir"; done
    while read -r dir; do mkdir -p "$own/root$dir" && mount --bind "$dir" "$own/root$dir"; done <"$own/shared"
    cd "$own/root"
    mkdir -p var/lib/scp mnt
    pivot_root . mnt
    cd /
    hash -r
    umount --lazy /mnt
fi
"#;

impl Server {
    /// Gives the server the Debian system in this directory. Must be called before its first start.
    pub fn set_system(&self, debian: &Path) -> Result<()> {
        let own = self.disks().join("system");
        for dir in ["upper", "work", "root"] {
            fs::create_dir_all(own.join(dir)).context("the server's system cannot be created")?;
        }
        symlink(debian, own.join("lower")).context("the server has a system already")?;

        let programs = build_directory(&env::current_exe()?).map(PathBuf::from);
        let repository = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).map(PathBuf::from);
        let binaries = env::var_os("SCP_BINARIES").and_then(|dir| std::path::absolute(dir).ok());
        let shared =
            [env::home_dir(), repository, programs, binaries, Some(runs_dir())].into_iter().flatten();

        // Never share `/`: it would cover the server's system, and its upgrades would change this machine.
        let shared = shared.filter(|dir| dir.parent().is_some());
        let lines: String = shared.map(|dir| format!("{}\n", dir.display())).collect();
        run::write(&own.join("shared"), &lines)
    }
}

/// Cargo's target directory, which holds a program or a test at different depths. For a program outside of one, its own directory.
fn build_directory(program: &Path) -> Option<&Path> {
    let profile = program.ancestors().find(|dir| dir.join(".cargo-lock").exists());
    profile.unwrap_or(program).parent()
}
