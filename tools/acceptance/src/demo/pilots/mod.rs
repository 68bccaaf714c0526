//! `cargo xtask demo pilots`: the five examples of the pilot cities, on their three migration paths.
//!
//! ```text
//! app analyse ─ deploy.sh ─ Chromium ─ a second city installs one from the first
//!     visitors write ─ kill -9 for a server ─ nothing acknowledged is lost
//! ```
//! An example that fails does not stop the others. Screenshots are written to `pilots/` in the target directory.

mod catalog;
mod failure;
pub mod image;
mod partner;
mod site;

use std::{fs, path::Path, process::Command};

use anyhow::{Context, Result, ensure};
use scp_servers::{City, Outsider, run};

use self::{
    catalog::{Migration, PILOTS, Pilot},
    site::Site,
};
use super::{
    app::Browser,
    common::FLOATING,
    figures::{Figures, Goal, Goals, ZERO, verdict},
    timeline::Timeline,
};
use crate::{
    args, cargo,
    packages::{self, Step},
    progress,
};

const VISITOR: &str = "10.77.0.201";
/// The settings that `examples/README.md` lists. The image and the keypair have their default names.
const VM_SETTINGS: [(&str, &str); 2] = [("FLAVOR", "pilot"), ("SSH_KEY", "../me.key")];

const GOALS: Goals = &[
    // Examples that were deployed, and passed the checks of their pages.
    ("pilots_deployed", Goal::Exactly(PILOTS.len() as u64)),
    ("pilots_advice_right", Goal::Exactly(PILOTS.len() as u64)),
    ("pilots_acked_writes", Goal::Any),
    ("pilots_lost_writes", ZERO),
    // Examples that a second city has installed from the first, and that passed the same checks there.
    ("pilots_shared", Goal::Exactly(1)),
];

/// Runs the demo on servers that are still off, and prints its figures.
pub fn play(city: &mut City, options: args::Demo) -> Result<()> {
    packages::install(&[Step::Browser, Step::Debian, Step::Guest, Step::Pilots, Step::Runtimes])?;
    let image = image::debian()?;
    let (mut timeline, mut figures) = (Timeline::begin(), Figures::new(GOALS));
    let played = scenes(city, &image, &mut timeline, &mut figures);
    eprint!("{}", timeline.show());
    figures.print(options);
    played.and_then(|()| verdict(&figures.broken()))
}

fn scenes(city: &mut City, image: &Path, timeline: &mut Timeline, figures: &mut Figures) -> Result<()> {
    PILOTS.iter().try_for_each(|pilot| prepare(city, pilot))?;
    super::found(city, timeline)?;
    let advised = PILOTS
        .iter()
        .filter_map(|pilot| report(pilot, "the advice is right", analyse(city, pilot), timeline));
    figures.set("pilots_advice_right", advised.count());

    supply(city, image)?;
    timeline.reached("the city has a Debian image, a flavor and a keypair");
    let screenshots = cargo::target_dir()?.join("pilots");
    run(Command::new("rm").arg("-rf").arg(&screenshots))?;
    fs::create_dir_all(&screenshots)?;
    let sites = deploy_all(city, &screenshots, timeline)?;
    figures.set("pilots_deployed", sites.len());

    let market = sites.iter().find(|site| site.pilot.name == "market");
    let shared = market.and_then(|market| {
        let installed = partner::install_market(city, market, &screenshots);
        report(market.pilot, "a second city has installed it from the catalog", installed, timeline)
    });
    figures.set("pilots_shared", shared.iter().count());

    ensure!(!sites.is_empty(), "no example is deployed");
    let writes = failure::lose_every_primary(city, &sites, timeline)?;
    figures.set("pilots_acked_writes", writes.acknowledged);
    figures.set("pilots_lost_writes", writes.lost);
    Ok(())
}

/// Puts a step's success or error into the timeline.
fn report<T>(pilot: &Pilot, success: &str, result: Result<T>, timeline: &mut Timeline) -> Option<T> {
    let message = result.as_ref().map_or_else(|error| format!("FAILED: {error:#}"), |_| success.to_owned());
    timeline.reached(format!("{}: {message}", pilot.name));
    result.ok()
}

/// Copies the example to where the servers see it, and adds its dependencies.
fn prepare(city: &City, pilot: &Pilot) -> Result<()> {
    run(Command::new("cp").arg("-r").arg(cargo::root().join("examples").join(pilot.name)).arg(city.share()))?;
    run(Command::new("sh").args(["-c", pilot.prepare]).current_dir(city.share().join(pilot.name)))
}

fn analyse(city: &City, pilot: &Pilot) -> Result<()> {
    let files: Vec<String> = pilot.analysed.iter().map(|file| format!("{}/{file}", pilot.name)).collect();
    let words: Vec<&str> = ["app", "analyse"].into_iter().chain(files.iter().map(String::as_str)).collect();
    let (advice, expected) = (city.ask("n1", &words)?, pilot.migration.name());
    ensure!(advice["path"] == expected, "the advice is {} instead of {expected}", advice["path"]);
    Ok(())
}

/// Creates the resources that an administrator provides before the first deployment.
fn supply(city: &City, image: &Path) -> Result<()> {
    let image = image.to_string_lossy();
    for words in [
        &["external-network", "create", "public", "--range", FLOATING][..],
        &["image", "add", &image, "--name", "debian-12", "--public", "--wait", "--timeout", "900"],
        &["flavor", "create", "pilot", "--vcpus", "1", "--memory", "768MiB", "--disk", "3GiB"],
        &["keypair", "create", "me", "--generate", "me.key"],
    ] {
        city.scpctl("n1", words)?;
    }

    Ok(())
}

/// Deploys all examples, and returns those that work.
fn deploy_all(city: &City, screenshots: &Path, timeline: &mut Timeline) -> Result<Vec<Site>> {
    let visitor = city.servers.outsider("visitor", VISITOR)?;
    let mut sites = Vec::new();
    for pilot in &PILOTS {
        progress!("examples/{}/deploy.sh", pilot.name);
        let site = deploy(city, pilot, &visitor).and_then(|site| site.check(screenshots).map(|()| site));
        sites.extend(report(pilot, "deployed, and checked in Chromium", site, timeline));
    }

    progress!("the screenshots are in {}", screenshots.display());
    Ok(sites)
}

fn deploy(city: &City, pilot: &'static Pilot, visitor: &Outsider) -> Result<Site> {
    cargo::run(city.command("n1", &["env", "-C", pilot.name, "./deploy.sh"])?.envs(VM_SETTINGS))?;
    city.write("ca.pem", city.scpctl("n1", &["app", "ca"])?)?;

    let noun = if pilot.migration == Migration::Paas { "app" } else { "lb" };
    let shown = city.ask("n1", &[noun, "show", pilot.name, "--project", pilot.project])?;
    let host = shown["routes"][0].as_str().and_then(|route| route.split('/').next());
    let host = host.with_context(|| format!("it has no route: {shown}"))?.to_owned();
    let settings = city.ask("n1", &["app", "settings"])?;
    let address = settings["address"].as_str().context("the router has no address")?.to_owned();
    Ok(Site { pilot, browser: Browser { client: visitor.clone(), host, address, dir: city.share() } })
}
