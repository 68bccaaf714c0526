//! The upgrade demo: `scpctl upgrade` with real apt and dpkg, while customers use the shop and a VM runs.
//!
//! ```text
//! new packages from a signed repository, with reboots ─▶ again: nothing to do ─▶ a scpd that does not start ─▶ a power cut in dpkg
//! ```
//! Each server has its own operating system, in which the script `systemctl` stands in for systemd.

use std::{fs, process::Command, time::Duration};

use anyhow::{Context, Result, ensure};
use scp_servers::{City, now, pause};
use serde_json::Value;

use super::{
    SERVERS,
    app::Shop,
    common::{create_guest, items, ssh_within},
    figures::{Figures, Goal, Goals, ZERO},
    timeline::{Timeline, seconds},
};
use crate::{
    args, cargo,
    debian::system,
    packages::{self, Step},
    progress,
};

const STEPS: &str = "tools/acceptance/src/demo/upgrade/steps.sh";
const PATIENCE: Duration = Duration::from_secs(1200);
const GOALS: Goals = &[
    ("upgrade_failed_requests", ZERO),
    ("upgrade_vm_restarts", ZERO),
    ("upgrade_reboots", Goal::Exactly(3)),
    ("upgrade_power_cuts", Goal::Exactly(1)),
    ("rollback_s", Goal::AtMost(120.0)),
];

pub fn play(city: &mut City, options: args::Demo) -> Result<()> {
    packages::install(&[Step::Debian, Step::Upgrade])?;
    let debian = system::directory("bookworm")?;
    city.servers.servers.iter().try_for_each(|server| server.set_system(&debian))?;
    let mut figures = Figures::new(GOALS);
    let played = found(city).and_then(|()| scenes(city, &mut figures));
    figures.report(played, options)
}

fn step(city: &City, server: &str, words: &[&str]) -> Result<String> {
    city.step(server, &cargo::root().join(STEPS), words)
}

fn on_all(city: &City, words: &[&str]) -> Result<()> {
    SERVERS.iter().try_for_each(|server| step(city, server, words).map(drop))
}

fn found(city: &mut City) -> Result<()> {
    let mut pack = Command::new("bash");
    scp_servers::run(
        pack.current_dir(city.share()).arg(cargo::root().join(STEPS)).arg("pack").arg(city.bin()),
    )?;
    city.on_all(|server| server.start())?;

    for name in SERVERS {
        let server = city.server(name)?;
        // Mark the server as a test server. To protect the host, the script changes packages only where this
        // file exists, and it exists only in the server's overlay file system.
        fs::write(server.path("/etc/scp-test-server")?, "")?;
        step(city, name, &["set_up", &server.scpd_flags().join(" "), &server.disks().to_string_lossy()])?;
    }

    city.init("n1", "agueda", "PT")?;
    city.join("n1", &SERVERS[1..])?;
    city.wait_until_ready(3)?;
    step(city, "n1", &["refusals"]).map(drop)
}

fn scenes(city: &mut City, figures: &mut Figures) -> Result<()> {
    let timeline = &mut Timeline::begin();
    super::supply(city, timeline)?;
    create_guest(city, "office", &[])?;
    let boot_id = |city: &City| ssh_within(PATIENCE, city, "office", "cat /proc/sys/kernel/random/boot_id");
    let (booted, shop) =
        (boot_id(city)?, Shop::open_with(city, timeline, &["--instances", "2", "--disposable"])?);
    shop.keep_ordering();
    city.wait_until_ready(3)?;

    let begun = timeline.reached("version 2 and a microcode update are in a signed repository");
    upgrade(city, figures, &[], "succeeded")?;
    figures.set("upgrade_s", seconds(begun.elapsed()));
    on_all(city, &["runs_version_2"])?;
    let again = city.ask("n2", &["upgrade", "--yes"])?["report"].to_string();
    ensure!(again.matches("packages to install: 0.").count() == 3, "a second run finds work: {again}");

    timeline.reached("root copies version 3 to the servers; its scpd exits, and then hangs");
    on_all(city, &["offer", "scpctl_3", "scpd_3"])?;
    let error = upgrade(city, figures, &["--offline"], "failed")?["error"].to_string();
    ensure!(error.contains("previous scpd again") && error.contains("did not start"), "{error}");
    let started = fs::metadata(city.share().join("broken-since"))?.modified()?;
    figures.set("rollback_s", seconds(started.elapsed()?));
    on_all(city, &["runs_version_2"])?;
    let failures = shop.failures();
    failures.iter().take(10).for_each(|why| progress!("a request has failed: {why}"));
    figures.set("upgrade_failed_requests", failures.len());

    timeline.reached("n3 loses power while dpkg unpacks a package");
    on_all(city, &["offer"])?;
    step(city, "n3", &["offer", "town-tool_1"])?;
    upgrade(city, figures, &["--offline"], "succeeded")?;
    step(city, "n3", &["has", "town-tool", "1"])?;
    figures.set("upgrade_vm_restarts", u64::from(boot_id(city)? != booted));
    shop.works_after(now())
}

/// Runs `scpctl upgrade` on n1, and switches the servers off and on when they ask for it. Returns the ended operation.
fn upgrade(city: &mut City, figures: &mut Figures, flags: &[&str], expected: &str) -> Result<Value> {
    let mut command = city.command("n1", &["scpctl", "upgrade", "--yes"])?.args(flags).spawn()?;
    let begun = now();
    loop {
        ensure!(begun.elapsed() < PATIENCE, "the upgrade does not end");
        pause(Duration::from_secs(1));

        for server in SERVERS {
            for order in ["reboots", "power_cuts"] {
                if fs::remove_file(city.share().join(format!("{order}-{server}"))).is_ok() {
                    city.power_off(server)?;
                    city.servers.get(server)?.start()?;
                    step(city, server, &["boot"])?;
                    figures.add(&format!("upgrade_{order}"), 1);
                }
            }
        }

        // `scpctl upgrade` runs on n1, so it is killed when n1 reboots.
        let Some(exit) = command.try_wait()? else { continue };
        let Ok(all) = city.ask("n2", &["operation", "list", "--all-projects"]) else { continue };
        let last =
            items(&all).filter(|it| it["kind"] == "city_upgrade").last().context("no upgrade has started")?;
        if last["phase"] != "running" {
            ensure!(last["phase"] == expected, "the upgrade has not {expected}: {last}");
            ensure!(exit.code().is_none() || exit.success() == (expected == "succeeded"), "scpctl: {exit}");
            return Ok(last.clone());
        }
    }
}
