//! The Debian 13 demo: a city moves from Debian 12 to 13 under load, by the manual's steps, and then upgrades its databases.
//!
//! Each server has its own operating system, which apt really upgrades. A client beside the servers requests three applications,
//! two of which write to a database. What people type is in `steps.sh`.

use std::{collections::BTreeSet, fs, process::Command};

use anyhow::{Result, ensure};
use scp_servers::{City, Outsider, Signal, mirror};

use super::{
    SERVERS,
    figures::{Figures, Goal, Goals, ZERO},
    timeline::Timeline,
};
use crate::{
    args, cargo,
    debian::system,
    packages::{self, Step},
    progress,
};

const DATABASES: [&str; 2] = ["pg", "my"];
const APPLICATIONS: [&str; 3] = ["pg", "my", "python"];
const GOALS: Goals = &[
    ("os_upgrade_lost_writes", ZERO),
    ("runtime_versions_changed", ZERO),
    ("vm_restarts", ZERO),
    ("db_upgrade_lost_rows", ZERO),
    ("os_upgrade_outage_s", Goal::Target(10.0)),
    ("db_upgrade_outage_s", Goal::Target(60.0)),
];

struct Demo<'a> {
    city: &'a mut City,
    client: Outsider,
    timeline: Timeline,
    figures: Figures,
}

pub fn play(city: &mut City, options: args::Demo) -> Result<()> {
    packages::install(&[Step::Debian])?;
    let debian = system::directory("bookworm")?;
    city.servers.servers.iter().try_for_each(|server| server.set_system(&debian))?;
    mirror::start(&city.servers)?;

    let client = city.servers.outsider("client", "10.77.0.200")?;
    let mut demo = Demo { city, client, timeline: Timeline::begin(), figures: Figures::new(GOALS) };
    let played = demo.found().and_then(|()| demo.upgrade_servers()).and_then(|()| demo.upgrade_databases());
    demo.figures.report(played, options)
}

/// Runs a function of `steps.sh` through the given `bash` command, and returns its output.
fn run_step(mut bash: Command, words: &[&str]) -> Result<String> {
    bash.arg(cargo::root().join("tools/acceptance/src/demo/debian13/steps.sh")).args(words);
    scp_servers::output_of(&words.join(" "), bash.env("MIRROR", mirror::URL))
}

/// Returns the longest gap between two responses, in seconds. `answers` has the lines `TIME_MS NUMBER` that
/// `load` in `steps.sh` writes.
fn longest_outage_s(answers: &str) -> u64 {
    let times: Vec<u64> = answers.lines().filter_map(|line| line.split(' ').next()?.parse().ok()).collect();
    times.windows(2).map(|pair| pair[1].saturating_sub(pair[0])).max().unwrap_or(u64::MAX).div_ceil(1000)
}

impl Demo<'_> {
    fn step(&self, server: &str, words: &[&str]) -> Result<String> {
        run_step(self.city.command(server, &["bash"])?, words)
    }

    fn client_bash(&self) -> Command {
        let mut bash = self.client.command("bash");
        bash.current_dir(self.city.share());
        bash
    }

    fn found(&mut self) -> Result<()> {
        self.city.start_all()?;
        self.step("n1", &["found"])?;
        self.city.join("n1", &SERVERS[1..])?;
        self.step("n1", &["deploy"])?;
        self.timeline.reached("three applications, both engines and a VM run on Debian 12");
        Ok(())
    }

    /// Returns the longest outage of any of the applications, and the number of acknowledged rows that are missing.
    fn under_load(
        &mut self,
        applications: &[&str],
        work: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<[u64; 2]> {
        let stop = self.city.share().join("stop");
        let _ = fs::remove_file(&stop);
        let loads: Vec<_> = applications.iter().map(|name| (self.client_bash(), *name)).collect();
        let answers = std::thread::scope(|scope| {
            let start = |(bash, name)| scope.spawn(move || run_step(bash, &["load", name]));
            let loads: Vec<_> = loads.into_iter().map(start).collect();
            let worked = work(self);
            fs::write(&stop, "")?;
            let answers = loads.into_iter().map(|load| load.join().expect("a step does not panic"));
            worked.and(answers.collect::<Result<Vec<String>>>())
        })?;

        let (mut outage_s, mut lost) = (0, 0);
        for (name, answers) in applications.iter().zip(&answers) {
            progress!(
                "{name}: {} answers, none for {} s at most",
                answers.lines().count(),
                longest_outage_s(answers)
            );
            outage_s = outage_s.max(longest_outage_s(answers));

            if DATABASES.contains(name) {
                let stored = run_step(self.client_bash(), &["stored", name])?;
                let stored: BTreeSet<&str> = stored.lines().collect();
                let acknowledged = answers.lines().filter_map(|line| line.split(' ').nth(1));
                lost += acknowledged.filter(|number| !stored.contains(number)).count() as u64;
            }
        }
        Ok([outage_s, lost])
    }

    fn upgrade_servers(&mut self) -> Result<()> {
        let before = run_step(self.client_bash(), &["versions"])?;
        let [outage_s, lost] = self.under_load(&APPLICATIONS, |demo| {
            demo.step("n1", &["leave_own_packages"])?;
            demo.timeline.reached("all services run on runtimes that the city has built");
            SERVERS.iter().try_for_each(|server| demo.upgrade_server(server))
        })?;

        let after = run_step(self.client_bash(), &["versions"])?;
        progress!("the services run {}", after.lines().collect::<Vec<_>>().join(", "));

        let changed = before.lines().filter(|line| !after.lines().any(|it| it == *line)).count() as u64;
        self.figures.set("os_upgrade_outage_s", outage_s);
        self.figures.set("os_upgrade_lost_writes", lost);
        self.figures.set("runtime_versions_changed", changed);
        self.figures.set("vm_restarts", self.step("n1", &["vm_restarts"])?.trim().parse::<u64>()?);
        Ok(())
    }

    fn upgrade_server(&mut self, server: &str) -> Result<()> {
        self.step(server, &["upgrade_debian", server])?;
        self.city.end_scpd(server, Signal::TERM)?;
        self.city.power_off(server)?;
        self.city.power_on(server)?;
        let version = self.step(server, &["return_to_service", server])?;
        self.timeline.reached(format!("{server} has restarted with Debian {}", version.trim()));
        Ok(())
    }

    fn upgrade_databases(&mut self) -> Result<()> {
        let (mut outage_s, mut lost) = (0, 0);
        for name in DATABASES {
            let before = self.step("n1", &["fill", name])?;
            self.timeline.reached(format!("{name} has 1 GB"));
            let figures =
                self.under_load(&[name], |demo| demo.step("n1", &["upgrade_database", name]).map(drop))?;
            ensure!(self.step("n1", &["checksum", name])? == before, "the table of {name} has changed");
            (outage_s, lost) = (outage_s.max(figures[0]), lost + figures[1]);
            self.timeline.reached(format!("{name} is upgraded"));
        }

        self.figures.set("db_upgrade_outage_s", outage_s);
        self.figures.set("db_upgrade_lost_rows", lost);
        Ok(())
    }
}
