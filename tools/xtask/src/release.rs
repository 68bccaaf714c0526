//! `cargo xtask release`: the binaries as a server gets them. `cargo xtask sim`: the simulator, optimized for many seeds.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use scp_acceptance::{
    cargo::{self, Binaries, cargo},
    packages::{self, Step},
};

/// Builds both binaries and prints their paths.
pub fn release() -> Result<()> {
    let Binaries { scpd, scpctl } = cargo::build_release()?;
    println!("{}\n{}", scpd.display(), scpctl.display());
    Ok(())
}

/// Runs the simulator with these arguments.
pub fn sim(arguments: &[String]) -> Result<()> {
    packages::install(&[Step::Build])?;
    // The simulator is built alone, because its feature `silent` would also silence `scpd`.
    let mut build = cargo(&["build", "--locked", "--profile", "sim", "--bin", "scp-sim"]);
    cargo::run(build.args(["--package", "scp-sim", "--features", "silent"]))?;

    let program = cargo::target_dir()?.join("sim/scp-sim");
    let status = Command::new(program).args(arguments).status().context("the simulator does not start")?;
    ensure!(status.success(), "the simulator found something ({status})");
    Ok(())
}
