//! Searches the disks of servers that have lost power for what a guest and a database wrote, and starts the servers again.

use std::{path::Path, process::Command};

use anyhow::{Context, Result, bail, ensure};
use scp_servers::{City, SOON, now, wait_until};

use super::{ENCRYPTED, UNENCRYPTED, device_of, in_guest};
use crate::{
    demo::{
        SERVERS,
        common::{string, two_replicas},
        database::Shop,
        figures::Figures,
        timeline::{Timeline, seconds},
    },
    progress,
};

/// Offset of the marker in MiB, beyond the range that the scrub has used.
const MARKER_AT: u64 = 8;

pub fn play(city: &mut City, timeline: &mut Timeline, figures: &mut Figures) -> Result<()> {
    let marker = format!("citizen-record-{}-{}", city.servers.run.id, std::process::id());
    let (encrypted, control) = (two_replicas(city, "n1", ENCRYPTED)?, two_replicas(city, "n1", UNENCRYPTED)?);
    for volume in [&encrypted, &control] {
        in_guest(
            city,
            &format!("echo {marker} | dd of={} bs=1M seek={MARKER_AT} conv=fsync", device_of(volume)?),
        )?;
    }
    let mut database = Shop::create(city, "postgres")?;
    database.wait_whole(city, "n1")?;
    query(city, &database, "create table if not exists records (name text)")?;
    query(city, &database, &format!("insert into records values ('{marker}')"))?;
    timeline.reached(
        "the guest has written a marker to both volumes, and a client has committed it to a database",
    );

    let is_split = || city.ask("n1", &["encryption", "show"]).ok().filter(|it| it["threshold"] == 2);
    wait_until(SOON, is_split).context("the city's secret is not split among the servers")?;
    SERVERS.iter().try_for_each(|server| city.power_off(server))?;
    let mut files = Vec::new();
    for server in SERVERS {
        files.extend(files_with(city.servers.get(server)?.disks(), &marker)?);
    }
    let control_id = string(&control["id"])?;
    let (in_control, hits): (Vec<_>, Vec<_>) = files.iter().partition(|file| file.contains(control_id));
    hits.iter().for_each(|file| progress!("the marker is readable in {file}"));
    figures.set("plaintext_hits", hits.len());
    figures.set("plaintext_control_hits", in_control.len());
    timeline.reached(format!(
        "all servers are off. The marker is in {} files of the unencrypted volume, and in {} others",
        in_control.len(),
        hits.len()
    ));

    let on_at = now();
    SERVERS.iter().try_for_each(|server| city.power_on(server))?;
    let read =
        format!("dd if={} bs=1M skip={MARKER_AT} count=1 | head -n 1 | grep -a .", device_of(&encrypted)?);
    ensure!(in_guest(city, &read)? == marker, "the encrypted volume has lost the marker");
    ensure!(
        query(city, &database, "select distinct name from records")? == marker,
        "the database has lost the marker"
    );
    let back_at = timeline.reached(
        "all servers are on again. Nobody typed anything, and the guest and the database have their data",
    );
    figures.set("unattended_return_s", seconds(back_at - on_at));
    Ok(())
}

/// Runs a statement from the VM's server, which has the project's network. Retries until the database answers.
fn query(city: &City, database: &Shop, statement: &str) -> Result<String> {
    let answer = || {
        let vm = city.ask("n1", &["vm", "show", super::VM]).ok()?;
        database.query(city, vm["node"]["name"].as_str()?, statement).ok()
    };
    Ok(wait_until(SOON, answer).context("the database does not answer")?.trim().to_owned())
}

/// The files below a directory that contain a text. GNU grep skips their holes.
fn files_with(dir: &Path, text: &str) -> Result<Vec<String>> {
    let mut grep = Command::new("grep");
    grep.args(["--recursive", "--files-with-matches", "--fixed-strings", "--devices=skip", text]).arg(dir);
    let output = grep.env("LC_ALL", "C").output().context("grep cannot be started")?;
    if !matches!(output.status.code(), Some(0 | 1)) {
        bail!("{} cannot be searched: {}", dir.display(), String::from_utf8_lossy(&output.stderr));
    }
    Ok(String::from_utf8_lossy(&output.stdout).lines().map(str::to_owned).collect())
}
