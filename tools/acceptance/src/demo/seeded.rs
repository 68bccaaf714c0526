//! `cargo xtask mutants demo`: proves that the demo really measures its figures, by making each fail with a seeded bug.

use anyhow::{Result, ensure};
use scp_servers::{City, Options};

use super::{database, timeline::Timeline, volume};
use crate::{
    cargo, guest,
    packages::{self, Step},
    progress,
};

/// Each of the demo's measurements, and the seeded bug that must make it miss its goal.
const FIGURES: [(&str, &str); 20] = [
    ("volume_acked_records", "lost-copy-awaited"),
    ("volume_lost_records", "missing-forgotten"),
    ("old_epoch_writes", "old-head-served"),
    ("replica_pause_s", "silent-server-awaited"),
    ("vm_restarted_s", "death-noticed-late"),
    ("pg_create_s", "copy-begins-late"),
    ("pg_acked_rows", "primary-never-replaced"),
    ("pg_lost_rows", "replicas-not-awaited"),
    ("pg_doubled_rows", "row-repeated"),
    ("pg_failover_s", "death-noticed-late"),
    ("mysql_acked_rows", "primary-never-replaced"),
    ("mysql_lost_rows", "replicas-not-awaited"),
    ("mysql_doubled_rows", "row-repeated"),
    ("mysql_failover_s", "death-noticed-late"),
    ("app_push_s", "copy-begins-late"),
    ("app_deploy_failed_requests", "last-instance-unguarded"),
    ("app_outage_s", "death-noticed-late"),
    ("app_acked_orders", "primary-never-replaced"),
    ("app_lost_orders", "replicas-not-awaited"),
    ("app_lost_uploads", "share-is-local"),
];

/// Checks the named figures, or all, each on a new city.
pub fn check(names: &[String]) -> Result<()> {
    let known = FIGURES.map(|(figure, _)| figure);
    for name in names {
        ensure!(
            known.contains(&name.as_str()),
            "{name:?} is no such figure; there are: {}",
            known.join(", ")
        );
    }

    packages::install(&[Step::Build, Step::Servers])?;
    let binaries = cargo::build_binaries_with(&["--features", "scp-daemon/mutations"])?;
    let mut unchanged = Vec::new();
    for (figure, bug) in
        FIGURES.into_iter().filter(|(figure, _)| names.is_empty() || names.iter().any(|it| it == figure))
    {
        progress!("=== {figure} with {bug}");
        let mut city = guest::city(&binaries, &Options::default())?;
        city.seed_bug(bug)?;

        let mut timeline = Timeline::begin();
        if let Err(error) = measure(&mut city, figure, &mut timeline) {
            progress!("the demo stops here: {error:#}");
        }
        city.servers.end()?;

        match timeline.figures.missed(figure) {
            Some(value) => println!("{figure:<22} {value:>8}  with {bug}"),
            None => {
                progress!("all that was measured: {}", timeline.figures.values);
                unchanged.push(figure);
            }
        }
    }

    ensure!(unchanged.is_empty(), "these do not show their seeded bug: {}", unchanged.join(", "));
    Ok(())
}

/// Runs the part of the demo that measures the figure.
fn measure(city: &mut City, figure: &str, timeline: &mut Timeline) -> Result<()> {
    if figure.starts_with("app_") {
        return super::app::alone(city, timeline);
    }

    super::found(city, timeline)?;
    super::supply(city, timeline)?;

    let engine = match figure.split('_').next() {
        Some("pg") => "postgres",
        Some("mysql") => "mysql",
        _ => return volume::lose_servers(city, timeline),
    };

    database::create_guests(city)?;
    database::lose_primary(city, timeline, engine).map(drop)
}
