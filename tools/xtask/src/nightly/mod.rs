//! `cargo xtask nightly`: tests that are too slow for `cargo xtask test`, or that only some machines can run.
//!
//! The scenarios in `chaos/nightly` are like those of the regular tests, except that they need the released binaries.
//! A failed step does not stop the others. Each result is [recorded](results) when its step ends, so that an interrupted run
//! can be continued, also on another machine.

mod results;

use anyhow::{Result, bail, ensure};
use scp_acceptance::{
    cargo,
    packages::{self, Step},
    progress, released,
};
use scp_servers::now;

use self::results::Results;
use crate::{args::Chaos, chaos, test};

/// Directory of the nightly scenarios.
const SCENARIOS: &str = "chaos/nightly";
/// Name of the one scenario that is a table-driven test in `cli/tests/inputs`, rather than a chaos scenario.
const LARGE: &str = "large";
/// Environment variables that change neither what a step tests nor its result.
const NEUTRAL_VARIABLES: [&str; 2] = ["SCP_RUN", "SCP_DEBIAN_HOLD"];

/// Runs the named steps and scenarios, or all. With `since`, skips those that have passed on that commit or a later one.
pub fn nightly(options: &Chaos, since: Option<&str>) -> Result<()> {
    let known = names()?;
    if let Some(name) = options.names.iter().find(|name| !known.contains(name)) {
        bail!("{name:?} is no nightly step or scenario. See: cargo xtask nightly --list");
    }

    let mut due = if options.names.is_empty() { known } else { options.names.clone() };
    let results = Results::of_workspace();
    if let Some(commit) = since {
        let passed = results.passed_since(commit)?;
        due.retain(|name| !passed.contains(name));
        progress!("{} have not passed since {commit}: {}", due.len(), due.join(" "));
    }

    // Every step tests the same binaries, whichever steps are selected.
    cargo::use_programs_of_tests();
    let mut failed = Vec::new();
    for name in due {
        let (commit, started) = (commit_under_test(&results, options), now());
        let outcome = run(&name, options);
        match commit {
            Ok(commit) => results.record(&name, &commit, started.elapsed(), &outcome)?,
            Err(reason) => progress!("the result of {name} is not recorded: {reason:#}"),
        }

        if let Err(error) = outcome {
            progress!("{name} has failed: {error:#}");
            failed.push(name);
        }
    }

    ensure!(failed.is_empty(), "to repeat the failed steps, run: cargo xtask nightly {}", failed.join(" "));
    Ok(())
}

/// The names of all steps and scenarios, in the order of a complete run.
fn names() -> Result<Vec<String>> {
    let scenarios = chaos::scenarios(SCENARIOS)?.into_iter().map(|(name, _)| name);
    Ok(test::nightly_steps().map(str::to_owned).chain(scenarios).chain([LARGE.to_owned()]).collect())
}

/// The commit that a step is about to test in full, or the reason why its result would prove nothing about a commit.
fn commit_under_test(results: &Results, options: &Chaos) -> Result<String> {
    ensure!(!options.short, "--short omits parts of a scenario");
    let variables = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let mut ours = variables.filter(|name| name.starts_with("SCP_"));
    if let Some(name) = ours.find(|name| !NEUTRAL_VARIABLES.contains(&name.as_str())) {
        bail!("{name} can change what is tested");
    }
    results.clean_commit()
}

fn run(name: &str, options: &Chaos) -> Result<()> {
    let names = vec![name.to_owned()];
    if name == LARGE {
        large()
    } else if test::nightly_steps().any(|step| step == name) {
        test::test(&names)
    } else {
        let scenario = Chaos { names, ..options.clone() };
        chaos::play(SCENARIOS, &scenario, Some(&released::binaries(released::NEWEST)?))
    }
}

fn large() -> Result<()> {
    packages::install(&[Step::Build, Step::Servers])?;
    let mut command = cargo::cargo(&["build", "--locked", "--workspace", "--bin", "scpd", "--test", LARGE]);
    cargo::run(&mut command)?;
    let mut command = cargo::cargo(&["test", "--locked", "--workspace", "--test", LARGE]);
    cargo::run(command.args(["--", "--test-threads=1", "--nocapture"]).env("SCP_TIMED_TABLES", "1"))
}

/// Prints the scenarios with their descriptions, and the last result of each step and scenario.
pub fn list() -> Result<()> {
    for (name, about) in chaos::scenarios(SCENARIOS)? {
        println!("{name}: {about}");
    }

    println!(
        "{LARGE}: Each engine with 2 GB, or SCP_LARGE_MIB, under load: failovers, backups, restores, export and import.\n"
    );
    print!("{}", Results::of_workspace().table(&names()?)?);
    Ok(())
}
