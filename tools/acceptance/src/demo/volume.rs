//! The volume demo: a guest writes records, and prints each number once the record is durable, while servers fail.
//!
//! ```text
//!   a replica's server is killed ─▶ the guest pauses and continues ─▶ the server returns, its replica is resynced
//!   the VM's server freezes ─▶ the VM runs elsewhere, with its disk ─▶ the old server resumes, and cannot write
//!   a second disk is attached, grown, detached and reverted to a snapshot ─▶ the guest keeps running
//! ```
//! The results come from the guests' own output, which is stored on the servers' disks, and from the volume at the end.

use std::{fs, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use scp_servers::{
    City, Part, SOON, Signal, pause,
    records::{AREA, RECORDER, RecordWatch, read_copy},
    wait_for, wait_until,
};

use super::{
    common::{create_guest, is_current, items, server_of, ssh, ssh_within, two_replicas},
    node_of,
    timeline::{Timeline, seconds},
    watch::ProcessWatch,
};

/// Number of records before the first server failure, between the two failures, and after the second.
const RECORDS: [usize; 3] = [450, 200, 450];
/// How long the resumed server's outdated guest gets to attempt a write, which must be fenced.
const AWAKE: Duration = Duration::from_secs(5);

/// The VM that writes records.
pub(super) struct Ledger {
    id: String,
    pub(super) home: &'static str,
    pub(super) records: RecordWatch,
}

impl Ledger {
    pub(super) fn create(city: &City, script: &str) -> Result<Self> {
        city.write("recorder.sh", script)?;
        let vm = create_guest(city, "ledger", &["--user-data", "recorder.sh"])?;
        let id = vm["id"].as_str().context("vm create returned no id")?.to_owned();
        Ok(Self { home: server_of(&vm["node"])?, records: RecordWatch::start(&city.servers, &id)?, id })
    }
}

pub fn play(city: &mut City, timeline: &mut Timeline) -> Result<()> {
    lose_servers(city, timeline)?;
    second_disk(city, timeline, "n1")?;
    // Stop the VM, which would keep a processor busy for the rest of the demo.
    city.scpctl("n1", &["vm", "stop", "ledger", "--wait"]).map(drop)
}

/// Runs the server failures, which produce all figures of this demo.
pub(super) fn lose_servers(city: &mut City, timeline: &mut Timeline) -> Result<()> {
    let Ledger { id, home, records } = Ledger::create(city, RECORDER)?;
    timeline.reached(format!("VM ledger runs on {home}, and writes numbered records to its disk"));
    records.wait_for(RECORDS[0])?;

    let copy = lose_a_copy(city, timeline, &records, home);
    timeline.measure("volume_acked_records", records.count());

    let copy = copy?;
    records.wait_for(RECORDS[1])?;
    timeline.reached(format!("the guest is at record {} with both replicas", records.count()));
    lose_the_server(city, timeline, &id, home, copy)?;
    records.wait_for(RECORDS[2])?;
    wake(city, timeline, home)?;
    audit(city, timeline, &records, copy)
}

/// Kills and restarts the server of the VM's remote replica.
fn lose_a_copy(
    city: &mut City,
    timeline: &mut Timeline,
    records: &RecordWatch,
    home: &'static str,
) -> Result<&'static str> {
    let volume = two_replicas(city, home, "ledger")?;
    let copy = items(&volume["replicas"]).find(|it| is_current(it) && it["node"]["name"] != home);
    let copy = server_of(&copy.context("no copy is on another server")?["node"])?;
    let killed_at =
        timeline.reached(format!("kill -9 for everything on {copy}, which has the other replica"));
    city.power_off(copy)?;
    records.wait_for(100)?;

    let gap = records.acknowledged().longest_pause(killed_at).context("no record was written")?;
    timeline.measure("replica_pause_s", seconds(gap));
    timeline.reached(format!("the guest continues after {:.2} s, with one replica", gap.as_secs_f64()));
    city.start(copy)?;
    two_replicas(city, home, "ledger").context("the copy is not resynced")?;
    timeline.reached(format!("{copy} is back, and its replica has resynced"));
    Ok(copy)
}

/// Attaches, grows, snapshots, detaches and reverts a second disk, while the guest writes its records.
fn second_disk(city: &City, timeline: &mut Timeline, home: &str) -> Result<()> {
    let volume = |arguments: &[&str]| city.ask(home, &[&["volume"][..], arguments, &["--wait"]].concat());
    let guest = |command: &str| ssh_within(SOON, city, "ledger", command);
    volume(&["create", "extra", "--size", "32MiB", "--vm", "ledger"])?;
    guest("echo kept > /dev/vdc && sync")?;
    volume(&["resize", "extra", "64MiB"])?;
    city.ask(home, &["image", "create", "friday", "--from-volume", "extra", "--wait"])?;
    guest("echo lost > /dev/vdc && sync")?;
    volume(&["detach", "extra"])?;
    volume(&["revert", "extra", "friday"])?;

    // Write and revert again, to test a revert to the snapshot on which the volume is already based.
    volume(&["attach", "extra", "ledger"])?;
    guest("echo lost > /dev/vdc && sync")?;
    volume(&["detach", "extra"])?;
    volume(&["revert", "extra", "friday"])?;
    volume(&["attach", "extra", "ledger"])?;

    let found = guest("head -n 1 /dev/vdc; cat /sys/block/vdc/size")?;
    ensure!(
        found.split_whitespace().collect::<Vec<_>>() == ["kept", "131072"],
        "the second disk is not what it was in its snapshot, with 64 MiB: {found:?}"
    );

    volume(&["detach", "extra"])?;
    timeline.reached("a second disk came, grew, and is what it was in its snapshot; the guest kept running");
    backups(city, timeline, home)
}

/// Backs the second disk up to a folder, deletes it, and restores it.
fn backups(city: &City, timeline: &mut Timeline, home: &str) -> Result<()> {
    let folder = city.share().join("backups");
    fs::create_dir_all(&folder).context("the folder for backups cannot be made")?;
    city.write("passphrase", "a passphrase for backups\n")?;

    let ask = |words: &[&str]| city.ask(home, &[words, &["--wait"]].concat());
    let to = folder.to_str().context("the demo's directory has a strange name")?;
    ask(&["backup", "schedule", "extra", "--to", to, "--passphrase-file", "passphrase"])?;
    city.scpctl(home, &["volume", "delete", "extra", "--purge"])?;
    ask(&["backup", "restore", "extra", "--as", "extra-again"])?;
    ask(&["volume", "attach", "extra-again", "ledger"])?;

    let found = wait_for(SOON, || ssh(city, "ledger", "head -n 1 /dev/vdc").is_ok_and(|it| it == "kept"));
    found.context("the second disk did not come back from its backup")?;
    ask(&["volume", "detach", "extra-again"])?;
    timeline.reached("the second disk was backed up, deleted, and is back from its backup");
    Ok(())
}

/// Freezes the VM's server. To the other servers, this looks the same as a crash.
fn lose_the_server(
    city: &mut City,
    timeline: &mut Timeline,
    id: &str,
    home: &'static str,
    witness: &'static str,
) -> Result<()> {
    let processes = ProcessWatch::start(id, city.servers.names());
    wait_for(SOON, || processes.seen().first.len() == 1).context("the VM is not seen to run")?;

    let stopped_at = timeline.reached(format!("{home}, the VM's server, is frozen with everything on it"));
    city.servers.get(home)?.set_frozen(true)?;

    let elsewhere = wait_until(SOON, || processes.seen().elsewhere(stopped_at, home));
    let (restarted, server) = elsewhere.context("the VM is not started elsewhere")?;
    timeline.reached_at(restarted, format!("the VM's process is on {server}, and has opened its disk"));

    let took = seconds(restarted - stopped_at);
    let earlier = timeline.figures.values["vm_restarted_s"].as_f64().unwrap_or(0.0);
    timeline.measure("vm_restarted_s", earlier.max(took));
    processes.end();

    let vm = city.ask(witness, &["vm", "show", "ledger"])?;
    if node_of(&vm) == home {
        bail!("the VM should be elsewhere than on {home}");
    }

    Ok(())
}

/// Resumes the frozen server, whose guest does not know that it has been replaced.
fn wake(city: &mut City, timeline: &mut Timeline, home: &'static str) -> Result<()> {
    // Resume the volume's processes before `scpd` is killed, because the kernel sends SIGHUP to stopped
    // processes whose parent exits.
    for part in [Part::Copy, Part::Gate, Part::Head] {
        city.servers.get(home)?.wake(part)?;
    }

    // Kill scpd, which would stop the old guest immediately. Then only the replicas' fencing prevents its writes.
    city.end_scpd(home, Signal::KILL)?;
    city.servers.get(home)?.set_frozen(false)?;
    timeline.reached(format!("{home} wakes, its old guest too"));
    pause(AWAKE);
    if city.servers.get(home)?.pids_of(Part::Head)?.is_empty() {
        bail!("the old head has ended, so nobody tried to write");
    }

    city.start_scpd(home)?;
    city.wait_for_node(home, home, "up")
}

/// Compares the disk with the records that were acknowledged to the guests.
fn audit(city: &mut City, timeline: &mut Timeline, records: &RecordWatch, witness: &str) -> Result<()> {
    let acknowledged = records.acknowledged();

    // Bypass the guest, which would answer from its page cache.
    let volume = city.ask(witness, &["volume", "show", "ledger"])?;
    let id = volume["id"].as_str().context("volume show returned no id")?;
    let server = city.servers.get(witness)?;
    let disk = wait_until(SOON, || read_copy(server, id, AREA).ok()).context("the copy cannot be read")?;
    let (damage, count) = (acknowledged.compare(&disk), acknowledged.records.len());
    timeline.measure("volume_acked_records", count);
    timeline.measure("volume_lost_records", damage.lost);
    timeline.measure("old_epoch_writes", damage.late);
    timeline.reached(format!(
        "the disk is compared with {count} records that were acknowledged to {} runs of the guest",
        acknowledged.runs.len()
    ));

    Ok(())
}

/// Creates a city, and runs only this part of the demo.
pub fn alone(city: &mut City, timeline: &mut Timeline) -> Result<()> {
    super::found(city, timeline)?;
    super::supply(city, timeline)?;
    play(city, timeline)
}
