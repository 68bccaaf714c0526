//! `cargo xtask verify`: checks the project's rules that can be automated. It changes no file that git tracks.
//!
//! Every check is a function from the source tree to findings, `path:line: what is wrong`. All checks run and all findings are
//! shown, so one run reports every problem.

mod docs;
mod examples;
mod idioms;
mod layers;
pub mod lints;
mod rust;
mod tidy;
mod tree;
mod unit;
mod words;

use anyhow::{Result, bail};
use scp_acceptance::{
    cargo::{self, cargo},
    packages::{self, Step},
    progress, web,
};

use tree::Tree;

pub use docs::story;

/// The problems found, each as `path:line: description`.
pub type Findings = Vec<String>;

type Check = (&'static str, fn(&Tree) -> Findings);

const CHECKS: &[Check] = &[
    ("function length", tidy::functions_are_short),
    ("tuple parameters", tidy::parameters_are_not_tuples),
    ("idioms", idioms::product_code_is_plain),
    ("file length", tidy::files_are_short),
    ("module docs", tidy::modules_begin_with_their_doc),
    ("unfinished code", tidy::nothing_is_unfinished),
    ("registry hosts", tidy::no_registry_is_named),
    ("purity", tidy::pure_crates_stay_pure),
    ("dead files", tidy::every_file_is_reached),
    ("glossary", words::words_are_standard),
    ("decisions", docs::decisions_are_numbered_and_whole),
    ("links", docs::links_lead_somewhere),
    ("invariants", docs::invariants_name_their_tests),
    ("documented commands", docs::documented_tasks_exist),
    ("examples", examples::sources_are_clean),
];

/// Runs all checks.
pub fn verify() -> Result<()> {
    let (sources, lints) = (sources(), lints::check());
    report(
        "lints",
        &lints.as_ref().err().map(|error| format!("{error:#}")).into_iter().collect::<Vec<_>>(),
        &mut Vec::new(),
    );
    sources.and(lints)
}

/// Runs all checks except clippy.
pub fn sources() -> Result<()> {
    packages::install(&[Step::Build, Step::Verify])?;
    let mut failed = Vec::new();
    let tree = Tree::read(cargo::root())?;
    for warning in tidy::files_that_grow(&tree) {
        progress!("warning: {warning}");
    }

    let metadata = cargo::metadata()?;
    // The console's checks take almost as long as all others, so they get the second core.
    let console = std::thread::spawn(|| web::run("check"));
    for (name, check) in CHECKS {
        report(name, &check(&tree), &mut failed);
    }
    report("layers", &layers::directions(&metadata), &mut failed);

    let unit = cargo::read(unit::PATH).and_then(|unit| unit::complaints(&unit));
    report("unit file", &unit.unwrap_or_else(|error| vec![format!("{error:#}")]), &mut failed);

    let format = cargo::run(&mut cargo(&["fmt", "--all", "--check"]));
    report("format", &problem(format, "fix it with `cargo xtask fix`"), &mut failed);

    let console = console.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    report("console", &problem(console, "some are fixed by `cargo xtask fix`"), &mut failed);
    if !failed.is_empty() {
        bail!("verify failed: {}", failed.join(", "));
    }

    Ok(())
}

fn problem(result: Result<()>, remedy: &str) -> Findings {
    result.err().map(|error| format!("{error:#}; {remedy}")).into_iter().collect()
}

fn report(name: &'static str, findings: &[String], failed: &mut Vec<&'static str>) {
    if findings.is_empty() {
        progress!("verified: {name}");
        return;
    }

    progress!("NOT as it should be: {name}");
    for finding in findings {
        eprintln!("    {finding}");
    }
    failed.push(name);
}

/// `cargo xtask fix`: fixes what can be fixed automatically.
pub fn fix() -> Result<()> {
    packages::install(&[Step::Build])?;
    cargo::run(&mut cargo(&[
        "clippy",
        "--quiet",
        "--fix",
        "--allow-dirty",
        "--allow-staged",
        "--workspace",
        "--all-targets",
    ]))?;
    cargo::run(&mut cargo(&["fmt", "--all"]))?;
    web::run("fix")
}
