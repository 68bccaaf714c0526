//! Builds the released binaries from their commit: the current code must stay compatible with them.
//!
//! # Guarantees
//! - Each release is compiled once and cached by commit.

use std::{fs, path::Path, process::Command};

use anyhow::{Context, Result};
use scp_servers::Binaries;

use crate::{
    cargo, guest,
    packages::{self, Step},
    progress,
};

/// The commit of the newest release, 0.4. For a new release, update it and run `cargo xtask fixture`.
pub const NEWEST: &str = "b489b076";
/// The commit of release 0.3, the last that stored secrets in the clear.
pub const THIRD: &str = "54c6d333";
/// The commit of release 0.1, which was installed by hand.
pub const FIRST: &str = "18c50fd";

/// `scpd` and `scpctl` of a release, compiled if this machine has none yet.
pub fn binaries(commit: &str) -> Result<Binaries> {
    let dir = guest::cache_dir()?.join(format!("released-{commit}"));
    if let Ok(binaries) = cargo::binaries_in(&dir) {
        return Ok(binaries);
    }

    packages::install(&[Step::Build])?;
    progress!("compiling the released programs, commit {commit} (once)");

    let source = guest::cache_dir()?.join(format!("source-{commit}"));
    let built = check_out(commit, &source).and_then(|()| build(&source, &dir));
    let removed = scp_servers::run(git().args(["worktree", "remove", "--force"]).arg(&source));
    built?;
    removed.context("the release's sources cannot be removed")?;
    cargo::binaries_in(&dir)
}

/// Reads a text file from a release's commit.
pub fn read(commit: &str, path: &str) -> Result<String> {
    scp_servers::output(git().arg("show").arg(format!("{commit}:{path}")))
}

fn git() -> Command {
    let mut git = Command::new("git");
    git.arg("-C").arg(cargo::root());
    git
}

/// Extracts the release's sources into `source`, starting over after an interrupted run.
fn check_out(commit: &str, source: &Path) -> Result<()> {
    let mut add = git();
    add.args(["worktree", "add", "--force", "--detach"]).arg(source).arg(commit);

    if source.exists() {
        fs::remove_dir_all(source).with_context(|| format!("{} cannot be removed", source.display()))?;
    }

    scp_servers::run(&mut add).with_context(|| {
        format!("commit {commit} cannot be checked out. If this clone has not all of the history: git fetch --unshallow")
    })
}

/// Builds the release in its own target directory, which is removed with the sources. In a shared one, cargo
/// would confuse old and current crates, because it identifies them by workspace path and modification time.
fn build(source: &Path, dir: &Path) -> Result<()> {
    let target = source.join("target");
    let words = ["build", "--locked", "--bin", "scpd", "--bin", "scpctl", "--target-dir"];
    cargo::run(cargo::cargo(&words).arg(&target).current_dir(source))?;

    // Publish both binaries atomically, so that an interrupted copy is never used.
    let new = dir.with_extension("new");
    fs::create_dir_all(&new).with_context(|| format!("{} cannot be made", new.display()))?;

    for name in ["scpd", "scpctl"] {
        fs::copy(target.join("debug").join(name), new.join(name))
            .with_context(|| format!("{name} cannot be copied"))?;
    }

    fs::rename(&new, dir).with_context(|| format!("{} cannot be put in place", dir.display()))
}
