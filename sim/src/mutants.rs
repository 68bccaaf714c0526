//! Mutation testing: enables one seeded bug at a time, and runs seeds until the simulator finds it.

use std::{
    fmt::Write as _,
    process::Command,
    sync::{Mutex, PoisonError},
};

use anyhow::{Context, Result};
use scp_mutant::Mutation;

/// Time limit of a run, which normally takes under a second. A hang also counts as finding the bug.
const SECONDS_MAX: &str = "60";

/// Seeded bugs that can be found only with the QUIC transport, in which servers have network addresses.
const NEED_ADDRESSES: [&str; 1] = ["second-server-takes-part"];

/// Bugs in these files show only between two cities.
const BETWEEN_CITIES: [&str; 2] = ["api/core/src/cities.rs", "node/src/federation/cities.rs"];

/// Bugs in these files show when a server fails under a database or a volume.
const NEED_POWER_CUTS: [&str; 2] =
    ["control/state/src/apply/database/mod.rs", "control/state/src/apply/volume/mod.rs"];

/// Bugs in these files show when a process hangs or a database member is damaged.
const NEED_DATA_FAULTS: [&str; 4] = [
    "drivers/host/src/watchdog.rs",
    "drivers/database/src/silence.rs",
    "drivers/database/src/proof.rs",
    "control/scheduler/src/databases.rs",
];

/// The command-line flags of the mode that can find a mutation.
fn stage(mutation: Mutation) -> &'static [&'static str] {
    match () {
        () if NEED_ADDRESSES.contains(&mutation.name) => &["--transport", "quic"],
        () if BETWEEN_CITIES.contains(&mutation.place) => &["--two-cities"],
        () if NEED_POWER_CUTS.contains(&mutation.place) => &["--databases"],
        () if NEED_DATA_FAULTS.contains(&mutation.place) => &["--data-faults"],
        () if mutation.place == "control/scheduler/src/apps/rollout.rs" => &["--apps"],
        () => &[],
    }
}

/// What became of one mutation.
pub struct Outcome {
    pub mutation: Mutation,
    pub seeds_tried: u64,
    /// The seed that found the bug, and the violation.
    pub found: Option<(u64, String)>,
}

/// Runs every mutation over seeds from 1 on, at most `seeds` of them, on all cores.
pub fn campaign(seeds: u64) -> Result<Vec<Outcome>> {
    let program = std::env::current_exe().context("cannot find this program")?;
    let seeds: Vec<u64> = (1..=seeds).collect();
    let next = Mutex::new(scp_mutant::ALL.iter());
    let outcomes = Mutex::new(Vec::new());
    let workers = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..workers {
            scope.spawn(|| {
                loop {
                    let taken = next.lock().unwrap_or_else(PoisonError::into_inner).next();
                    let Some(mutation) = taken else { return };
                    let outcome = hunt(&program, *mutation, &seeds);
                    eprintln!("{:<30} {}", mutation.name, how(&outcome));
                    outcomes.lock().unwrap_or_else(PoisonError::into_inner).push(outcome);
                }
            });
        }
    });

    let mut outcomes = outcomes.into_inner().unwrap_or_else(PoisonError::into_inner);
    let place = |outcome: &Outcome| scp_mutant::ALL.iter().position(|known| *known == outcome.mutation);
    outcomes.sort_by_key(place);
    Ok(outcomes)
}

fn hunt(program: &std::path::Path, mutation: Mutation, seeds: &[u64]) -> Outcome {
    let mut seeds_tried = 0;
    for seed in seeds {
        seeds_tried += 1;
        match run(program, *seed, &[stage(mutation), &["--mutation", mutation.name]].concat()) {
            Ok(None) => {}
            Ok(Some(_)) if !matches!(run(program, *seed, stage(mutation)), Ok(None)) => {
                eprintln!("seed {seed} fails without {}, too: it does not count", mutation.name);
            }
            Ok(Some(how)) => return Outcome { mutation, seeds_tried, found: Some((*seed, how)) },
            Err(error) => eprintln!("seed {seed} of {} did not run: {error:#}", mutation.name),
        }
    }

    Outcome { mutation, seeds_tried, found: None }
}

/// Runs one seed, and returns its violation, if any.
fn run(program: &std::path::Path, seed: u64, flags: &[&str]) -> Result<Option<String>> {
    let mut command = Command::new("timeout");
    command.arg(SECONDS_MAX).arg(program).args(["--seed", &seed.to_string(), "--json"]).args(flags);

    let output = command.output().context("the simulator does not start")?;
    if output.status.success() {
        return Ok(None);
    }

    let text = String::from_utf8_lossy(&output.stdout);
    let verdict: Option<serde_json::Value> =
        text.lines().last().and_then(|line| serde_json::from_str(line).ok());
    let violation = verdict.and_then(|verdict| Some(verdict["violation"].as_str()?.to_owned()));

    Ok(Some(violation.unwrap_or_else(|| match output.status.code() {
        Some(124) => "the run hangs".into(),
        _ => panicked(&String::from_utf8_lossy(&output.stderr)),
    })))
}

fn panicked(stderr: &str) -> String {
    let mut lines = stderr.lines().skip_while(|line| !line.contains("panicked at"));
    lines.next();
    format!("panic: {}", lines.next().unwrap_or("the process ended by itself"))
}

fn how(outcome: &Outcome) -> String {
    match &outcome.found {
        Some((seed, how)) => format!("seed {seed} ({} tried): {}", outcome.seeds_tried, short(how)),
        None => format!("not found with {} seeds", outcome.seeds_tried),
    }
}

/// Shortens a violation to one table line. Repeating the run shows its ids and lists of operations.
fn short(how: &str) -> String {
    let how = how.split([';', '{', '[']).next().unwrap_or(how).trim().replace('|', "/");
    match how.char_indices().nth(110) {
        Some((at, _)) => format!("{} …", &how[..at]),
        None => how,
    }
}

/// The table of docs/mutations.md.
pub fn table(outcomes: &[Outcome]) -> String {
    let mut out = String::from("| mutation | where | the bug | found by |\n|---|---|---|---|\n");
    for outcome in outcomes {
        let Mutation { name, place, bug } = outcome.mutation;
        let _ = writeln!(out, "| {name} | {place} | {bug} | {} |", how(outcome));
    }
    out
}
