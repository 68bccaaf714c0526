//! Unmodified third-party applications on the kept city of `demo app`. Each is a script, which installs the application from its
//! registry, pushes it, logs in and uploads (`before`), and checks that again after a server was killed (`after`).

use std::fs;

use anyhow::{Context, Result, ensure};
use scp_servers::City;

use super::{Browser, servers_of, text, until};
use crate::{cargo, demo::common::other_than, packages, progress};

/// Fetches and pushes an application, and logs in. Leaves `cookies` and `ca.pem` in the subdirectory `name`
/// of the servers' shared directory.
pub fn install(city: &City, name: &str) -> Result<()> {
    fetch(city, name)?;
    on(city, "n1", name, "before")
}

/// Puts an application's package into the subdirectory `name` of the servers' shared directory.
pub fn fetch(city: &City, name: &str) -> Result<()> {
    packages::update_lists()?;
    let dir = city.share().join(name);
    fs::create_dir_all(&dir)?;
    // Fetch on the host, because the servers cannot reach the registries.
    let mut fetch = std::process::Command::new("bash");
    fetch.arg(script(name)).arg("fetch").current_dir(&dir).env("SCPCTL", city.bin().join("scpctl"));
    run(&mut fetch, name, "fetch")
}

/// Runs the web installer of an application that is served already, and logs in. The browser's directory then has `cookies`.
pub fn set_up(browser: &Browser, name: &str) -> Result<()> {
    let mut bash = browser.client.command("bash");
    bash.arg(script(name)).args(["set_up", &browser.host, &browser.address]).current_dir(&browser.dir);
    run(&mut bash, name, "set_up")
}

/// Runs the script `tools/acceptance/apps/NAME.sh`, whose application is called NAME.
pub fn check(name: &str) -> Result<()> {
    let mut city = City::kept()?;
    install(&city, name)?;

    let holder = text(&city.ask("n1", &["app", "settings"])?["address_on"]["name"]);
    let instances =
        until(|| servers_of(&city, "n1", name)).with_context(|| format!("{name} does not run"))?;
    let lost = instances.iter().find(|server| **server == holder).unwrap_or(&instances[0]).clone();
    let witness = other_than(&lost);
    let survives = || (city.ask(witness, &["status"]).ok()?["survives"].as_u64() >= Some(1)).then_some(());
    until(survives).context("the city would not survive the loss of a server")?;
    progress!("kill -9 for everything on {lost}");
    city.power_off(&lost)?;

    let is_replaced = || servers_of(&city, witness, name).filter(|on| !on.contains(&lost));
    let checked = until(is_replaced).with_context(|| format!("{name} does not recover"));
    let checked = checked.and_then(|_| on(&city, witness, name, "after"));
    city.start(&lost)?;

    let is_back = || (city.ask(witness, &["status"]).ok()?["nodes_up"] == 3).then_some(());
    until(is_back).with_context(|| format!("{lost} does not come back"))?;
    checked.and_then(|()| on(&city, witness, name, "delete"))
}

fn script(name: &str) -> std::path::PathBuf {
    cargo::root().join(format!("tools/acceptance/apps/{name}.sh"))
}

fn on(city: &City, server: &str, name: &str, phase: &str) -> Result<()> {
    run(
        &mut city.command(server, &["env", "-C", name, "bash", &script(name).to_string_lossy(), phase])?,
        name,
        phase,
    )
}

fn run(command: &mut std::process::Command, name: &str, phase: &str) -> Result<()> {
    progress!("{name}: {phase}");
    let status = command.stdin(std::process::Stdio::null()).stdout(std::io::stderr()).status()?;
    ensure!(status.success(), "{name}.sh {phase} failed ({status}); its messages are above");
    Ok(())
}
