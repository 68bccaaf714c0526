//! The diagnosis demo: six applications have one fault each, and a project's member finds each cause in Chromium.
//!
//! | application | cause |
//! |---|---|
//! | `reports` | a slow query in MariaDB |
//! | `permits` | a page that fails for one input |
//! | `exports` | its memory limit |
//! | `bookings` | no free connection in PostgreSQL |
//! | `payments` | an exception, below hundreds of later lines, on a server that has lost power since |
//! | `scans` | a share that fills |
//!
//! `steps.sh` plants the causes, and `web/test/diagnosis.mjs` looks for them. This file cuts the power.
//!
//! # Caveats
//! - No clock is changed, so the exception is minutes old, and not a night.
//! - The lost server stays off, so all of its lines that are found come from their replicas.

use std::{
    process::Stdio,
    time::{SystemTime, UNIX_EPOCH},
};

use anyhow::Result;
use scp_servers::{City, output_of};

use super::{
    browser,
    figures::{Figures, Goal, Goals, ZERO, verdict},
};
use crate::{
    args::Demo,
    cargo,
    packages::{self, Step},
    progress,
};

const GOALS: Goals = &[
    ("causes_found", Goal::Exactly(6)),
    // The clicks lead from the overview to the cause that is farthest from it.
    ("clicks_max", Goal::AtMost(4.0)),
    // The lines of the application and of the router that were older than 10 s at the power cut.
    ("log_lines_checked", Goal::AtLeast(100)),
    ("log_lines_lost", ZERO),
    ("screens_failed", ZERO),
    ("console_axe_violations", ZERO),
    ("console_browser_errors", ZERO),
];

pub(super) const SCRIPT: &str = "test/diagnosis.mjs";
/// The server of the administrator and the visitors, which stays on.
const DESK: &str = "n1";
/// The file in which `steps.sh` names the server that loses power.
const LOST_SERVER_FILE: &str = "lost-server";
/// Timeout of one step, allowing for debug builds on a busy machine.
const TIMEOUT_S: &str = "600";

pub(super) fn play(city: &mut City, options: Demo) -> Result<()> {
    packages::install(&[Step::Browser, Step::Runtimes])?;
    super::found_quietly(city)?;
    let login = browser::open(city)?;
    step(city, &["plant"])?;

    // The other causes do not depend on the power cut.
    let lost = lose_server(city).inspect_err(|error| progress!("{error:#}"));
    let report = browser::drive(city, SCRIPT, "demo")?;

    let mut figures = Figures::new(GOALS);
    figures.read(&city.share().join("figures"));
    for (name, value) in report.figures.as_object().into_iter().flatten() {
        figures.set(name, value.clone());
    }
    figures.print(options);

    if options.keep {
        browser::invite(&login);
    }
    lost.and(verdict(&figures.broken())).and(report.verdict)
}

/// Whether the city is this demo's.
pub(super) fn has_causes(city: &City) -> bool {
    city.share().join(LOST_SERVER_FILE).exists()
}

fn lose_server(city: &mut City) -> Result<()> {
    let output = step(city, &["fail_and_go_on"])?;
    let server = output.trim();

    progress!("{server} loses power while it logs");
    let cut_at_s = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs_f64();
    city.power_off(server)?;
    city.wait_for_node(DESK, server, "down")?;
    step(city, &["count_lost_lines", &cut_at_s.to_string()]).map(drop)
}

fn step(city: &City, words: &[&str]) -> Result<String> {
    let mut command = city.command(DESK, &["timeout", TIMEOUT_S, "bash"])?;
    command.arg(cargo::root().join("tools/acceptance/src/demo/diagnosis/steps.sh")).args(words);
    output_of(&words.join(" "), command.stderr(Stdio::inherit()))
}
