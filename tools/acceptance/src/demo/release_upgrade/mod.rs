//! The release upgrade demo: `scpctl upgrade` brings a busy city of the newest release to the current code.
//!
//! ```text
//! the release's packages ─ services ─ load ─ scpctl upgrade ─ what was open, closed and set ─ logins are checked ─ the load's results
//! ```
//! The servers have their own operating systems, as in [the upgrade demo](super::upgrade). The clients, the mail relay and the
//! directory run on n4. This file only switches the servers on; `steps.sh` has the scenes.
//!
//! `demo stopped-upgrade` uses the same servers and packages for a city of release 0.3; `stopped.sh` has its scenes.
//!
//! # Caveats
//! - No server reboots, because only the platform's packages change.
//! - Release 0.4 drains each server before it is upgraded, and hands over no connection to a database's public address or through a
//!   load balancer to a migrating VM. `excuses` in `clients.sh` lists those instants, and only requests that meet one may fail.

use std::{fs, process::Stdio};

use anyhow::Result;
use scp_servers::{City, output_of};

use super::{
    SERVERS,
    app::{third_party, wordpress},
    figures::{Figures, Goals, ZERO},
};
use crate::{
    args::Demo,
    cargo,
    debian::system,
    packages::{self, Step},
    released,
};

const STEPS: &str = "tools/acceptance/src/demo/release_upgrade/steps.sh";
const GOALS: Goals = &[
    // Of all clients, none of which repeats a request. The excused ones are reported as `interrupted_requests`.
    ("failed_requests", ZERO),
    // Posts and rows that were acknowledged, and are missing at the end.
    ("lost_writes", ZERO),
    // Runs of cron jobs that failed, and minutes without a run.
    ("failed_jobs", ZERO),
    ("lost_mails", ZERO),
    // Expectations about what is open, closed and unchanged afterwards.
    ("failed_checks", ZERO),
];

const STOPPED_GOALS: Goals = &[("failed_checks", ZERO)];

const TOWN_HALL: &str = "n4";
/// Timeout of all scenes, allowing for debug builds on a busy machine.
const TIMEOUT_S: &str = "3600";

pub(super) fn play(city: &mut City, options: Demo) -> Result<()> {
    packages::install(&[Step::Debian, Step::ReleaseUpgrade])?;
    let played = switch_on(city)
        .and_then(|()| third_party::fetch(city, wordpress::NAME))
        .and_then(|()| scenes(city, "play", released::NEWEST));
    report(city, GOALS, played, options)
}

pub(super) fn play_stopped(city: &mut City, options: Demo) -> Result<()> {
    packages::install(&[Step::Debian, Step::ReleaseUpgrade])?;
    let played = switch_on(city).and_then(|()| scenes(city, "play_stopped", released::THIRD));
    report(city, STOPPED_GOALS, played, options)
}

fn report(city: &City, goals: Goals, played: Result<()>, options: Demo) -> Result<()> {
    let mut figures = Figures::new(goals);
    figures.read(&city.share().join("figures"));
    figures.report(played, options)
}

fn switch_on(city: &mut City) -> Result<()> {
    let debian = system::directory("bookworm")?;
    for name in SERVERS {
        city.server(name)?.set_system(&debian)?;
    }
    city.on_all(|server| server.start())?;

    for name in SERVERS {
        let server = city.server(name)?;
        // The scripts change packages only where this file exists, which is in the server's overlay file system.
        fs::write(server.path("/etc/scp-test-server")?, "")?;
        city.write(&format!("{name}.flags"), server.scpd_flags().join(" "))?;
    }
    Ok(())
}

/// Runs a function of `steps.sh` that begins with the release of that commit.
fn scenes(city: &City, function: &str, commit: &str) -> Result<()> {
    let release = released::binaries(commit)?;

    let mut command = city.command(TOWN_HALL, &["timeout", TIMEOUT_S, "bash"])?;
    command.arg(cargo::root().join(STEPS)).args([function, commit]).arg(release.scpd);
    output_of(STEPS, command.stderr(Stdio::inherit())).map(drop)
}
