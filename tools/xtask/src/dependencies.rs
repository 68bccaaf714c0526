//! The nightly step `dependencies`: cargo-deny checks licences, bans and sources against `deny.toml`.

use anyhow::Result;
use scp_acceptance::{
    cargo::{self, cargo},
    progress,
};

/// The version that `deny.toml` is written for.
const CARGO_DENY: &str = "cargo-deny@0.19.0";

pub fn check() -> Result<()> {
    if scp_servers::output(&mut cargo(&["deny", "--version"])).is_err() {
        progress!("installing {CARGO_DENY}; this takes some minutes");
        cargo::run(&mut cargo(&["install", "--locked", CARGO_DENY]))?;
    }
    // Skip `advisories`, whose database is fetched from the internet.
    cargo::run(&mut cargo(&["deny", "--locked", "check", "licenses", "bans", "sources"]))
}
