//! `cargo xtask package`: builds `scpd` and `scpctl` as Debian packages.
//!
//! Debian's own tools build the packages from `debian/` and from prebuilt binaries, manual pages and shell completions.

use std::{
    ffi::OsString,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};
use scp_acceptance::{
    cargo::{self, Binaries},
    debian::installer,
    packages::{self, Step},
    progress,
};
use scp_servers::output;

/// The file name of each completion script, and its shell.
const COMPLETIONS: [(&str, &str); 3] = [("scpctl", "bash"), ("_scpctl", "zsh"), ("scpctl.fish", "fish")];

/// Builds the packages and prints their paths. `is_quick` uses the tests' binaries, which are slower but build in minutes.
pub fn package(is_quick: bool) -> Result<()> {
    for package in build(is_quick)? {
        println!("{}", package.display());
    }
    Ok(())
}

/// `cargo xtask iso`: builds the packages and an installation medium with them, and prints the medium's path.
pub fn iso(is_quick: bool) -> Result<()> {
    println!("{}", installer::iso(&build(is_quick)?)?.display());
    Ok(())
}

/// Builds both packages, and returns their paths, `scpctl` first.
fn build(is_quick: bool) -> Result<[PathBuf; 2]> {
    packages::install(&[Step::Build, Step::Package])?;
    if is_quick {
        scp_acceptance::web::refresh_manual()?;
    }
    let binaries = if is_quick { cargo::build_binaries()? } else { cargo::build_release()? };
    let dir = cargo::target_dir()?.join("package");
    let source = dir.join("scp");

    if dir.exists() {
        fs::remove_dir_all(&dir).with_context(|| format!("{} cannot be removed", dir.display()))?;
    }
    lay_out(&source, &binaries)?;

    let version = version()?;
    let changelog = changelog(&version)?;
    fs::write(source.join("debian/changelog"), changelog).context("the changelog cannot be written")?;
    progress!("packing {version}");

    let mut pack = Command::new("dpkg-buildpackage");
    if is_quick {
        // zstd gives larger packages than xz, but packs and unpacks much faster.
        pack.env("DPKG_DEB_COMPRESSOR_TYPE", "zstd");
    }
    cargo::run(pack.args(["--build=binary", "--no-sign"]).current_dir(&source))?;
    Ok(["scpctl", "scpd"].map(|name| dir.join(format!("{name}_{version}_amd64.deb"))))
}

/// Prepares the source directory: `debian/` with the systemd unit, and the built files.
fn lay_out(source: &Path, binaries: &Binaries) -> Result<()> {
    let built = source.join("built");
    let [completions, manual] = ["completions", "manual"].map(|name| built.join(name));
    for dir in [&completions, &manual] {
        fs::create_dir_all(dir).with_context(|| format!("{} cannot be made", dir.display()))?;
    }
    cargo::run(Command::new("cp").arg("-r").arg(cargo::root().join("debian")).arg(source))?;

    let copies = [
        (cargo::root().join("node/scpd.service"), source.join("debian/scpd.service")),
        (binaries.scpd.clone(), built.join("scpd")),
        (binaries.scpctl.clone(), built.join("scpctl")),
    ];

    for (from, to) in copies {
        fs::copy(&from, to).with_context(|| format!("{} cannot be copied", from.display()))?;
    }

    for (file, shell) in COMPLETIONS {
        let script = output(Command::new(&binaries.scpctl).args(["completions", shell]))?;
        fs::write(completions.join(file), script).with_context(|| format!("{file} cannot be written"))?;
    }
    cargo::run(Command::new(&binaries.scpctl).arg("manual").arg(&manual))?;

    let licenses = output(Command::new(&binaries.scpd).arg("licenses"))?;
    fs::write(built.join("console-licenses.txt"), licenses)
        .context("the licence notices cannot be written")?;

    let page = output(Command::new(&binaries.scpd).arg("manual"))?;
    fs::write(manual.join("scpd.8"), page).context("the manual page cannot be written")
}

/// Returns the package version. It rises with each commit, so that newer packages replace older ones.
fn version() -> Result<String> {
    let release = env!("CARGO_PKG_VERSION");
    Ok(format!("{release}+{}", of_commit("%cd", &["--date=format-local:%Y%m%d.%H%M"])?))
}

fn changelog(version: &str) -> Result<String> {
    let (subject, date) = (of_commit("%s", &[])?, of_commit("%cD", &[])?);
    Ok(format!(
        "scp ({version}) bookworm; urgency=medium\n\n  * {subject}\n\n -- Storm Cloud Platform <root@localhost>  {date}\n"
    ))
}

fn of_commit(format: &str, further: &[&str]) -> Result<String> {
    let mut log = Command::new("git");
    log.current_dir(cargo::root()).env("TZ", "UTC").args(["log", "-1"]).args(further);
    let mut of = OsString::from("--format=");
    of.push(format);
    Ok(output(log.arg(of))?.trim().to_owned())
}

/// Builds the packages for emulated servers. They contain release binaries unless `SCP_BINARIES` names
/// others, because unoptimised binaries hit their own timeouts under emulation.
pub fn for_emulation() -> Result<[PathBuf; 2]> {
    build(std::env::var_os("SCP_BINARIES").is_some())
}
