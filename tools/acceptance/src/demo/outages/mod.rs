//! The outages demo: does the city report what its visitors get, and only that?
//!
//! | scene | what happens | what is counted |
//! |---|---|---|
//! | `outages` | services fail while all their processes run | outages that `status` or the alerts did not name in time |
//! | `administration` | ordinary work, with a scanner running | alarms although the visitors were served |
//! | `neighbours` | a project tries to take all disk space and slots | failed requests of another project |
//!
//! `SCP_OUTAGES=outages,neighbours` selects scenes. The visitors, the mail relay and the directory run on n4, and the checks use only
//! what an administrator sees: `scpctl status` and the mails. This file powers servers on and off; `steps.sh` has the scenes.
//!
//! # Caveats
//! - Each service has a steady visitor. An outage of a page that nobody requests is not tried.
//! - The system disks are small, and mostly taken by a filler, so that little data fills them.

use std::{fs, process::Stdio};

use anyhow::{Result, anyhow};
use clap::ValueEnum;
use scp_servers::{City, output_of};

use super::{
    SERVERS,
    figures::{Figures, Goal, Goals, ZERO},
};
use crate::{
    args::Demo,
    cargo,
    packages::{self, Step},
};

const GOALS: Goals = &[
    // An outage counts only if its visitor's requests failed.
    ("outages", Goal::AtLeast(12)),
    // Faults that did not make the visitor's requests fail, and therefore tested nothing.
    ("outages_not_caused", ZERO),
    // Outages whose service the first line of `status` and an alert did not both name within 90 s.
    ("outages_missed", ZERO),
    // Services that were still reported long after their repair.
    ("outages_not_cleared", ZERO),
    // Critical alerts, and first lines that named a service whose visitor was served.
    ("false_alarms", ZERO),
    // Pages, pushes and exports.
    ("neighbour_failed_requests", ZERO),
];

const STEPS: &str = "tools/acceptance/src/demo/outages/steps.sh";
const TOWN_HALL: &str = "n4";
/// Timeout of one step, allowing for debug builds on a busy machine.
const TIMEOUT_S: &str = "3600";

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Scene {
    Outages,
    Administration,
    Neighbours,
}

pub(super) fn play(city: &mut City, options: Demo) -> Result<()> {
    let scenes = match std::env::var("SCP_OUTAGES") {
        Ok(list) => list.split(',').map(parse_scene).collect::<Result<_>>()?,
        Err(_) => Scene::value_variants().to_vec(),
    };
    packages::install(&[Step::Outages])?;

    let played = found(city).and_then(|()| scenes.iter().try_for_each(|scene| play_scene(city, *scene)));

    let mut figures = Figures::new(GOALS);
    figures.read(&city.share().join("figures"));
    if Scene::value_variants().iter().any(|scene| !scenes.contains(scene)) {
        figures.excuse_missing();
    }
    figures.report(played, options)
}

fn parse_scene(name: &str) -> Result<Scene> {
    Scene::from_str(name, false)
        .map_err(|_| anyhow!("SCP_OUTAGES has no scene `{name}`. Use: outages,administration,neighbours"))
}

fn found(city: &mut City) -> Result<()> {
    city.servers.get(TOWN_HALL)?.start()?;
    for server in SERVERS {
        switch_on(city, server)?;
    }

    city.init(SERVERS[0], "agueda", "PT")?;
    city.join(SERVERS[0], &SERVERS[1..])?;
    city.wait_until_ready(3)?;
    step(city, TOWN_HALL, "prepare")
}

fn switch_on(city: &mut City, server: &str) -> Result<()> {
    city.servers.get(server)?.start()?;
    step(city, server, "mount_system_disk")?;
    city.start_scpd(server)
}

fn play_scene(city: &mut City, scene: Scene) -> Result<()> {
    match scene {
        Scene::Outages => step(city, TOWN_HALL, "outages"),
        Scene::Administration => administer(city),
        Scene::Neighbours => step(city, TOWN_HALL, "neighbours"),
    }
}

fn administer(city: &mut City) -> Result<()> {
    step(city, TOWN_HALL, "administer")?;

    let drained = fs::read_to_string(city.share().join("drained-server"))?;
    city.power_off(drained.trim())?;
    step(city, TOWN_HALL, "while_switched_off")?;

    switch_on(city, drained.trim())?;
    step(city, TOWN_HALL, "after_maintenance")
}

fn step(city: &City, server: &str, name: &str) -> Result<()> {
    let mut command = city.command(server, &["timeout", TIMEOUT_S, "bash"])?;
    command.arg(cargo::root().join(STEPS)).arg(name);
    output_of(name, command.stderr(Stdio::inherit())).map(drop)
}
