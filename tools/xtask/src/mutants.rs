//! `cargo xtask mutants`: runs the simulator against every seeded bug, one at a time.

use std::process::Stdio;

use anyhow::{Context, Result, bail};
use scp_acceptance::{
    cargo::cargo,
    packages::{self, Step},
    progress,
};

/// Maximum number of seeds tried before a bug counts as undetected.
const SEEDS_MAX: &str = "300";

pub fn mutants(json: bool) -> Result<()> {
    packages::install(&[Step::Build])?;
    progress!("compiling the simulator with its seeded bugs; then some minutes of cities");

    let run = ["run", "--quiet", "--locked", "--profile", "sim", "--package", "scp-sim"];
    let mut command = cargo(&run);
    command.args(["--features", "mutations", "--", "--mutants", SEEDS_MAX]);

    if json {
        command.arg("--json");
    }

    let status = command.stdin(Stdio::null()).status().context("the simulator cannot be started")?;
    match status.success() {
        true => Ok(()),
        false => bail!("too many seeded bugs were not found"),
    }
}
