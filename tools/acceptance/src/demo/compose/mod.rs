//! The Compose demo: nginx, PHP, a worker, Redis and PostgreSQL from one file.
//!
//! ```text
//!   push ─ under load: an update ─ the registry stops ─ a power cut ─ a backup, and a restore beside the original
//! ```
//! A write counts as lost unless its row, its file and the result of its job in Redis exist. The registry and the client are
//! outside the city, and the client uses a surviving server's router. The commands are in `steps.sh`.

pub(super) mod stock;

use std::{
    path::{Path, PathBuf},
    process::{Child, Stdio},
};

use anyhow::{Context, Result};
use scp_servers::{City, Outsider, SOON};
use serde_json::Value;

use super::{
    app::servers_of,
    common::other_than,
    figures::{Figures, Goal, Goals, ZERO},
    hardship::{check_redundancy, diagnose, retry, scenes::cut_power},
};
use crate::{
    args, cargo,
    packages::{self, Step},
    progress,
};

const GOALS: Goals = &[
    ("compose_services", Goal::Exactly(5)),
    ("compose_lost_writes", ZERO),
    ("compose_outage_s", Goal::AtMost(20.0)),
    ("compose_restored", Goal::True),
];
/// Name of the application and of its database.
const NAME: &str = "helpdesk";

/// A step of `steps.sh` that runs in the background until this value is dropped.
struct Background(Child);

impl Background {
    fn start(city: &City, machine: &Outsider, script: &Path, step: &str) -> Result<Self> {
        let mut command = machine.command("bash");
        command.arg(script).arg(step).current_dir(city.share()).stdin(Stdio::null()).stdout(Stdio::null());
        Ok(Self(command.spawn()?))
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

pub fn play(city: &mut City, options: args::Demo) -> Result<()> {
    packages::install(&[Step::Runtimes, Step::Compose])?;
    let mut figures = Figures::new(GOALS);
    let played = scenes(city, &mut figures).inspect_err(|_| diagnose(city, "compose", 0));
    figures.report(played, options)
}

fn script() -> PathBuf {
    cargo::root().join("tools/acceptance/src/demo/compose/steps.sh")
}

fn step(city: &City, server: &str, words: &[&str]) -> Result<String> {
    progress!("{}", words.join(" "));
    city.step(server, &script(), words)
}

fn measure(city: &City, server: &str, name: &str) -> Result<Value> {
    serde_json::from_str(&step(city, server, &[name])?).with_context(|| format!("{name} printed no number"))
}

fn scenes(city: &mut City, figures: &mut Figures) -> Result<()> {
    city.add_own_disks()?;
    super::found_quietly(city)?;
    let outside = city.servers.outsider("vendor", "10.77.0.200")?;
    let registry = Background::start(city, &outside, &script(), "serve_registry")?;
    step(city, "n1", &["publish"])?;
    step(city, "n1", &["push"])?;
    let _load = Background::start(city, &outside, &script(), "load")?;
    step(city, "n1", &["update"])?;
    measure(city, "n1", "audit")?;
    figures.set("compose_services", measure(city, "n1", "services")?);
    drop(registry);

    retry(SOON, || check_redundancy(city, &[NAME]))?;
    let home =
        servers_of(city, "n1", NAME).and_then(|mut all| all.pop()).context("no instance is healthy")?;
    let witness = other_than(&home);
    step(city, witness, &["before_cut", witness])?;
    cut_power(city.servers.get(&home)?)?;
    progress!("{home} has lost power");
    measure(city, witness, "audit")?;
    figures.set("compose_outage_s", measure(city, witness, "outage")?);
    city.start(&home)?;
    retry(SOON, || check_redundancy(city, &[NAME]))?;

    let restored = step(city, witness, &["restore"]);
    figures.set("compose_restored", restored.is_ok());
    figures.set("compose_lost_writes", measure(city, witness, "audit")?);
    restored.map(drop)
}
