//! `cargo xtask release`: the binaries as a server gets them. `cargo xtask sim`: the simulator, optimized for many seeds.

use std::{path::PathBuf, process::Command};

use anyhow::{Context, Result, ensure};

use crate::{
    cargo::{self, Binaries, cargo},
    packages::{self, Step},
};

/// Builds one program alone: with another it would share the features of their dependencies.
fn compile(profile: &str, binary: &str, selection: &[&str]) -> Result<PathBuf> {
    packages::install(&[Step::Build])?;
    cargo::run(cargo(&["build", "--locked", "--profile", profile, "--bin", binary]).args(selection))?;
    Ok(cargo::target_dir()?.join(profile).join(binary))
}

/// Builds both binaries and prints their paths.
pub fn release() -> Result<()> {
    let Binaries { scpd, scpctl } = build()?;
    println!("{}\n{}", scpd.display(), scpctl.display());
    Ok(())
}

/// Builds both as they are shipped.
pub fn build() -> Result<Binaries> {
    Ok(Binaries { scpd: scpd()?, scpctl: compile("release", "scpctl", &["--package", "scp-cli"])? })
}

/// Builds `scpd` as it is shipped.
pub fn scpd() -> Result<PathBuf> {
    compile("release", "scpd", &["--package", "scp-node"])
}

/// Runs the simulator with these arguments.
pub fn sim(arguments: &[String]) -> Result<()> {
    let program = compile("sim", "scp-sim", &["--package", "scp-sim", "--features", "silent"])?;
    let status = Command::new(program).args(arguments).status().context("the simulator does not start")?;
    ensure!(status.success(), "the simulator found something ({status})");
    Ok(())
}
