//! `cargo xtask release`: the binaries as a server gets them. `cargo xtask sim`: the simulator for many seeds.
//! `cargo xtask train`: the profiles that `scpd` and the simulator are built by.
//!
//! Which ways a program takes most is measured by `train`, of `scpd` under the load of the benchmark beside etcd: the
//! compiler then lays the code out for it (profile-guided optimization, docs/decisions/0024). Without a profile the program is
//! as right as ever, and slower.
//!
//! # Caveats
//! - A function is found in the profile by its symbol, which depends on the compiler, the versions of all
//!   dependencies, the target and the settings of Cargo's profile. With others it counts as if there were none.

use std::{
    ffi::OsString,
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    ops::Range,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};

use crate::{
    bench,
    cargo::{self, Binaries, cargo},
    packages::{self, Step},
    progress,
};

/// What servers are. Named even where it is the host's own: it is in the symbols.
const TARGET: &str = "x86_64-unknown-linux-gnu";
const SCPD: Trained =
    Trained { package: "scp-node", binary: "scpd", settings: "release", features: "", flags: &[] };
/// A city is played on one thread, and all that is atomic for other threads' sake costs a fifth of its time.
/// What is simulated must therefore not begin another: `scp_raft::disk::Place` tells it.
const SIM: Trained = Trained {
    package: "scp-sim",
    binary: "scp-sim",
    settings: "sim",
    features: "silent",
    flags: &["-Cpasses=lower-atomic"],
};
/// Measures of the benchmark `kv` whose load is the training.
const LOAD: &str = "writes_1,writes_64,writes_1000,reads_1000,http_writes_1000";
/// Seeds that the simulator is trained with.
const SEEDS: Range<u64> = 0..80;
/// Reads what rustc's programs write about themselves: of its own version or the one before.
const MERGE: &str = "llvm-profdata-19";

/// A program that is built by a profile.
struct Trained {
    package: &'static str,
    binary: &'static str,
    /// Of Cargo: in the symbols, too.
    settings: &'static str,
    /// Beside the package's default ones: in the symbols, too.
    features: &'static str,
    /// Of the compiler, beside what is said of the profile.
    flags: &'static [&'static str],
}

impl Trained {
    /// Beside what is built: it belongs to this machine's compiler.
    fn profile(&self) -> Result<PathBuf> {
        let dir = cargo::target_dir()?.join("profiles");
        fs::create_dir_all(&dir).with_context(|| format!("{} cannot be made", dir.display()))?;
        Ok(dir.join(self.binary).with_extension("profdata"))
    }

    /// By which compiler, and which dependencies, the profile was made.
    fn made_with(&self) -> Result<PathBuf> {
        Ok(self.profile()?.with_extension("made-with"))
    }

    /// Cargo looks at flags, not at what the file holds, and would link what was compiled by different profiles.
    fn by_profile(&self) -> Result<OsString> {
        if fs::read_to_string(self.made_with()?).ok() != Some(made_with()?) {
            progress!(
                "{} is built without a profile, which `cargo xtask train` makes: it is slower than it can be",
                self.binary
            );
            return Ok(OsString::new());
        }
        let profile = self.profile()?;
        let held = fs::read(&profile).with_context(|| format!("{} cannot be read", profile.display()))?;
        let mut hasher = DefaultHasher::new();
        held.hash(&mut hasher);
        let mut flags = flag("-Cprofile-use=", &profile);
        flags.push(format!("\x1f--cfg=profile_{:016x}", hasher.finish()));
        Ok(flags)
    }

    fn build(&self) -> Result<PathBuf> {
        self.compile(&self.by_profile()?)
    }

    /// By itself: with another program it would share the features of its dependencies, which are in the symbols, too.
    fn compile(&self, flags: &OsString) -> Result<PathBuf> {
        let Self { package, binary, settings, features, .. } = self;
        let flags = self.flags.iter().fold(flags.clone(), |mut all, flag| {
            if !all.is_empty() {
                all.push("\x1f");
            }
            all.push(flag);
            all
        });
        let of = ["--package", package, "--bin", binary, "--features", features];
        let built = ["build", "--locked", "--profile", settings, "--target", TARGET];
        cargo::run(cargo(&built).args(of).env("CARGO_ENCODED_RUSTFLAGS", flags))?;
        Ok(cargo::target_dir()?.join(TARGET).join(settings).join(binary))
    }

    /// Measures anew which ways it takes, while `load` is on it.
    fn train(&self, load: impl FnOnce(&Path) -> Result<()>) -> Result<()> {
        let seen = cargo::target_dir()?.join("training");
        if seen.exists() {
            fs::remove_dir_all(&seen).with_context(|| format!("{} cannot be removed", seen.display()))?;
        }
        let program = self.compile(&flag("-Cprofile-generate=", &seen))?;
        load(&program)?;
        let mut merge = Command::new(MERGE);
        cargo::run(merge.args(["merge", "--sparse", "-o"]).arg(self.profile()?).arg(&seen))?;
        fs::write(self.made_with()?, made_with()?)?;
        progress!("{} is new", self.profile()?.display());
        Ok(())
    }
}

/// Builds both binaries and says where they are.
pub fn release() -> Result<()> {
    let Binaries { scpd, scpctl } = build()?;
    println!("{}\n{}", scpd.display(), scpctl.display());
    Ok(())
}

/// Builds both as they are shipped.
pub fn build() -> Result<Binaries> {
    packages::install(&[Step::Build])?;
    let scpd = scpd()?;
    let scpctl = Trained { package: "scp-cli", binary: "scpctl", ..SCPD }.compile(&SCPD.by_profile()?)?;
    Ok(Binaries { scpd, scpctl })
}

/// Compiles `scpd` as it is shipped.
pub fn scpd() -> Result<PathBuf> {
    SCPD.build()
}

/// Runs the simulator, with these words.
pub fn sim(words: &[String]) -> Result<()> {
    packages::install(&[Step::Build])?;
    let status = Command::new(SIM.build()?).args(words).status().context("the simulator does not start")?;
    ensure!(status.success(), "the simulator found something ({status})");
    Ok(())
}

/// Makes the profile of `scpd` anew.
pub fn train_scpd() -> Result<()> {
    packages::install(&[Step::Build, Step::BesideEtcd, Step::Train])?;
    SCPD.train(|scpd| {
        progress!("training: {LOAD}");
        let quickly = [("SCP_BENCH_ONLY", LOAD.as_ref()), ("SCP_BENCH_QUICK", "1".as_ref())];
        bench::run(("scp-bench", "kv"), &[&quickly[..], &[("SCP_BENCH_SCPD", scpd.as_os_str())]].concat())?;
        Ok(())
    })
}

/// Makes the profile of the simulator anew.
pub fn train_sim() -> Result<()> {
    packages::install(&[Step::Build, Step::Train])?;
    // One by one: of many, the processes end without writing down what they saw.
    let play = |sim: &Path, seed: u64| cargo::run(Command::new(sim).args(["--seed", &seed.to_string()]));
    SIM.train(|sim| SEEDS.into_iter().try_for_each(|seed| play(sim, seed)))
}

fn flag(name: &str, path: &Path) -> OsString {
    let mut flag = OsString::from(name);
    flag.push(path);
    flag
}

fn made_with() -> Result<String> {
    let rustc = std::env::var_os("RUSTC").unwrap_or_else(|| "rustc".into());
    let compiler = scp_servers::output(Command::new(rustc).arg("--version"))?;
    let mut dependencies = DefaultHasher::new();
    // What comes from a registry has a checksum; which of our own packages uses it changes no symbol.
    let lock = cargo::read("Cargo.lock")?;
    lock.lines().filter(|line| line.starts_with("checksum")).for_each(|line| line.hash(&mut dependencies));
    Ok(format!("{}\nCargo.lock {:016x}\n", compiler.trim(), dependencies.finish()))
}
