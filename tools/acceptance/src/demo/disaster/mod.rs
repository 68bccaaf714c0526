//! The disaster demo: all servers are destroyed, and new ones rebuild the city from its backup target 40 days later.
//!
//! ```text
//!   n1, n2, n3 ── two backups ──▶ n7: sshd, MinIO or a partner city ── init, join, restore ──▶ n4, n5, n6
//! ```
//! n8 is a trial rebuild that runs beside the original. This file only powers servers on and off. `steps.sh` has everything else, and appends its results to the file `figures`.
//! `SCP_DISASTER_TARGET` is `sftp`, `s3` or `partner`, and `SCP_DISASTER_MIB` sets the data in the volume of 2 TiB.
//!
//! # Caveats
//! - The 40 days pass only for the platform's own programs (`clock.c`), and not with S3: MinIO checks the time of a signature.
//! - With less data, the system disks are no longer smaller than the data.

use std::{env, process::Stdio};

use anyhow::{Context, Result, bail};
use scp_servers::{City, output_of};

use super::{
    SERVERS,
    app::{third_party, wordpress},
    figures::{Figures, Goal, Goals, ZERO},
};
use crate::{
    args::{Demo, Part},
    cargo, guest, openstack,
    packages::{self, Step},
    progress,
};

const GOALS: Goals = &[
    // Number of commands needed to rebuild the city, without the joins. The commands for a partner city
    // (export, new treaty and vault) are counted in `disaster_partner_commands`.
    ("disaster_commands", Goal::AtMost(2.0)),
    ("disaster_lost_records", ZERO),
    // Rows without their file, from fast writers on both engines.
    ("disaster_torn_records", ZERO),
    ("disaster_changed_settings", ZERO),
    ("disaster_plaintext_hits", ZERO),
    // A positive control for the plaintext search: the state has host names in the clear, so
    // the site's must be found on the servers.
    ("disaster_control_hits", Goal::AtLeast(1)),
    ("large_volume_equal", Goal::True),
    // Services whose last backup from before the disaster has disappeared after the rebuilt city's first backup.
    ("disaster_lost_backups", ZERO),
    // Backups that a forgotten trial city has made in the target of the original.
    ("disaster_trial_backups", ZERO),
];

const NEW_SERVERS: [&str; 3] = ["n4", "n5", "n6"];
const TARGET_SERVER: &str = "n7";
const TRIAL_SERVER: &str = "n8";
const DATA_MIB: u64 = 2048;
/// Timeout of one step, allowing for debug builds on a busy machine.
const TIMEOUT_S: &str = "3600";

pub(super) fn play(city: &mut City, options: Demo) -> Result<()> {
    play_with(city, &env::var("SCP_DISASTER_TARGET").unwrap_or_else(|_| "sftp".into()), options)
}

/// Runs the demo with the given kind of backup target, as a nightly test step.
pub fn check(target: &str) -> Result<()> {
    packages::install(&[Step::Build, Step::Servers])?;
    let city = guest::city(&cargo::build_binaries()?, &super::servers(Part::Disaster))?;
    city.run(|city| play_with(city, target, Demo::default()))
}

fn play_with(city: &mut City, target: &str, options: Demo) -> Result<()> {
    prepare(city, target)?;
    let (played, mut figures) = (scenes(city), Figures::new(GOALS));
    figures.read(&city.share().join("figures"));
    figures.report(played, options)
}

/// Fetches what the servers cannot download, and writes the options of `steps.sh`.
fn prepare(city: &City, target: &str) -> Result<()> {
    let size = env::var("SCP_DISASTER_MIB").map_or(Ok(DATA_MIB), |text| text.parse());
    let data_mib = size.context("SCP_DISASTER_MIB must be a whole number")?;
    packages::install(&[Step::Disaster])?;

    match target {
        // Only unpack sshd: if installed, it would start when this machine boots.
        "sftp" => packages::unpack("openssh-server", &city.share().join("openssh"))?,
        "s3" => std::os::unix::fs::symlink(openstack::install_minio()?, city.bin().join("minio"))?,
        "partner" => {}
        _ => bail!("SCP_DISASTER_TARGET is {target:?}; use sftp, s3 or partner"),
    }

    city.write("options.env", format!("TARGET={target} DATA_MIB={data_mib}\n"))?;
    third_party::fetch(city, wordpress::NAME)
}

fn scenes(city: &mut City) -> Result<()> {
    switch_on(city, SERVERS)?;
    city.servers.get(TRIAL_SERVER)?.start()?;
    step(city, SERVERS[0], "before_disaster")?;
    SERVERS.into_iter().chain([TARGET_SERVER, TRIAL_SERVER]).try_for_each(|server| city.power_off(server))?;
    progress!("n1, n2 and n3 are destroyed; the new servers are n4, n5 and n6");
    switch_on(city, NEW_SERVERS)?;
    step(city, NEW_SERVERS[0], "after_disaster")
}

fn switch_on(city: &mut City, servers: [&str; 3]) -> Result<()> {
    servers.into_iter().chain([TARGET_SERVER]).try_for_each(|server| city.servers.get(server)?.start())
}

/// Runs a step of the script. Unlike [`City::step`], it shows the messages as they come.
fn step(city: &City, server: &str, name: &str) -> Result<()> {
    let mut command = city.command(server, &["timeout", TIMEOUT_S, "bash"])?;
    command.arg(cargo::root().join("tools/acceptance/src/demo/disaster/steps.sh")).arg(name);
    output_of(name, command.stderr(Stdio::inherit())).map(drop)
}
