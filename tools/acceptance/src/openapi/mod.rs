//! Tests the OpenAPI document as a client developer uses it: a validator checks it, a generator builds a client from it, and
//! that client runs against a real city.
//!
//! ```text
//! scpd on one server ─▶ openapi.json ─▶ openapi-spec-validator
//!        ▲                     └──────▶ openapi-python-client ─▶ a Python package ─┐
//!        └──────────────── creates, lists and deletes, with an API token ──────────┘
//! ```

use std::path::Path;

use anyhow::{Result, bail};
use scp_servers::{City, Options, output};

use crate::{
    cargo,
    packages::{self, Step},
    progress,
};

/// The validator and the client generator, in versions known to run with Debian 12's Python.
const TOOLS: [&str; 2] = ["openapi-spec-validator==0.9.0", "openapi-python-client==0.29.1"];
const CHECK: &str = include_str!("check.py");

/// Validates the document, generates a client, and runs it against a city.
pub fn check() -> Result<()> {
    packages::install(&[Step::OpenApi, Step::Servers])?;
    let binaries = cargo::build_binaries()?;
    let python = crate::python::environment("openapi", &TOOLS.join("\n"))?;
    City::build(&binaries, &Options { count: 1, libvirt: false })?.run(|city| with_client(city, &python))
}

fn with_client(city: &mut City, python: &Path) -> Result<()> {
    city.set_flags("n1", "--accelerator none")?;
    city.start("n1")?;
    city.init("n1", "tavira", "PT")?;

    // Retry, because API tokens are unavailable until the new city has raised its format level.
    let token =
        city.scpctl_soon("n1", &["token", "create", "generated", "--user", "admin", "--project", "default"])?;
    city.write("city.pem", city.scpctl("n1", &["context", "show", "--ca"])?)?;
    city.write("check.py", CHECK)?;

    let (server, dir) = (city.server("n1")?, city.share());
    let mut check = server.command(python)?;
    check.arg(dir.join("check.py")).arg(format!("https://{}:8443", server.address)).arg(dir);

    let said = output(check.env("SCP_TOKEN", token.trim()))?;
    said.lines().for_each(|line| progress!("{line}"));
    if !said.contains("the generated client") {
        bail!("the check ended without having used a client");
    }

    Ok(())
}
