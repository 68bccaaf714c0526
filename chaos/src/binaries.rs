//! Locates the default `scpd` binary under test: the one in this program's directory.
//!
//! When cargo started this program, `scpd` is built first, so it exists on a fresh checkout and is never outdated.

use std::{
    ffi::{OsStr, OsString},
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context, Result, bail};

/// Returns this program's directory, which holds `scpd`.
pub fn beside_us() -> Result<PathBuf> {
    let own = std::env::current_exe().context("this program does not know where it lies")?;
    let dir = own.parent().context("a program lies in a directory")?;
    let order = order(dir);
    if let Some(cargo) = std::env::var_os("CARGO") {
        build(&cargo, &order, dir.parent().context("a profile has a directory")?)?;
    }

    if !dir.join("scpd").exists() {
        let order = order.join(" ");
        bail!("there is no scpd in {}: build it with `cargo {order}`, or name --binaries DIR", dir.display());
    }

    Ok(dir.into())
}

fn build(cargo: &OsStr, order: &[&str], target: &Path) -> Result<()> {
    let mut command = Command::new(cargo);
    // Pass the target directory explicitly, because the nested cargo does not inherit the outer cargo's `--target-dir`.
    command.args(order).arg("--target-dir").arg(target).current_dir(env!("CARGO_MANIFEST_DIR"));

    // Remove the environment variables that cargo set for this package. Build scripts rerun when those
    // change, which would recompile the TLS library each time.
    let ours = |name: &OsString| {
        let name = name.to_string_lossy();
        name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_")
    };
    for (name, _) in std::env::vars_os().filter(|(name, _)| ours(name)) {
        command.env_remove(name);
    }

    let status = command.stdin(Stdio::null()).stdout(std::io::stderr()).status();
    match status.context("cargo cannot be started")? {
        status if status.success() => Ok(()),
        status => bail!("`cargo {}` failed ({status})", order.join(" ")),
    }
}

/// Cargo's arguments for building `scpd` with the profile of the output directory `dir`.
fn order(dir: &Path) -> Vec<&str> {
    let mut order = vec!["build", "--package", "scp-daemon", "--bin", "scpd"];
    match dir.file_name().and_then(|name| name.to_str()) {
        // `debug` is the output directory of cargo's default profile, `dev`, which needs no argument.
        Some("debug") | None => {}
        Some(profile) => order.extend(["--profile", profile]),
    }
    order
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scpd_is_built_with_the_profile_of_this_program() {
        assert_eq!(order(Path::new("/target/debug")).join(" "), "build --package scp-daemon --bin scpd");
        assert!(order(Path::new("/target/release")).ends_with(&["--profile", "release"]));
    }
}
