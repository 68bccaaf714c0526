//! Tests the OpenAPI document as a client developer uses it: a validator checks it, a generator builds a client from it, and
//! that client runs against a real city.
//!
//! ```text
//! scpd on one server ─▶ openapi.json ─▶ openapi-spec-validator
//!        ▲                     └──────▶ openapi-python-client ─▶ a Python package ─┐
//!        └──────────────── creates, lists and deletes, with an API token ──────────┘
//! ```

use std::{fs, path::PathBuf, process::Command, time::Duration};

use anyhow::{Context, Result, bail};
use scp_servers::{Options, Server, Servers, output, run, wait_until};

use crate::{
    cargo::{self, Binaries},
    guest,
    packages::{self, Step},
    progress,
};

/// What checks and generates, in the versions that are known to run with the Python of Debian 12.
const TOOLS: [&str; 2] = ["openapi-spec-validator==0.9.0", "openapi-python-client==0.29.1"];
const CHECK: &str = include_str!("check.py");
/// Generous: a city of one server is there within seconds.
const SOON: Duration = Duration::from_secs(60);

/// Runs all of it.
pub fn check() -> Result<()> {
    packages::install(&[Step::OpenApi, Step::Servers])?;
    let binaries = cargo::build_binaries()?;
    let python = python()?;
    let mut servers = Servers::build(&Options { count: 1, libvirt: false })?;
    let server = servers.get("n1")?;
    let checked = begin(server, &binaries).and_then(|()| with_client(server, &binaries, &python));
    if checked.is_err() {
        let log = fs::read_to_string(server.disks().join("scpd.log")).unwrap_or_default();
        eprintln!("--- the log of scpd\n{log}");
    }
    servers.end()?;
    checked
}

/// The interpreter of a virtual environment that has the tools; made once.
fn python() -> Result<PathBuf> {
    let name = format!("openapi-{}", TOOLS.join("-").replace("==", "-"));
    let dir = guest::cache_dir()?.join(name);
    let python = dir.join("bin/python");
    // Written last: an installation that was broken off is recreated.
    let whole = dir.join("whole");
    if whole.exists() {
        return Ok(python);
    }
    progress!("installing {} (once)", TOOLS.join(" and "));
    run(Command::new("python3").args(["-m", "venv", "--clear"]).arg(&dir))?;
    let pip = ["-m", "pip", "install", "--quiet", "--disable-pip-version-check"];
    run(Command::new(&python).args(pip).args(TOOLS))?;
    fs::write(&whole, "").with_context(|| format!("{} cannot be written", whole.display()))?;
    Ok(python)
}

/// A city of one server, which runs no VMs.
fn begin(server: &mut Server, binaries: &Binaries) -> Result<()> {
    server.start()?;
    let mut scpd = server.command(&binaries.scpd)?;
    scpd.args(["--listen", ADDRESS, "--name", "n1", "--accelerator", "none"]);
    server.spawn("scpd", &mut scpd)?;
    let socket = server.path("/run/scp/scpd.sock")?;
    wait_until(SOON, || socket.exists().then_some(())).context("scpd does not come up")?;
    scpctl(server, binaries, &["init", "--city", "tavira", "--country", "PT"]).map(drop)
}

const ADDRESS: &str = "10.77.0.11";

fn scpctl(server: &Server, binaries: &Binaries, words: &[&str]) -> Result<String> {
    let mut command = server.command(&binaries.scpctl)?;
    output(command.args(words).env("SCP_CONFIG", "/run/scpctl.toml"))
}

fn with_client(server: &Server, binaries: &Binaries, python: &PathBuf) -> Result<()> {
    // There are none until the first server has found that it is alone, and raises the level.
    let token = wait_until(SOON, || {
        let words = ["token", "create", "generated", "--user", "admin", "--project", "default"];
        scpctl(server, binaries, &words).ok()
    });
    let token = token.context("no API token is made")?;
    let authority = scpctl(server, binaries, &["context", "show", "--ca"])?;
    let dir = server.path("/run/openapi")?;
    fs::create_dir_all(&dir).with_context(|| format!("{} cannot be made", dir.display()))?;
    for (name, text) in [("check.py", CHECK), ("city.pem", &authority)] {
        fs::write(dir.join(name), text).with_context(|| format!("{name} cannot be written"))?;
    }
    let mut check = server.command(python)?;
    check.args(["/run/openapi/check.py", &format!("https://{ADDRESS}:8443"), "/run/openapi"]);
    let said = output(check.env("SCP_TOKEN", token.trim()))?;
    said.lines().for_each(|line| progress!("{line}"));
    if !said.contains("the generated client") {
        bail!("the check ended without having used a client");
    }
    Ok(())
}
