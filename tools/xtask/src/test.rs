//! `cargo xtask test`: runs all tests, on real components, with the demo last.
//!
//! A failed step does not stop the others, so one run reports all failures. The last line counts passes and failures: each test
//! of the test runners counts as one, and so does every other step.

use std::{
    io::{BufRead, BufReader},
    process::{Command, Stdio},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use anyhow::{Context, Result, bail};
use scp_servers::now;

use crate::{
    args,
    cargo::{self, cargo},
    demo::{
        self, City,
        interruptions::{self, Extent},
    },
    fuzz,
    packages::{self, Step},
    progress, verify,
};

/// Fuzzing here is a smoke test: the long runs are `cargo xtask fuzz --seconds 3600`.
const FUZZ_SECONDS: u64 = 5;

type TestStep = (&'static str, fn() -> Result<Counts>);

/// In this order: what fails fast first, the demo and what needs its city last.
const STEPS: &[TestStep] = &[
    ("verify", || verify::sources().map(|()| ONE_PASSED)),
    ("tests", tests),
    ("lints", || verify::lints::check().map(|()| ONE_PASSED)),
    ("openapi", || crate::openapi::check().map(|()| ONE_PASSED)),
    ("chaos", || crate::chaos::smoke().map(|()| ONE_PASSED)),
    ("interruptions", || interruptions::check(Extent::Sample).map(|()| ONE_PASSED)),
    ("cities", || demo_part(args::Part::Cities)),
    ("apps", || with_apps(&["wordpress"])),
    ("openstack", || crate::openstack::client().map(|()| ONE_PASSED)),
    ("demo", || demo::demo(args::Demo { keep: true, ..args::Demo::default() }).map(|()| ONE_PASSED)),
    ("story", || story().map(|()| ONE_PASSED)),
    ("console", || demo::browser::check().map(|()| ONE_PASSED)),
];

/// These steps use both cores, and run first.
const ALONE: [&str; 3] = ["verify", "tests", "lints"];
/// These keep no city, and run beside the remaining steps: a city mostly waits, and two cores carry two of them.
const BESIDE: [&str; 5] = ["openapi", "chaos", "interruptions", "cities", "openstack"];

/// What a stronger test covers on most days, so that `cargo xtask nightly` is soon enough.
const NIGHTLY: &[TestStep] = &[
    ("doctests", doc_tests),
    ("dependencies", || crate::dependencies::check().map(|()| ONE_PASSED)),
    ("slow-tables", slow_tables),
    ("residency", residency),
    ("two-cities", two_cities),
    ("seeds", seeds),
    ("fuzz", || fuzz::fuzz(FUZZ_SECONDS).map(|()| ONE_PASSED)),
    ("guest", || crate::guest::check().map(|()| ONE_PASSED)),
    ("debian", || crate::debian::first_day().map(|()| ONE_PASSED)),
    ("debian-storage", || crate::debian::storage().map(|()| ONE_PASSED)),
    ("kvm", || crate::debian::guests_under_kvm().map(|()| ONE_PASSED)),
    ("tunnels", || crate::tunnels::check().map(|()| ONE_PASSED)),
    ("simulated-chaos", || crate::chaos::simulated().map(|()| ONE_PASSED)),
    ("long-chaos", || crate::chaos::long().map(|()| ONE_PASSED)),
    ("all-interruptions", || interruptions::check(Extent::All).map(|()| ONE_PASSED)),
    ("more-apps", || {
        packages::install(&[Step::Debian]).and_then(|()| with_apps(&["tomcat", "wagtail", "legacy-php"]))
    }),
    ("slow-drivers", slow_drivers),
    ("tempest", || crate::openstack::tempest().map(|()| ONE_PASSED)),
    ("openstack-tools", || crate::openstack::tools().map(|()| ONE_PASSED)),
    ("openstack-list", || crate::openstack::list().map(|()| ONE_PASSED)),
    ("openstack-cloud-init", || crate::openstack::cloud_init().map(|()| ONE_PASSED)),
    ("whole-demo", || demo_part(args::Part::All)),
    ("pilots", || demo_part(args::Part::Pilots)),
    ("storage", || demo_part(args::Part::Storage)),
    ("migrate", || demo_part(args::Part::Migrate)),
    ("import", || demo_part(args::Part::Import)),
    ("sovereignty", || demo_part(args::Part::Sovereignty)),
    ("theft", || demo_part(args::Part::Theft)),
    ("debian13", || demo_part(args::Part::Debian13)),
    ("debian13-tests", || crate::debian::system::test_on_debian_13().map(|()| ONE_PASSED)),
    ("whole-console", || demo_part(args::Part::Console)),
    ("hardship", || demo_part(args::Part::Hardship)),
    ("legacy", || demo_part(args::Part::Legacy)),
    ("restart", || demo_part(args::Part::Restart)),
    ("shutdown", || demo_part(args::Part::Shutdown)),
];

/// It needs no root and no servers. The step `tests` includes it.
const QUICK: TestStep = ("quick", quick);
/// The crates whose tests start no server, mount nothing and change no owner.
const UNPRIVILEGED: &str =
    "model codec state scheduler agent raft mesh client cluster server openstack api package chronicle";

/// So many of the slowest tests are listed at the end.
const SLOWEST: usize = 10;

/// The seconds and the name of each test that has passed.
static TIMES: Mutex<Vec<(f64, String)>> = Mutex::new(Vec::new());

/// The step `lints` follows, and can start beside the tests once they are compiled.
static ARE_LINTS_DUE: AtomicBool = AtomicBool::new(false);

fn took(seconds: f64, name: &str) {
    TIMES.lock().unwrap_or_else(PoisonError::into_inner).push((seconds, name.to_owned()));
}

/// Names of the steps.
pub fn steps() -> impl Iterator<Item = &'static str> {
    STEPS.iter().chain([&QUICK]).chain(NIGHTLY).map(|(name, _)| *name)
}

/// Names of the steps that only `cargo xtask nightly` runs by default.
pub fn nightly_steps() -> impl Iterator<Item = &'static str> {
    NIGHTLY.iter().map(|(name, _)| *name)
}

/// What ran, and how it ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Counts {
    passed: usize,
    failed: usize,
}

impl Counts {
    fn add(&mut self, other: Self) {
        self.passed += other.passed;
        self.failed += other.failed;
    }

    /// From a line that a test runner prints at its end; none for any other line.
    fn of_summary(line: &str) -> Option<Self> {
        let summary = line.split_once("tests run:").map(|(_, summary)| summary);
        let summary = summary.or_else(|| line.strip_prefix("test result:"))?;
        let number = |word: &str| {
            let before = summary.split([',', ';', '.']).find_map(|part| part.trim().strip_suffix(word));
            before.and_then(|number| number.split('(').next()?.trim().parse().ok()).unwrap_or(0)
        };
        // nextest counts a test that timed out apart.
        Some(Self { passed: passed_of(summary), failed: number(" failed") + number(" timed out") })
    }
}

/// `12 passed`, also as `12 passed (1 slow)`.
fn passed_of(summary: &str) -> usize {
    let before = summary.split_once(" passed").map_or("", |(before, _)| before);
    before.rsplit(' ').next().and_then(|number| number.parse().ok()).unwrap_or(0)
}

/// What nextest tells of a test, and whether it passed: `PASS [   2.043s] (346/868) scp-drivers::images a_chunk`.
fn time_of(line: &str) -> Option<(f64, &str, bool)> {
    let (how, rest) = line.trim().split_once(" [")?;
    let (seconds, rest) = rest.split_once("s] ")?;
    let name = rest.split_once(") ").map_or(rest, |(_, name)| name);
    let is_end = matches!(how, "PASS" | "FAIL" | "TIMEOUT" | "SIGABRT" | "SIGKILL" | "SIGSEGV");
    Some((seconds.trim().parse().ok()?, name, how == "PASS")).filter(|_| is_end)
}

/// Runs the steps of these names, or all but those of the night.
pub fn test(names: &[String]) -> Result<()> {
    let named =
        STEPS.iter().chain([&QUICK]).chain(NIGHTLY).filter(|(name, _)| names.iter().any(|it| it == name));
    let steps: Vec<_> = if names.is_empty() { STEPS.iter().collect() } else { named.collect() };
    run(&steps)
}

/// What is left for the night.
pub fn nightly() -> Result<()> {
    run(&NIGHTLY.iter().collect::<Vec<_>>())
}

fn run(steps: &[&TestStep]) -> Result<()> {
    let has_cities = steps.iter().any(|step| step.0 != QUICK.0);
    if has_cities {
        packages::install(&[Step::Build, Step::Browser, Step::Guest, Step::Runtimes, Step::Servers])?;
        // What an earlier run, broken off, may have kept.
        end_kept()?;
    }
    let (first, later): (Vec<&TestStep>, Vec<_>) = steps.iter().partition(|step| ALONE.contains(&step.0));
    let (beside, rest): (Vec<&TestStep>, Vec<_>) =
        later.into_iter().partition(|step| BESIDE.contains(&step.0));
    let mut outcomes = run_in_order(&first);
    std::thread::scope(|scope| {
        let other = scope.spawn(|| run_in_order(&beside));
        outcomes.extend(run_in_order(&rest));
        outcomes.extend(other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
    });
    let mut counts = Counts::default();
    outcomes.iter().for_each(|outcome| counts.add(outcome.counts));
    if has_cities {
        end_kept()?;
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

fn slowest() -> String {
    let mut times = TIMES.lock().unwrap_or_else(PoisonError::into_inner).clone();
    times.sort_by(|(a, _), (b, _)| b.total_cmp(a));
    times.iter().take(SLOWEST).map(|(seconds, name)| time_line(*seconds, name)).collect()
}

fn time_line(seconds: f64, name: &str) -> String {
    format!("{seconds:9.1} s  {name}\n")
}

fn end_kept() -> Result<()> {
    while City::kept().is_ok() {
        demo::end()?;
    }
    Ok(())
}

const ONE_PASSED: Counts = Counts { passed: 1, failed: 0 };
const ONE_FAILED: Counts = Counts { passed: 0, failed: 1 };

/// A test runner that ended badly, with what it counted, and the tests that failed.
#[derive(Debug)]
struct Failed(Counts, Vec<Failure>);

/// A failed test with the beginning of its output, which the end of the run repeats: CI keeps only the end of a long log.
#[derive(Debug)]
struct Failure {
    name: String,
    output: Vec<String>,
}

const FAILURE_LINES_MAX: usize = 40;

impl std::fmt::Display for Failed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} tests failed", self.0.failed)?;
        self.1.iter().try_for_each(|Failure { name, output }| write!(f, "\n{name}\n{}", output.join("\n")))
    }
}

impl std::error::Error for Failed {}

/// nextest runs each test in its own process, and reports its time. Without it, cargo's own runner is used.
fn has_nextest() -> bool {
    scp_servers::output(&mut cargo(&["nextest", "--version"])).is_ok()
}

fn quick() -> Result<Counts> {
    packages::install(&[Step::Build])?;
    let crates = UNPRIVILEGED.split(' ').map(|name| format!("scp-{name}"));
    if !has_nextest() {
        let mut command = cargo(&["test", "--locked", "--lib", "--tests", "--no-fail-fast"]);
        return run_counted(command.args(crates.map(|name| format!("--package={name}"))));
    }
    // The whole workspace is selected, so that the step `tests` needs no second compilation.
    let mut command =
        cargo(&["nextest", "run", "--locked", "--workspace", "--no-fail-fast", "--color", "never"]);
    run_counted(command.args(crates.map(|name| format!("--filterset=package({name})"))))
}

fn tests() -> Result<Counts> {
    let guest = crate::guest::image()?;
    cargo::use_programs_of_tests();
    let has_nextest = has_nextest();
    let mut command = match has_nextest {
        true => cargo(&["nextest", "run", "--locked", "--workspace", "--no-fail-fast", "--color", "never"]),
        false => cargo(&["test", "--locked", "--workspace", "--all-targets", "--no-fail-fast"]),
    };
    command.arg("--");
    for test in crate::tunnels::KERNEL_TESTS {
        match has_nextest {
            true => command.args(["--skip", test]),
            // Our own harnesses would take a separate word for a filter.
            false => command.arg(format!("--skip={test}")),
        };
    }
    run_counted(command.env("SCP_GUEST_IMAGE", guest))
}

fn demo_part(part: args::Part) -> Result<Counts> {
    demo::demo(args::Demo { part, ..args::Demo::default() }).map(|()| ONE_PASSED)
}

/// `demo app`, and then third-party applications on its city.
fn with_apps(names: &[&str]) -> Result<Counts> {
    let played = demo::demo(args::Demo { part: args::Part::App, keep: true, ..args::Demo::default() });
    let checked = played.and_then(|()| names.iter().try_for_each(|name| demo::app::third_party::check(name)));
    end_kept().and(checked).map(|()| Counts { passed: 1 + names.len(), failed: 0 })
}

/// The tests of instances, shares and the router that take long, or install from registries.
fn slow_drivers() -> Result<Counts> {
    packages::install(&[Step::Debian])?;
    let tests = ["--test", "instances", "--test", "shares", "--test", "router"];
    let words =
        [&["test", "--locked", "--workspace"][..], &tests, &["--", "--ignored", "--test-threads", "1"]];
    run_counted(&mut cargo(&words.concat()))
}

fn doc_tests() -> Result<Counts> {
    run_counted(&mut cargo(&["test", "--quiet", "--locked", "--workspace", "--doc"]))
}

fn slow_tables() -> Result<Counts> {
    cargo::use_programs_of_tests();
    cargo::build_binaries()?;
    let mut command = cargo(&["test", "--locked", "--workspace", "--test", "inputs"]);
    command.env("SCP_INSTALLER", crate::guest::installer::iso()?);
    command.env("SCP_FOREIGN_OVA", crate::guest::foreign::ova()?);
    command.env("SCP_TOFU", crate::openstack::install_tofu()?);
    run_counted(command.env("SCP_SLOW_TABLES", "1").env("SCP_GUEST_IMAGE", crate::guest::image()?))
}

/// The property that `tests` tries on 256 histories.
fn residency() -> Result<Counts> {
    let mut command =
        cargo(&["test", "--locked", "--profile", "sim", "--package", "scp-state", "--test", "law"]);
    run_counted(command.arg("no_state_holds_a_byte").env("PROPTEST_CASES", "100000"))
}

fn two_cities() -> Result<Counts> {
    simulate(&["--two-cities", "--seeds", "0..200"])
}

/// Seeds that once failed, and take too long for `sim/tests/seeds.rs`.
const LONG_SEEDS: [&str; 5] = [
    // A seal lay across two sectors, and power was lost with one of them written: the segment counted as damaged.
    "18",
    // A new leader planned before it had applied what the one before committed last, and evacuated a node of several
    // that had vanished.
    "5039",
    // A broken server had the only copy of a disk: the simulator removed it before the VM's deletion was through.
    "700000",
    // A volume got a new head on a node that was down, and still had to end the old one.
    "700057",
    // A node began to lead while its clock was months ahead, and waited for that day before it declared anybody down.
    "700152",
];

/// Among them are seeds that once failed, and take too long without optimisation:
/// - 800336, 800396, 801384: the simulator put back a copy of a disk that it had damaged.
/// - 800617, and 40 with databases: a simulated driver obeyed an old order to remove a head.
/// - 800876: a primary without replicas went on waiting for one when it was to be alone.
/// - 801447: a start left the log without its seal, and a damaged entry was cut as a torn one.
/// - 801507, 802812: a reboot took a resized VM from a node that was down.
/// - 802407: a backup was listed as held by a node that is not in the city.
/// - 802665: the simulator waited for a VM whose image was lost with the only server that was not drained.
/// - 9, 15 and 146 with databases: a simulated replica was said to be further than it was.
/// - 14, 30, 33, 43, 104, 117, 144 and 171 with data faults: a lost request, a leader's late clock or a switchover delayed the
///   failover of a hung primary beyond the simulator's limit.
/// - 91 and 108 with data faults: the simulator compared the states of a city that had not settled.
fn seeds() -> Result<Counts> {
    LONG_SEEDS.iter().try_for_each(|seed| simulate(&["--seed", seed]).map(drop))?;
    simulate(&["--seeds", "0..20"])?;
    simulate(&["--seeds", "800000..803000"])?;
    simulate(&["--databases", "--seeds", "0..200"])?;
    simulate(&["--data-faults", "--seeds", "0..200"])?;
    simulate(&["--slow", "--seeds", "0..200"])?;
    simulate(&["--apps", "--seeds", "0..200"])
}

fn simulate(words: &[&str]) -> Result<Counts> {
    let mut command = cargo(&["run", "--locked", "--profile", "sim", "--package", "scp-sim", "--"]);
    let status = command.args(words).status();
    match status.context("the simulator cannot be started")?.success() {
        true => Ok(ONE_PASSED),
        false => bail!("a simulated city broke a promise; the seeds are named above"),
    }
}

/// Runs a test runner, passes on what it says, and counts.
fn run_counted(command: &mut Command) -> Result<Counts> {
    // Both of its streams into one pipe: the runners disagree on which of them the summary belongs.
    let (reader, writer) = std::io::pipe().context("a pipe cannot be made")?;
    let errors = writer.try_clone().context("a pipe cannot be shared")?;
    let mut child = command
        .stdin(Stdio::null())
        .stdout(writer)
        .stderr(errors)
        .spawn()
        .context("cargo cannot be started")?;
    // The command holds the pipe's other end too; without this the end would never be read.
    command.stdout(Stdio::null()).stderr(Stdio::null());
    let (mut counts, mut bad, mut is_in_failure) = (Counts::default(), Vec::<Failure>::new(), false);
    for line in BufReader::new(reader).split(b'\n') {
        let line =
            String::from_utf8_lossy(&line.context("the test runner's words cannot be read")?).into_owned();
        eprintln!("{line}");
        if let Some((seconds, name, has_passed)) = time_of(&line) {
            if ARE_LINTS_DUE.swap(false, Relaxed) {
                verify::lints::start_when_idle();
            }
            // A failed test is named once more at the end.
            is_in_failure = !has_passed && !bad.iter().any(|it| it.name == name);
            if has_passed {
                took(seconds, name);
            } else if is_in_failure {
                bad.push(Failure { name: name.to_owned(), output: Vec::new() });
            }
        } else if let Some(Failure { output, .. }) = bad.last_mut().filter(|_| is_in_failure) {
            if line.contains("stderr ─") {
                output.clear();
            } else if output.len() < FAILURE_LINES_MAX && !line.trim().is_empty() {
                output.push(line.clone());
            }
        }
        if let Some(found) = Counts::of_summary(&line) {
            counts.add(found);
        }
    }
    match child.wait().context("the test runner does not end")?.success() {
        true => Ok(counts),
        false => Err(Failed(Counts { failed: counts.failed.max(1), ..counts }, bad).into()),
    }
}

/// The commands of the README's five-minute story, in order, on the city that the demo kept.
fn story() -> Result<()> {
    let city = City::kept()?;
    let readme =
        std::fs::read_to_string(cargo::root().join("README.md")).context("README.md cannot be read")?;
    let commands = verify::story(&readme);
    if commands.is_empty() {
        bail!("README.md has no block that begins with ```sh story");
    }
    for line in &commands {
        progress!("$ {line}");
        let mut command = city.command("n1", &["bash", "-c", line])?;
        let said =
            scp_servers::output(&mut command).with_context(|| format!("the story stops at: {line}"))?;
        for line in said.lines().take(STORY_LINES_MAX) {
            eprintln!("    {line}");
        }
    }
    Ok(())
}

/// How much of each answer is shown.
const STORY_LINES_MAX: usize = 12;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_runners_summaries_are_counted() {
        let counts = |line| Counts::of_summary(line).map(|counts| (counts.passed, counts.failed));
        assert_eq!(counts("     Summary [  15.6s] 7 tests run: 7 passed, 0 skipped"), Some((7, 0)));
        assert_eq!(
            counts("  Summary [ 78.0s] 9 tests run: 7 passed (1 slow), 2 failed, 0 skipped"),
            Some((7, 2))
        );
        assert_eq!(counts(" Summary [ 1s] 3 tests run: 2 passed, 1 timed out, 0 skipped"), Some((2, 1)));
        assert_eq!(counts("test result: FAILED. 3 passed; 1 failed; 0 ignored; 0 measured"), Some((3, 1)));
        assert_eq!(counts("test result: ok. 12 passed; 0 failed; 0 ignored"), Some((12, 0)));
        assert_eq!(counts("        PASS [   0.029s] (1/7) scp-servers processes"), None);
    }

    #[test]
    fn the_time_of_a_test_is_read() {
        let line = "        PASS [   2.043s] (346/868) scp-drivers::images a_chunk_that_rots";
        assert_eq!(time_of(line), Some((2.043, "scp-drivers::images a_chunk_that_rots", true)));
        let failed = "        FAIL [   2.043s] (346/868) scp-drivers::images a_chunk";
        assert_eq!(time_of(failed), Some((2.043, "scp-drivers::images a_chunk", false)));
        assert_eq!(time_of("        SLOW [> 30.000s] (───────) scp-raft::group a_group"), None);
    }

    #[test]
    fn the_output_of_a_failed_test_is_repeated_once() {
        let lines = [
            "FAIL [ 1.0s] (1/2) a",
            "stderr ───",
            "why",
            "PASS [ 1.0s] (2/2) b",
            "FAIL [ 1.0s] (1/2) a",
            "end",
        ];
        let error =
            run_counted(Command::new("sh").args(["-c", "printf '%s\\n' \"$@\"; exit 1", "sh"]).args(lines));
        assert_eq!(error.expect_err("it failed").to_string(), "1 tests failed\na\nwhy");
    }

    #[test]
    fn a_runner_that_fails_tells_what_it_counted() {
        let script = "echo 'test result: FAILED. 3 passed; 2 failed; 0 ignored' >&2; exit 1";
        let error = run_counted(Command::new("sh").args(["-c", script])).expect_err("it failed");
        assert_eq!(
            error.downcast_ref::<Failed>().map(|failed| failed.0),
            Some(Counts { passed: 3, failed: 2 })
        );
        let counts =
            run_counted(Command::new("sh").args(["-c", "echo 'test result: ok. 1 passed; 0 failed'"]));
        assert_eq!(counts.expect("it passed"), ONE_PASSED);
    }
}
