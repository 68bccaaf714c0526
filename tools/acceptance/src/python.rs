//! Python virtual environments with third-party tools, cached outside the repository.

use std::{fs, path::PathBuf, process::Command};

use anyhow::Result;
use scp_servers::run;

use crate::{guest, progress};

/// The interpreter of the environment `name`, which is recreated if it was made for other `requirements` (one on each line).
pub fn environment(name: &str, requirements: &str) -> Result<PathBuf> {
    let dir = guest::cache_dir()?.join(name);
    let (python, installed) = (dir.join("bin/python"), dir.join("installed.txt"));
    if fs::read_to_string(&installed).ok().as_deref() != Some(requirements) {
        progress!("installing {} (once)", requirements.trim().replace('\n', ", "));
        run(Command::new("python3").args(["-m", "venv", "--clear"]).arg(&dir))?;
        // Skip precompiling: most modules are never imported, and the others are compiled on first use.
        let pip = ["-m", "pip", "install", "--quiet", "--no-compile"];
        run(Command::new(&python).args(pip).args(requirements.lines()))?;
        fs::write(&installed, requirements)?;
    }

    Ok(python)
}
