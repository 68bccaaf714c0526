//! The town hall demo: a city behind a firewall, with the town's proxies, directory, mail relay and DNS server.
//!
//! ```text
//!   Chromium, curl ─▶ nginx ─▶ n1, n2, n3 ─▶ Squid ─▶ Pebble, a webhook, sshd
//!                                   └──────▶ Samba, Postfix, BIND
//! ```
//! Everything but the city runs on n4, the servers' gateway. This file only powers servers on and off; `steps.sh` has the scenes.
//!
//! # Caveats
//! - Squid does not inspect TLS, and no build downloads anything.
//! - The servers share a page cache, so the power cut does not show that queued mail was synced.

use std::{fs, process::Stdio};

use anyhow::Result;
use scp_servers::{City, output_of};

use super::{
    SERVERS,
    figures::{Figures, Goal, Goals, ZERO},
};
use crate::{
    args::Demo,
    cargo,
    packages::{self, Step},
    progress, web,
};

const GOALS: Goals = &[
    // Packets that the servers sent towards other networks. Queries to their resolver are counted as `resolver_queries`.
    ("direct_connections", ZERO),
    // Pages for which the application saw another address or scheme than the visitor's.
    ("wrong_client_addresses", ZERO),
    ("anonymous_pages", ZERO),
    // Time from disabling a staff member's account until all three routers refuse that user's session.
    ("leaver_access_s", Goal::AtMost(300.0)),
    ("mails_lost", ZERO),
    // Number of distinct certificates for *.DOMAIN that the routers present, verified with the root CA of
    // Pebble, the test ACME server.
    ("wildcard_certificates", Goal::Exactly(1)),
    ("proxied_webhooks", Goal::AtLeast(1)),
    ("proxied_backups", Goal::AtLeast(1)),
];

const GATEWAY: &str = "n4";
/// Timeout of one step, allowing for debug builds on a busy machine.
const TIMEOUT_S: &str = "900";

pub(super) fn play(city: &mut City, options: Demo) -> Result<()> {
    packages::install(&[Step::Browser, Step::Runtimes, Step::Townhall])?;
    packages::unpack("openssh-server", &city.share().join("openssh"))?;
    web::install()?;
    let (played, mut figures) = (scenes(city), Figures::new(GOALS));
    figures.read(&city.share().join("figures"));
    figures.report(played, options)
}

fn scenes(city: &mut City) -> Result<()> {
    city.on_all(|server| server.start())?;
    step(city, "build_town")?;
    SERVERS.into_iter().try_for_each(|server| city.start_scpd(server))?;
    city.init(SERVERS[0], "agueda", "PT")?;
    city.join(SERVERS[0], &SERVERS[1..])?;
    city.wait_until_ready(3)?;
    step(city, "before_power_cut")?;

    let server = queue_server(city)?;
    progress!("{server} loses power with mail in its queue, and starts again");
    city.power_off(&server)?;
    city.power_on(&server)?;
    step(city, "after_power_cut")?;

    let server = queue_server(city)?;
    progress!("{server} is lost for good with mail in its queue");
    city.power_off(&server)?;
    step(city, "after_loss")
}

fn queue_server(city: &City) -> Result<String> {
    Ok(fs::read_to_string(city.share().join("queue-server"))?.trim().to_owned())
}

fn step(city: &City, name: &str) -> Result<()> {
    let mut command = city.command(GATEWAY, &["timeout", TIMEOUT_S, "bash"])?;
    command.arg(cargo::root().join("tools/acceptance/src/demo/townhall/steps.sh")).arg(name);
    output_of(name, command.stderr(Stdio::inherit())).map(drop)
}
