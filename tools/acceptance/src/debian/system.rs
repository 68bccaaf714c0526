//! Directories with Debian, as the operating systems of [`scp_servers`]' servers.

use std::{
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    path::PathBuf,
    process::Command,
};

use anyhow::{Context, Result};
use scp_servers::run;

use crate::{
    guest,
    packages::{self, Step},
    progress,
};

/// What tests and demos use on a server beside the packages of [`Step::Servers`].
const TOOLS: &str = "binutils,ca-certificates,jq,kmod,libnss-myhostname,openssl,python3-venv";
/// What the CLI test tables also use on a server, beside the packages of [`Step::Runtimes`].
const TABLE_TOOLS: [&str; 3] = ["cpio", "mtools", "xorriso"];

/// Returns a directory with Debian 13 and everything that the CLI test tables use on a server.
pub fn debian_13_for_tables() -> Result<PathBuf> {
    packages::install(&[Step::Debian])?;
    directory_with("trixie", &[packages::names(Step::Runtimes), TABLE_TOOLS.to_vec()].concat())
}

/// Returns a directory with a Debian system, built once for each suite and list of packages. The system
/// starts no service, and its apt uses the test servers' mirror.
pub fn directory(suite: &str) -> Result<PathBuf> {
    directory_with(suite, &[])
}

fn directory_with(suite: &str, further_packages: &[&'static str]) -> Result<PathBuf> {
    let names = [packages::names(Step::Servers), further_packages.to_vec()].concat();
    let included = format!("--include={},{TOOLS}", names.join(","));
    let mut hasher = DefaultHasher::new();
    (include_str!("system.rs"), &included).hash(&mut hasher);

    let all = guest::cache_dir()?.join(format!("system-{suite}"));
    let dir = all.join(format!("{:016x}", hasher.finish()));
    if dir.exists() {
        return Ok(dir);
    }

    progress!("installing Debian {suite} in {}", dir.display());
    if all.exists() {
        fs::remove_dir_all(&all).context("an earlier system cannot be removed")?;
    }

    let (unfinished, mirror) = (all.join("unfinished"), scp_servers::mirror::URL);
    fs::create_dir_all(&unfinished).context("the system's directory cannot be created")?;

    let mut install = Command::new("unshare");
    install.args([
        "--mount",
        "mmdebstrap",
        "--mode=root",
        "--variant=minbase",
        "--format=directory",
        &included,
    ]);

    install.args(["--dpkgopt=force-unsafe-io", "--dpkgopt=path-exclude=/usr/share/doc/*"]);
    install.arg(format!(
        "--customize-hook=cd \"$1\" && printf 'deb {mirror} {suite} main\\ndeb {mirror}-security {suite}-security main\\n' \
         >etc/apt/sources.list && echo '127.0.0.1 localhost' >etc/hosts"
    ));
    run(install.arg(suite).arg(&unfinished))?;

    let policy = "printf '#!/bin/sh\\nexit 101\\n' >usr/sbin/policy-rc.d && chmod +x usr/sbin/policy-rc.d";
    run(Command::new("sh").current_dir(&unfinished).args(["-c", policy]))?;
    fs::rename(&unfinished, &dir).context("the system cannot be put in place")?;
    Ok(dir)
}
