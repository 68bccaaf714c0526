//! The demo of stock images: MongoDB, OpenSSH, Redis and a Java service, in images with the habits of their official ones.
//!
//! ```text
//!   publish ─ push ─ each service stores a word for its own client ─ an update replaces the containers ─ each returns the word
//! ```
//! The commands are in `steps.sh`, and `images.sh` makes the images.

use std::{os::unix::fs::symlink, path::PathBuf};

use anyhow::Result;
use scp_servers::City;

use super::Background;
use crate::{
    args, cargo,
    demo::{
        figures::{Figures, Goal, Goals},
        found_quietly,
    },
    openstack,
    packages::{self, Step},
    progress,
};

const GOALS: Goals = &[
    ("images_mongodb", Goal::True),
    ("images_openssh", Goal::True),
    ("images_redis", Goal::True),
    ("images_java", Goal::True),
];

pub fn play(city: &mut City, options: args::Demo) -> Result<()> {
    packages::install(&[Step::Runtimes, Step::Compose])?;
    // Only unpack sshd: if installed, it would start when this machine boots.
    packages::unpack("openssh-server", &city.share().join("openssh"))?;
    symlink(openstack::install_mongodb()?, city.share().join("mongodb"))?;

    let mut figures = Figures::new(GOALS);
    let played = scenes(city, &mut figures).inspect_err(|_| print_log(city));
    figures.report(played, options)
}

fn script() -> PathBuf {
    cargo::root().join("tools/acceptance/src/demo/compose/stock/steps.sh")
}

fn step(city: &City, name: &str) -> Result<()> {
    progress!("{name}");
    city.step("n1", &script(), &[name]).map(drop)
}

fn print_log(city: &City) {
    if let Ok(log) = city.scpctl("n1", &["app", "logs", "stock"]) {
        progress!("{log}");
    }
}

fn scenes(city: &mut City, figures: &mut Figures) -> Result<()> {
    found_quietly(city)?;
    let outside = city.servers.outsider("vendor", "10.77.0.200")?;
    let _registry = Background::start(city, &outside, &script(), "serve_registry")?;
    for name in ["publish", "push", "store", "update"] {
        step(city, name)?;
    }

    for service in ["mongodb", "openssh", "redis", "java"] {
        step(city, &format!("check_{service}"))?;
        figures.set(&format!("images_{service}"), true);
    }
    Ok(())
}
