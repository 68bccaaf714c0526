//! `cargo xtask fuzz`: fuzzes the targets of `tools/fuzz`, one on each core.
//!
//! The stable compiler can run LLVM's coverage pass, which `tools/fuzz/rustc.sh` adds to our own crates. The address
//! sanitizer needs a nightly compiler and is not used: our crates deny unsafe code.

use std::{
    fs::{self, File},
    path::PathBuf,
    process::Command,
    sync::Mutex,
    thread,
};

use anyhow::{Context, Result, bail};
use scp_acceptance::{
    cargo::{self, cargo},
    packages::{self, Step},
    progress,
};

/// How many lines of a failed target's log are shown.
const SHOWN_LINES: usize = 20;

/// Runs the named targets, or all, for `seconds` each. A target's corpus, its log and the inputs that made it fail are in
/// `fuzz/TARGET` of the build output. The corpus grows from run to run.
pub fn fuzz(seconds: u64, names: &[String]) -> Result<()> {
    let fuzzer = Fuzzer::build()?;
    let all = fuzzer.prepare()?;
    if let Some(unknown) = names.iter().find(|name| !all.contains(name)) {
        bail!("there is no fuzz target {unknown}; there are: {}", all.join(", "));
    }

    let waiting = Mutex::new(if names.is_empty() { all.iter() } else { names.iter() });
    let next = || waiting.lock().expect("no thread panics with the lock").next();
    let failed = Mutex::new(Vec::new());
    let work = || {
        while let Some(name) = next() {
            if let Err(error) = fuzzer.run(name, seconds) {
                progress!("fuzzing {name}: {error:#}");
                failed.lock().expect("no thread panics with the lock").push(name.as_str());
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });

    let failed = failed.lock().expect("no thread panics with the lock").join(", ");
    match failed.is_empty() {
        true => Ok(()),
        false => bail!("fuzzing found something in: {failed}"),
    }
}

struct Fuzzer {
    program: PathBuf,
    dir: PathBuf,
}

impl Fuzzer {
    fn build() -> Result<Self> {
        packages::install(&[Step::Build, Step::Fuzz])?;
        progress!("compiling the fuzz targets");
        // Select the whole workspace, so that the third-party crates have the features with which the tests built them.
        let mut build = cargo(&["build", "--locked", "--workspace", "--example", "libfuzzer"]);
        build.args(["--features", "scp-fuzz/libfuzzer"]);
        cargo::run(build.env("RUSTC_WORKSPACE_WRAPPER", cargo::root().join("tools/fuzz/rustc.sh")))?;

        let output = cargo::target_dir()?;
        Ok(Self { program: output.join("debug/examples/libfuzzer"), dir: output.join("fuzz") })
    }

    /// Writes the seeds and dictionaries, and returns the names of all targets.
    fn prepare(&self) -> Result<Vec<String>> {
        let names = scp_servers::output(Command::new(&self.program).env("SCP_FUZZ_PREPARE", &self.dir))?;
        Ok(names.lines().map(str::to_owned).collect())
    }

    fn run(&self, name: &str, seconds: u64) -> Result<()> {
        let dir = self.dir.join(name);
        let log = dir.join("log");
        let status = Command::new(&self.program)
            .current_dir(&dir)
            .env("SCP_FUZZ_TARGET", name)
            .args(["corpus", "-dict=dictionary", "-print_final_stats=1"])
            .arg(format!("-max_total_time={seconds}"))
            // Treat excessive time or memory for one small input as a failure too.
            .args(["-timeout=30", "-rss_limit_mb=2048"])
            .stderr(File::create(&log).with_context(|| format!("{} cannot be written", log.display()))?)
            .status()
            .with_context(|| format!("{} cannot be started", self.program.display()))?;

        let said = String::from_utf8_lossy(&fs::read(&log)?).into_owned();
        let lines: Vec<&str> = said.lines().collect();
        if !status.success() {
            let panic = lines.iter().position(|line| line.contains("panicked at"));
            let shown = &lines[panic.unwrap_or(lines.len().saturating_sub(SHOWN_LINES))..];
            let shown = shown[..shown.len().min(SHOWN_LINES)].join("\n");
            let repeat = format!("SCP_FUZZ_TARGET={name} {} {}/*-*", self.program.display(), dir.display());
            bail!("{status}\n{shown}\nTo repeat it: {repeat}");
        }

        // libFuzzer's last line of progress has the number of inputs and the coverage.
        let summary = lines.iter().rfind(|line| line.contains("DONE")).copied().unwrap_or_default();
        progress!("fuzzed {name}: {}", summary.trim_start_matches('#').replace("\tDONE  ", " inputs,"));
        Ok(())
    }
}
