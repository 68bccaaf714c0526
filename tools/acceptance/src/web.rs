//! The web console's own tools: its type checker and linter, and the scripts that drive Chromium.

use std::{fs, path::PathBuf, process::Command, time::SystemTime};

use anyhow::{Context, Result};

use crate::{cargo, progress};

pub fn dir() -> PathBuf {
    cargo::root().join("web")
}

/// Installs the lock file's packages into `web/node_modules`, which git ignores, unless they are there.
pub fn install() -> Result<()> {
    let lock = cargo::read("web/package-lock.json")?;
    // Keep the marker inside `node_modules`, which `npm ci` deletes first, so that an interrupted installation is repeated.
    let installed = dir().join("node_modules/.installed-lock");
    if fs::read_to_string(&installed).is_ok_and(|text| text == lock) {
        return Ok(());
    }

    progress!("installing the console's tools with npm");
    npm(&["ci", "--include=dev", "--ignore-scripts", "--prefer-offline"])?;
    fs::write(&installed, lock).with_context(|| format!("{} cannot be written", installed.display()))
}

/// Makes the next debug build embed the current manual, whose pages such a build does not watch.
pub fn refresh_manual() -> Result<()> {
    let watched = dir().join("manual.mjs");
    let touched = fs::File::open(&watched).and_then(|file| file.set_modified(SystemTime::now()));
    touched.with_context(|| format!("{} cannot be touched", watched.display()))
}

/// Runs a script of `web/package.json`.
pub fn run(script: &str) -> Result<()> {
    install().and_then(|()| npm(&["run", "--silent", script]))
}

fn npm(words: &[&str]) -> Result<()> {
    cargo::run(Command::new("npm").args(words).current_dir(dir()))
}
