//! `cargo xtask iso` and `cargo xtask nightly installer`: runs the scripts that build and test the installation medium.
//!
//! The installer is in `debian/installer/`, and its scenario in `installer.py` beside this file.

use std::{path::PathBuf, process::Command};

use anyhow::Result;

use crate::{
    cargo, guest,
    packages::{self, Step},
    web,
};

/// Builds the ISO with these packages of the platform, and returns its path.
pub fn iso(debs: &[PathBuf]) -> Result<PathBuf> {
    packages::install(&[Step::Iso])?;
    let iso = cargo::target_dir()?.join("scp.iso");
    let mut build = Command::new(cargo::root().join("debian/installer/build.sh"));
    cargo::run(build.arg(guest::cache_dir()?.join("iso")).arg(&iso).args(debs))?;
    Ok(iso)
}

/// Installs two emulated servers, and uses them as a city. After a failure their disks remain, so that stages can be repeated.
pub fn check(debs: &[PathBuf]) -> Result<()> {
    packages::install(&[Step::Browser, Step::Servers])?;
    web::install()?;
    let mut scenario = Command::new(cargo::root().join("tools/acceptance/src/debian/installer.py"));
    cargo::run(scenario.arg(iso(debs)?).arg(cargo::target_dir()?.join("installer")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_installer_validates_answers_and_generates_network_files() {
        let tests = cargo::root().join("debian/installer/test.py");
        cargo::run(Command::new("python3").arg("-B").arg(tests)).expect("the installer's tests pass");
    }
}
