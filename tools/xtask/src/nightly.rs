//! `cargo xtask nightly`: tests that are too slow for `cargo xtask test`, or that only some machines can run.
//!
//! The scenarios in `chaos/nightly` are like those of the regular tests, except that they need the released binaries.

use anyhow::Result;
use scp_acceptance::{
    cargo,
    packages::{self, Step},
    released,
};

use crate::{args::Chaos, chaos, test};

/// Directory of the nightly scenarios.
const SCENARIOS: &str = "chaos/nightly";
/// Name of the one scenario that is a table-driven test in `cli/tests/inputs`, rather than a chaos scenario.
const LARGE: &str = "large";

/// Runs the named steps and scenarios. Without names, runs all nightly steps and then all scenarios.
pub fn nightly(options: &Chaos) -> Result<()> {
    let (is_all, mut scenarios) = (options.names.is_empty(), options.clone());
    let is_step = |name: &mut String| test::nightly_steps().any(|step| step == name.as_str());
    let steps: Vec<_> = scenarios.names.extract_if(.., is_step).collect();
    // A failed step does not keep the scenarios from running.
    let stepped = match (is_all, steps.is_empty()) {
        (true, _) => test::nightly(),
        (false, false) => test::test(&steps),
        (false, true) => Ok(()),
    };
    scenarios.names.retain(|name| name != LARGE);
    if is_all || !scenarios.names.is_empty() {
        chaos::play(SCENARIOS, &scenarios, Some(&released::binaries(released::NEWEST)?))?;
    }
    if is_all || options.names.iter().any(|name| name == LARGE) {
        large()?;
    }
    stepped
}

fn large() -> Result<()> {
    packages::install(&[Step::Build, Step::Servers])?;
    let mut command = cargo::cargo(&["build", "--locked", "--workspace", "--bin", "scpd", "--test", LARGE]);
    cargo::run(&mut command)?;
    let mut command = cargo::cargo(&["test", "--locked", "--workspace", "--test", LARGE]);
    cargo::run(command.args(["--", "--test-threads=1", "--nocapture"]).env("SCP_TIMED_TABLES", "1"))
}

/// Prints the available scenarios with their descriptions.
pub fn list() -> Result<()> {
    for (name, about) in chaos::scenarios(SCENARIOS)? {
        println!("{name}: {about}");
    }
    println!(
        "{LARGE}: Each engine with 2 GB, or SCP_LARGE_MIB, under load: failovers, backups, restores, export and import."
    );
    println!("Steps: {}", test::nightly_steps().collect::<Vec<_>>().join(", "));
    Ok(())
}
