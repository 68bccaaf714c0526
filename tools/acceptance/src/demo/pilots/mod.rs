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
use scp_servers::{City, Options, Outsider, run};
use serde_json::json;

use self::{
    catalog::{Migration, PILOTS, Pilot},
    site::Site,
};
use super::{
    app::Browser,
    network::FLOATING,
    timeline::{Measures, Timeline},
};
use crate::{
    args, cargo,
    packages::{self, Step},
    progress,
};

const VISITOR: &str = "10.77.0.201";
/// What `examples/README.md` lists; the image and the keypair have their default names.
const VM_SETTINGS: [(&str, &str); 2] = [("FLAVOR", "pilot"), ("SSH_KEY", "../me.key")];

/// `None`: not measured.
#[derive(Debug, Default)]
struct Figures {
    /// Examples that were deployed, and passed the checks of their pages.
    deployed: Option<usize>,
    advice_right: Option<usize>,
    acked_writes: Option<usize>,
    lost_writes: Option<usize>,
    /// Examples that a second city has installed from the first, and that passed the same checks there.
    shared: Option<usize>,
}

impl Figures {
    /// Name, value, and the promised value if there is one.
    fn rows(&self) -> [(&'static str, Option<usize>, Option<usize>); 5] {
        [
            ("pilots_deployed", self.deployed, Some(PILOTS.len())),
            ("pilots_advice_right", self.advice_right, Some(PILOTS.len())),
            ("pilots_acked_writes", self.acked_writes, None),
            ("pilots_lost_writes", self.lost_writes, Some(0)),
            ("pilots_shared", self.shared, Some(1)),
        ]
    }

    fn broken(&self) -> Vec<String> {
        let broken =
            self.rows().into_iter().filter(|(_, value, promise)| promise.is_some() && value != promise);
        broken
            .map(|(name, value, promise)| format!("{name} is {} instead of {}", json!(value), json!(promise)))
            .collect()
    }
}

/// Three for the city, and one for its partner.
pub fn servers() -> Options {
    Options { count: 4, ..Options::default() }
}

/// Runs the demo on servers that are still off, and prints its figures.
pub fn play(city: &mut City, options: args::Demo) -> Result<()> {
    packages::install(&[Step::Browser, Step::Debian, Step::Guest, Step::Pilots, Step::Runtimes])?;
    let image = image::debian()?;
    let (mut timeline, mut figures) = (Timeline::begin(), Figures::default());
    let played = scenes(city, &image, &mut timeline, &mut figures);
    eprint!("{}", timeline.show(&Measures::default()));
    for (name, value, _) in figures.rows() {
        eprintln!("  {name:<26} {}", json!(value));
    }
    if options.json {
        let object = figures.rows().into_iter().map(|(name, value, _)| (name.to_owned(), json!(value)));
        println!("{:#}", serde_json::Value::Object(object.collect()));
    }
    played?;
    ensure!(figures.broken().is_empty(), "a promise is broken: {}", figures.broken().join("; "));
    Ok(())
}

fn scenes(city: &mut City, image: &Path, timeline: &mut Timeline, figures: &mut Figures) -> Result<()> {
    PILOTS.iter().try_for_each(|pilot| prepare(city, pilot))?;
    super::found(city, timeline, &mut Measures::default())?;
    let advised = PILOTS
        .iter()
        .filter_map(|pilot| report(pilot, "the advice is right", analyse(city, pilot), timeline));
    figures.advice_right = Some(advised.count());

    supply(city, image)?;
    timeline.reached("the city has a Debian image, a flavor and a keypair");
    let screenshots = cargo::target_dir()?.join("pilots");
    run(Command::new("rm").arg("-rf").arg(&screenshots))?;
    fs::create_dir_all(&screenshots)?;
    let sites = deploy_all(city, &screenshots, timeline)?;
    figures.deployed = Some(sites.len());

    let market = sites.iter().find(|site| site.pilot.name == "market");
    let shared = market.and_then(|market| {
        let installed = partner::install_market(city, market, &screenshots);
        report(market.pilot, "a second city has installed it from the catalog", installed, timeline)
    });
    figures.shared = Some(shared.iter().count());

    ensure!(!sites.is_empty(), "no example is deployed");
    let writes = failure::lose_every_primary(city, &sites, timeline)?;
    (figures.acked_writes, figures.lost_writes) = (Some(writes.acknowledged), Some(writes.lost));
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

/// What an administrator provides before the first deployment.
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

/// Returns the examples that work.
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_figure_that_is_missing_or_wrong_breaks_its_promise() {
        let figures =
            Figures { deployed: Some(4), advice_right: Some(5), shared: Some(1), ..Figures::default() };
        assert_eq!(
            figures.broken(),
            ["pilots_deployed is 4 instead of 5", "pilots_lost_writes is null instead of 0"]
        );
    }
}
