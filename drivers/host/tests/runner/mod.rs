//! A test runner with the arguments that cargo and nextest use, for test programs that a driver also starts as its own
//! processes. Each test runs in a new process.

use std::process::{Command, ExitCode};

/// The environment variable that tells a child process which test to run.
const INSIDE: &str = "SCP_TEST_INSIDE";

#[derive(Clone, Copy)]
pub struct Test {
    pub name: &'static str,
    /// The test counts as ignored: it takes long, or fetches from a registry.
    pub is_nightly: bool,
    pub run: fn(),
}

/// Lists or runs the selected tests. Each runs under `unshare` with the options in `namespaces`, where the shell `script`
/// starts it as `"$0"`.
pub fn run(tests: &[Test], arguments: &[String], namespaces: &str, script: &str) -> ExitCode {
    if let Ok(name) = std::env::var(INSIDE) {
        (tests.iter().find(|test| test.name == name).unwrap().run)();
        return ExitCode::SUCCESS;
    }

    let passes = |test: &Test| {
        let mut command = Command::new("unshare");
        command.args(namespaces.split(' ')).args(["sh", "-c", script]);
        command.arg(std::env::current_exe().unwrap()).env(INSIDE, test.name).status().unwrap().success()
    };

    let has = |flag: &str| arguments.iter().any(|it| it == flag);
    let filters: Vec<&String> =
        arguments.iter().filter(|it| !it.starts_with('-') && *it != "terse").collect();
    let fits = |name: &str, filter: &str| if has("--exact") { name == filter } else { name.contains(filter) };
    let named = tests
        .iter()
        .filter(|test| filters.is_empty() || filters.iter().any(|filter| fits(test.name, filter)));

    let (mut passed, mut failed) = (0, 0);
    for test in named.filter(|test| test.is_nightly || !has("--ignored")) {
        if has("--list") {
            println!("{}: test", test.name);
        } else if test.is_nightly && !has("--ignored") && !has("--include-ignored") {
            println!("test {} ... ignored, nightly", test.name);
        } else if passes(test) {
            println!("test {} ... ok", test.name);
            passed += 1;
        } else {
            println!("test {} ... FAILED", test.name);
            failed += 1;
        }
    }

    if !has("--list") {
        println!("test result: {passed} passed; {failed} failed");
    }

    if failed == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
