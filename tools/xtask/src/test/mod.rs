//! `cargo xtask test`: runs all tests, on real components, with the demo last.
//!
//! A failed step does not stop the others, so one run reports all failures. The last line counts passes and failures: each test
//! of the test runners counts as one, and so does every other step.

mod runner;
mod steps;
mod suites;

use std::sync::atomic::Ordering::Relaxed;

use anyhow::{Result, bail};
use scp_acceptance::{
    demo,
    packages::{self, Step},
    progress,
};
use scp_servers::now;

use self::{
    runner::{ARE_LINTS_DUE, Counts, Failed, ONE_FAILED, slowest, time_line},
    steps::{ALONE, BESIDE, LAST, NIGHTLY, QUICK, STEPS, TestStep},
};

/// Names of the steps.
pub fn steps() -> impl Iterator<Item = &'static str> {
    STEPS.iter().chain([&QUICK]).chain(NIGHTLY).map(|(name, _)| *name)
}

/// Names of the steps that only `cargo xtask nightly` runs by default.
pub fn nightly_steps() -> impl Iterator<Item = &'static str> {
    NIGHTLY.iter().map(|(name, _)| *name)
}

/// Runs the named steps, or all except the nightly ones.
pub fn test(names: &[String]) -> Result<()> {
    let named =
        STEPS.iter().chain([&QUICK]).chain(NIGHTLY).filter(|(name, _)| names.iter().any(|it| it == name));
    let steps: Vec<_> = if names.is_empty() { STEPS.iter().collect() } else { named.collect() };
    run(&steps)
}

fn run(steps: &[&TestStep]) -> Result<()> {
    let has_cities = steps.iter().any(|step| step.0 != QUICK.0);
    if has_cities {
        packages::install(&[Step::Build, Step::Browser, Step::Guest, Step::Runtimes, Step::Servers])?;
        // Shut down any cities that an interrupted test run has left running.
        demo::end_all()?;
    }

    let (first, later): (Vec<&TestStep>, Vec<_>) = steps.iter().partition(|step| ALONE.contains(&step.0));
    let (beside, rest): (Vec<&TestStep>, Vec<_>) =
        later.into_iter().partition(|step| BESIDE.contains(&step.0));
    let (last, rest): (Vec<&TestStep>, Vec<_>) = rest.into_iter().partition(|step| LAST.contains(&step.0));
    let mut outcomes = run_in_order(&first);
    std::thread::scope(|scope| {
        let other = scope.spawn(|| run_in_order(&beside));
        outcomes.extend(run_in_order(&rest));
        outcomes.extend(other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
    });
    outcomes.extend(run_in_order(&last));

    let mut counts = Counts::default();
    outcomes.iter().for_each(|outcome| counts.add(outcome.counts));

    if has_cities {
        demo::end_all()?;
    }

    let times: String = outcomes.iter().map(|it| time_line(it.seconds, it.step)).collect();
    progress!("the slowest tests:\n{}the steps:\n{times}", slowest());

    let failed: Vec<String> = outcomes.into_iter().filter_map(|outcome| outcome.error).collect();
    println!("{} passed, {} failed", counts.passed, counts.failed);
    match failed.is_empty() {
        true => Ok(()),
        false => bail!("failed:\n{}", failed.join("\n")),
    }
}

struct Outcome {
    step: &'static str,
    seconds: f64,
    counts: Counts,
    error: Option<String>,
}

fn run_in_order(steps: &[&TestStep]) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for (index, (name, step)) in steps.iter().enumerate() {
        progress::name_step(name);
        progress!("=== {name}");
        ARE_LINTS_DUE.store(steps.get(index + 1).is_some_and(|next| next.0 == "lints"), Relaxed);

        let begun = now();
        let (counts, error) = match step() {
            Ok(counts) => {
                progress!("=== {name}: passed");
                (counts, None)
            }
            Err(error) => {
                progress!("=== {name}: FAILED: {error:#}");
                let counts = error.downcast_ref::<Failed>().map_or(ONE_FAILED, |failed| failed.0);
                (counts, Some(format!("{name}: {error:#}")))
            }
        };
        outcomes.push(Outcome { step: name, seconds: begun.elapsed().as_secs_f64(), counts, error });
    }

    progress::name_step("");
    outcomes
}
