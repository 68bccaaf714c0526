//! Runs nextest or cargo's test runner, and reads counts, times and failures from its output.

use std::{
    io::{BufRead, BufReader},
    process::{Command, Stdio},
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use anyhow::{Context, Result};

use crate::verify;

/// Number of slowest tests that are listed at the end.
const SLOWEST: usize = 10;

/// The seconds and the name of each test that has passed.
static TIMES: Mutex<Vec<(f64, String)>> = Mutex::new(Vec::new());

/// Whether this run includes the step `lints`. If so, clippy can start in the background once the tests are compiled.
pub static ARE_LINTS_DUE: AtomicBool = AtomicBool::new(false);

/// The numbers of passed and failed tests.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    pub passed: usize,
    pub failed: usize,
}

pub const ONE_PASSED: Counts = Counts { passed: 1, failed: 0 };

pub const ONE_FAILED: Counts = Counts { passed: 0, failed: 1 };

impl Counts {
    pub fn add(&mut self, other: Self) {
        self.passed += other.passed;
        self.failed += other.failed;
    }

    /// Parses a test runner's summary line; `None` for any other line.
    fn of_summary(line: &str) -> Option<Self> {
        let summary = line.split_once("tests run:").map(|(_, summary)| summary);
        let summary = summary.or_else(|| line.strip_prefix("test result:"))?;
        let number = |word: &str| {
            let before = summary.split([',', ';', '.']).find_map(|part| part.trim().strip_suffix(word));
            before.and_then(|number| number.split('(').next()?.trim().parse().ok()).unwrap_or(0)
        };
        // nextest counts timeouts separately from failures.
        Some(Self { passed: passed_of(summary), failed: number(" failed") + number(" timed out") })
    }
}

/// Parses the count from `12 passed` or `12 passed (1 slow)`.
fn passed_of(summary: &str) -> usize {
    let before = summary.split_once(" passed").map_or("", |(before, _)| before);
    before.rsplit(' ').next().and_then(|number| number.parse().ok()).unwrap_or(0)
}

/// Parses time, name and success from a nextest line: `PASS [   2.043s] (346/868) scp-vm::images a_chunk`.
fn time_of(line: &str) -> Option<(f64, &str, bool)> {
    let (how, rest) = line.trim().split_once(" [")?;
    let (seconds, rest) = rest.split_once("s] ")?;
    let name = rest.split_once(") ").map_or(rest, |(_, name)| name);
    let is_end = matches!(how, "PASS" | "FAIL" | "TIMEOUT" | "SIGABRT" | "SIGKILL" | "SIGSEGV");
    is_end.then_some((seconds.trim().parse().ok()?, name, how == "PASS"))
}

fn took(seconds: f64, name: &str) {
    TIMES.lock().unwrap_or_else(PoisonError::into_inner).push((seconds, name.to_owned()));
}

pub fn slowest() -> String {
    let mut times = TIMES.lock().unwrap_or_else(PoisonError::into_inner).clone();
    times.sort_by(|(a, _), (b, _)| b.total_cmp(a));
    times.iter().take(SLOWEST).map(|(seconds, name)| time_line(*seconds, name)).collect()
}

pub fn time_line(seconds: f64, name: &str) -> String {
    format!("{seconds:9.1} s  {name}\n")
}

/// The error of a failed test runner, with its counts and the failed tests.
#[derive(Debug)]
pub struct Failed(pub Counts, Vec<Failure>);

/// A failed test with the start of its output. Failures are printed again at the end of the run, because CI
/// keeps only the end of a long log.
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

/// Runs a test runner, forwards its output, and counts the results.
pub fn run_counted(command: &mut Command) -> Result<Counts> {
    // Merge stdout and stderr, because the runners print their summaries to different streams.
    let (reader, writer) = std::io::pipe().context("a pipe cannot be made")?;
    let errors = writer.try_clone().context("a pipe cannot be shared")?;
    let mut child = command
        .stdin(Stdio::null())
        .stdout(writer)
        .stderr(errors)
        .spawn()
        .context("cargo cannot be started")?;

    // Drop the command's copies of the pipe's write end, or the reader would never see EOF.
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

            // Ignore the repetition of a failed test in the final summary.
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
        let line = "        PASS [   2.043s] (346/868) scp-vm::images a_chunk_that_rots";
        assert_eq!(time_of(line), Some((2.043, "scp-vm::images a_chunk_that_rots", true)));
        let failed = "        FAIL [   2.043s] (346/868) scp-vm::images a_chunk";
        assert_eq!(time_of(failed), Some((2.043, "scp-vm::images a_chunk", false)));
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
