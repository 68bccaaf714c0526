//! `cargo xtask fuzz`: fuzzes every decoder.
//!
//! The targets in tools/fuzz/ have cargo-fuzz's layout, so cargo-fuzz runs them too. This task builds them with the stable
//! compiler, which can run LLVM's coverage instrumentation pass. The address sanitizer needs a nightly compiler and is not
//! used: our crates deny unsafe code.

use std::{fs, path::PathBuf};

use anyhow::{Context, Result, bail};
use scp_acceptance::{
    cargo::{self, cargo},
    packages::{self, Step},
    progress,
};

/// The compiler flags of cargo-fuzz, without those that need a nightly compiler.
const RUSTFLAGS: &str = "-Cpasses=sancov-module \
    -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
    -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares \
    -Ccodegen-units=1 --cfg=fuzzing";

/// The target triple. It is passed explicitly, so that the flags apply to our crates and not to build scripts.
const TRIPLE: &str = "x86_64-unknown-linux-gnu";

/// Runs each fuzz target for `seconds`. The corpora are stored with the build output, and grow from run to
/// run. An input that crashes a target is saved in `fuzz/artifacts/TARGET/`, and reported.
pub fn fuzz(seconds: u64) -> Result<()> {
    packages::install(&[Step::Build, Step::Fuzz])?;
    let dir = cargo::target_dir()?.join("fuzz");
    progress!("compiling the fuzz targets");
    let mut build = cargo(&["build", "--target", TRIPLE, "--bins", "--target-dir"]);
    build.arg(&dir).current_dir(cargo::root().join("tools/fuzz")).env("RUSTFLAGS", RUSTFLAGS);
    cargo::run(&mut build)?;
    let mut failed = Vec::new();
    for name in targets()? {
        if let Err(error) = run_target(&name, &dir, seconds) {
            progress!("fuzzing {name}: {error:#}");
            failed.push(name);
        } else {
            progress!("fuzzed: {name}");
        }
    }
    match failed.is_empty() {
        true => Ok(()),
        false => bail!("fuzzing found something in: {}", failed.join(", ")),
    }
}

/// Names of the targets: the files in tools/fuzz/fuzz_targets.
fn targets() -> Result<Vec<String>> {
    let dir = cargo::root().join("tools/fuzz/fuzz_targets");
    let entries = fs::read_dir(&dir).with_context(|| format!("{} cannot be read", dir.display()))?;
    let names = entries.flatten().filter_map(|entry| entry.file_name().to_str().map(String::from));
    let mut names: Vec<_> = names.filter_map(|name| name.strip_suffix(".rs").map(String::from)).collect();
    names.sort();
    if names.is_empty() {
        bail!("{} holds no target", dir.display());
    }
    Ok(names)
}

fn run_target(name: &str, dir: &std::path::Path, seconds: u64) -> Result<()> {
    let corpus = dir.join("corpus").join(name);
    let artifacts = cargo::root().join("tools/fuzz/artifacts").join(name);
    for dir in [&corpus, &artifacts] {
        fs::create_dir_all(dir).with_context(|| format!("{} cannot be made", dir.display()))?;
    }
    let program: PathBuf = dir.join(TRIPLE).join("debug").join(name);
    let done = std::process::Command::new(&program)
        .arg(&corpus)
        .arg(format!("-max_total_time={seconds}"))
        .arg(format!("-artifact_prefix={}/", artifacts.display()))
        // Treat excessive time or memory for one small input as a failure too.
        .args(["-timeout=10", "-rss_limit_mb=1024", "-print_final_stats=1"])
        .output()
        .with_context(|| format!("{} cannot be started", program.display()))?;
    let said = String::from_utf8_lossy(&done.stderr);
    if !done.status.success() {
        let end: Vec<_> = said.lines().rev().take(20).collect();
        bail!("{}\n{}", done.status, end.into_iter().rev().collect::<Vec<_>>().join("\n"));
    }
    let executed = said.lines().find_map(|line| line.strip_prefix("stat::number_of_executed_units:"));
    progress!("{name}: {} inputs", executed.unwrap_or(" an unknown number of").trim());
    Ok(())
}
