//! The source demo: a Compose file with a two-stage Dockerfile comes from git, while clients read and write.
//!
//! | scene | what happens | what must follow |
//! |---|---|---|
//! | `first` | a push from git with `--follow` | two HTTP ports, a TCP port and a UDP port answer |
//! | `rebuild` | a push after a change in the last layer | it serves in time, and the first stage is not repeated |
//! | `good` | a good commit | the city deploys it |
//! | `tag` | an image's tag moves | the city deploys the new image |
//! | `bad` | a commit that empties the data, and fails on the visitors' page | no client sees it |
//! | `after_cut` | the application's server has lost power | all four ports answer at the same address |
//!
//! The git server, the registry and the clients are on n4, which is not in the city. `steps.sh` has the scenes.
//!
//! # Caveats
//! - The scenes ask the city to check the source, instead of waiting for its timer.
//! - The disks are emulated, so that the power cut loses unsynced data. That slows the rebuild down.

use std::process::Stdio;

use anyhow::{Result, ensure};
use scp_servers::{City, output_of};

use super::{
    SERVERS,
    figures::{Figures, Goal, Goals, ZERO},
    hardship::{diagnose, scenes::cut_power},
};
use crate::{
    args::Demo,
    cargo,
    packages::{self, Step},
    progress,
};

const GOALS: Goals = &[
    ("source_good_live", Goal::True),
    ("source_bad_live", Goal::False),
    ("source_tag_live", Goal::True),
    ("source_lost_writes", ZERO),
    ("source_ports_after_failover", Goal::Exactly(4)),
    ("source_rebuild_s", Goal::AtMost(20.0)),
    ("source_rebuild_cached", Goal::True),
];

const TOWN: &str = "n4";
/// Timeout of one step, allowing for debug builds on a busy machine.
const TIMEOUT_S: &str = "900";

pub(super) fn play(city: &mut City, options: Demo) -> Result<()> {
    packages::install(&[Step::Runtimes, Step::Compose])?;
    found(city)?;

    let played = scenes(city);
    if played.is_err() {
        diagnose(city, "source", 0);
        let _ = step(city, &["diagnose"]);
    }
    let stopped = step(city, &["stop_clients"]).map(drop);

    let mut figures = Figures::new(GOALS);
    figures.read(&city.share().join("figures"));
    figures.report(played.and(stopped), options)
}

fn found(city: &mut City) -> Result<()> {
    city.add_own_disks()?;
    city.servers.get(TOWN)?.start()?;
    for server in SERVERS {
        city.start(server)?;
    }

    city.init(SERVERS[0], "agueda", "PT")?;
    city.join(SERVERS[0], &SERVERS[1..])?;
    city.wait_until_ready(3).map(drop)
}

fn scenes(city: &mut City) -> Result<()> {
    step(city, &["prepare"])?;
    for scene in ["first", "rebuild", "good", "tag", "bad"] {
        step(city, &["scene", scene])?;
    }

    let printed = step(city, &["before_cut"])?;
    let server = printed.trim();
    ensure!(SERVERS.contains(&server), "{server:?} is no server");
    cut_power(city.servers.get(server)?)?;
    progress!("{server} has lost power");

    let recovered = step(city, &["scene", "after_cut"]).map(drop);
    recovered.and(city.power_on(server))
}

fn step(city: &City, words: &[&str]) -> Result<String> {
    let name = words.join(" ");
    progress!("{name}");

    let mut command = city.command(TOWN, &["timeout", TIMEOUT_S, "bash"])?;
    command.arg(cargo::root().join("tools/acceptance/src/demo/source/steps.sh")).args(words);
    output_of(&name, command.stderr(Stdio::inherit()))
}
