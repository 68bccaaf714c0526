//! Runs the cargo that started xtask, in the workspace's root.

use std::{
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::atomic::{AtomicBool, Ordering},
};

use anyhow::{Context, Result, bail};
pub use scp_servers::Binaries;

use crate::{
    logged,
    packages::{self, Step},
};

/// Cargo's arguments that select `scpd` and `scpctl`.
const PROGRAMS: [&str; 4] = ["--package", "scp-daemon", "--package", "scp-cli"];

/// The workspace's root: two folders above this crate.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("tools/acceptance/ lies in the workspace")
}

/// Builds a cargo command that runs in the workspace's root.
pub fn cargo(args: &[&str]) -> Command {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(root()).args(args);

    // Drop the variables that cargo set for this crate. They would rerun build scripts, and rebuild their dependents.
    let ours = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(ours)) {
        command.env_remove(name);
    }

    command
}

/// Runs a command to completion. Its stdout goes to stderr, because our stdout is for data.
pub fn run(command: &mut Command) -> Result<()> {
    let shown: Vec<_> = command.get_args().map(|word| word.to_string_lossy().into_owned()).collect();
    let status = command.stdin(Stdio::null()).stdout(std::io::stderr()).status();
    let status = status.with_context(|| format!("`{}` could not be started", shown.join(" ")))?;
    if !status.success() {
        bail!("`{}` failed ({status})", shown.join(" "));
    }
    Ok(())
}

/// Set once `cargo xtask test` has compiled everything for its tests.
static TESTS_ARE_BUILT: AtomicBool = AtomicBool::new(false);

/// Makes later builds reuse the binaries compiled for the tests. Their dependencies have the features that
/// tests need, so an ordinary build would compile all those crates again.
pub fn use_programs_of_tests() {
    TESTS_ARE_BUILT.store(true, Ordering::Relaxed);
}

/// Compiles `scpd` and `scpctl`, and returns their paths. If `SCP_BINARIES` names a directory, its binaries
/// are used instead, for example those of a release.
pub fn build_binaries() -> Result<Binaries> {
    build_binaries_with(&[])
}

/// Like `build_binaries`, with further options for cargo.
pub fn build_binaries_with(options: &[&str]) -> Result<Binaries> {
    if let Some(dir) = std::env::var_os("SCP_BINARIES").map(PathBuf::from) {
        return binaries_in(&dir);
    }
    build_programs(&PROGRAMS, options)?;
    binaries_in(&target_dir()?.join("debug"))
}

/// Compiles `scp-chaos`, and returns its path.
pub fn build_chaos() -> Result<PathBuf> {
    // Build `scp-chaos` together with `scpd` and `scpctl`, so that their dependencies have the same features.
    build_programs(&["--package", "scp-daemon", "--package", "scp-cli", "--package", "scp-chaos"], &[])?;
    Ok(target_dir()?.join("debug/scp-chaos"))
}

fn build_programs(packages: &[&str], options: &[&str]) -> Result<()> {
    let selected =
        if TESTS_ARE_BUILT.load(Ordering::Relaxed) { &["--workspace", "--tests"] } else { packages };
    logged::run("cargo", cargo(&["build", "--locked", "--bins"]).args(selected).args(options))
}

/// Returns the paths of `scpd` and `scpctl` in a directory.
pub fn binaries_in(dir: &Path) -> Result<Binaries> {
    let binaries = Binaries { scpd: dir.join("scpd"), scpctl: dir.join("scpctl") };
    for path in [&binaries.scpd, &binaries.scpctl] {
        if !path.exists() {
            bail!("there is no {}", path.display());
        }
    }
    Ok(binaries)
}

/// Returns the output of `cargo metadata` for the workspace's own packages.
pub fn metadata() -> Result<serde_json::Value> {
    let mut command = cargo(&["metadata", "--no-deps", "--format-version", "1", "--locked"]);
    serde_json::from_str(&scp_servers::output(&mut command)?).context("cargo metadata is not JSON")
}

/// Reads a text file of the workspace.
pub fn read(path: &str) -> Result<String> {
    std::fs::read_to_string(root().join(path)).with_context(|| format!("{path} cannot be read"))
}

pub fn target_dir() -> Result<PathBuf> {
    let metadata = metadata()?;
    let dir = metadata["target_directory"].as_str().context("cargo metadata names no target directory")?;
    Ok(PathBuf::from(dir))
}

/// Builds `scpd` and `scpctl` as they are shipped. One run of cargo compiles their common crates once.
pub fn build_release() -> Result<Binaries> {
    packages::install(&[Step::Build])?;
    run(cargo(&["build", "--locked", "--release", "--bins"]).args(PROGRAMS))?;
    binaries_in(&target_dir()?.join("release"))
}
