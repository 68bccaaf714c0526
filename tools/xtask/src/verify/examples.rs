//! Checks the source of `examples/`, the script that builds their guest, the installer and the OpenStack tests, with each language's own checker.

use std::{path::PathBuf, process::Command};

use anyhow::Result;
use scp_acceptance::cargo;

use super::{Findings, tree::Tree};

const DIRECTORIES: [&str; 4] =
    ["debian/installer/", "examples/", "tools/acceptance/openstack/", "tools/acceptance/src/demo/pilots/"];
/// Path prefixes of tests that are linted, but need no type annotations.
const UNTYPED: [&str; 2] = ["debian/installer/test.py", "tools/acceptance/src/debian/"];
/// Path component of the third-party code that users install in the examples.
const VENDORED: &str = "/node_modules/";
const PYTHON_TOOLS: [&str; 2] = ["ruff==0.14.0", "mypy==1.18.2"];
/// Requirements file of the packages whose types mypy needs.
const REQUIREMENTS: &str = "examples/participate/requirements.txt";

pub fn sources_are_clean(tree: &Tree) -> Findings {
    let python = match python() {
        Ok(python) => python.to_string_lossy().into_owned(),
        Err(error) => return vec![format!("{REQUIREMENTS}:1: {error:#}")],
    };

    // With a cache, mypy needs a second instead of ten.
    let mypy_cache = format!("--cache-dir={python}-mypy");
    let checkers: [(&str, &[&str]); 5] = [
        (".php", &["php", "-l"]),
        (".js", &["node", "--check"]),
        (".sh", &["shellcheck"]),
        (".py", &[&python, "-m", "ruff", "check", "--no-cache", "--extend-select=B,I,S,UP"]),
        (".py", &[&python, "-m", "mypy", "--strict", &mypy_cache]),
    ];

    let mut findings = Findings::new();
    for path in tree.files.keys().chain(&tree.others) {
        if !DIRECTORIES.iter().chain(&UNTYPED).any(|dir| path.starts_with(dir)) || path.contains(VENDORED) {
            continue;
        }
        for (_, words) in checkers.iter().filter(|(ending, _)| path.ends_with(ending)) {
            if !(words.contains(&"mypy") && UNTYPED.iter().any(|test| path.starts_with(test))) {
                findings.extend(check(words, path));
            }
        }
    }
    findings
}

/// Returns the checker's output if it fails.
fn check(words: &[&str], path: &str) -> Option<String> {
    match Command::new(words[0]).args(&words[1..]).arg(path).current_dir(cargo::root()).output() {
        Ok(done) if done.status.success() => None,
        Ok(done) => {
            Some(format!("{path}:1: {}", String::from_utf8_lossy(&[done.stdout, done.stderr].concat())))
        }
        Err(error) => Some(format!("{path}:1: {} cannot be started: {error}", words[0])),
    }
}

/// The interpreter of a cached virtual environment with the tools and the requirements.
fn python() -> Result<PathBuf> {
    let requirements = format!("{}\n{}", PYTHON_TOOLS.join("\n"), cargo::read(REQUIREMENTS)?);
    scp_acceptance::python::environment("example-linters", &requirements)
}
