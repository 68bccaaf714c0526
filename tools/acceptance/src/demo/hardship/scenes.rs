//! The scenes with slow disks, a switch that restarts, full disks and a power cut. Each ends its fault, also after an error.

use std::{
    fs::{self, File},
    io::{ErrorKind, Write},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use scp_servers::{Server, Signal, now, pause, vm_processes, wait_until};

use super::{Hardship, RECOVERY_TIMEOUT, retry, services::Client, status};
use crate::{
    demo::{
        SERVERS, WATCH_AFTER,
        common::{items, other_than},
        timeline::seconds,
    },
    progress,
};

const SYNC_DELAY: Duration = Duration::from_millis(250);
const LEADER_KILLS: usize = 5;
const ELECTION_S_MAX: f64 = 10.0;
const ALL_LINKS_DOWN: Duration = Duration::from_secs(30);
const ONE_LINK_DOWN: Duration = Duration::from_secs(60);
const DISKS_FULL: Duration = Duration::from_secs(60);
const FULL_DISK_RECOVERY_S_MAX: f64 = 60.0;

const SYNCED: &str = "/var/lib/scp/canary-synced";
const UNSYNCED: &str = "/var/lib/scp/canary-unsynced";
const CANARY: &[u8] = &[b'c'; 1 << 18];

impl Hardship<'_> {
    /// Waits until all servers are up and agree on the leader. Returns the leader and its term.
    pub(super) fn leader(&self) -> Result<(&'static str, u64)> {
        let view = |server| {
            let status = status(self.city, server)?;
            let node = items(&status["nodes"]).find(|node| node["id"] == status["leader"]);
            let leader = SERVERS
                .into_iter()
                .find(|name| node.is_some_and(|node| node["name"] == *name) && status["nodes_up"] == 3);
            leader
                .zip(status["term"].as_u64())
                .with_context(|| format!("{server} reports: {}", status["sentence"]))
        };

        retry(RECOVERY_TIMEOUT, || {
            let views = SERVERS.into_iter().map(view).collect::<Result<Vec<_>>>()?;
            ensure!(
                views.iter().all(|view| *view == views[0]),
                "the servers have different leaders: {views:?}"
            );
            Ok(views[0])
        })
    }
}

/// Writes and syncs a file on the server. Returns the duration of the sync.
pub fn write_synced(server: &Server) -> Result<Duration> {
    let mut file = File::create(server.path(SYNCED)?)?;
    file.write_all(CANARY)?;
    let started = now();
    file.sync_all()?;
    Ok(started.elapsed())
}

pub(super) fn slow_disks(demo: &mut Hardship) -> Result<()> {
    demo.city.on_all(|server| server.set_sync_delay(SYNC_DELAY))?;
    let (mut elections, mut syncs) = (Vec::new(), Vec::new());
    let outcome = (0..LEADER_KILLS).try_for_each(|_| {
        syncs.extend(demo.city.on_all(|server| write_synced(server))?);
        kill_leader(demo).map(|took| elections.push(took))
    });

    demo.city.on_all(|server| server.set_sync_delay(Duration::ZERO))?;
    demo.figures.set("slow_disk_each_election_s", elections.clone());
    outcome?;
    demo.goal("slow_disk_election_s", elections.into_iter().fold(0.0, f64::max), ELECTION_S_MAX);
    syncs.sort();

    let median = syncs[syncs.len() / 2];
    demo.figures.set("slow_disk_median_sync_s", seconds(median));
    ensure!(median >= SYNC_DELAY, "the disks were not slow: {syncs:?}");

    Ok(())
}

/// Kills the leader's `scpd`, and returns the seconds until another server has committed a write.
fn kill_leader(demo: &mut Hardship) -> Result<f64> {
    let (leader, term) = demo.leader()?;
    let survivor = other_than(leader);
    let killed = now();
    demo.city.end_scpd(leader, Signal::KILL)?;

    let written = retry(Duration::from_secs(60), || demo.write_to_api(survivor));
    let took = seconds(killed.elapsed());
    demo.city.start_scpd(leader)?;
    written.with_context(|| format!("no write was committed for {took} s after the loss of {leader}"))?;

    let new_term = status(demo.city, survivor)?["term"].as_u64().unwrap_or_default();
    ensure!(new_term > term, "there was no election after the loss of {leader}");

    progress!(
        "leader {leader} is killed in term {term}: a write is committed after {took} s, in term {new_term}"
    );
    Ok(took)
}

/// Simulates a restart of the network switch. The link of the VM's server returns last.
pub(super) fn switch_restart(demo: &mut Hardship) -> Result<()> {
    let home = demo.city.servers_of(&vm_processes()?, &demo.monitor.services.vm_id).pop();
    let home = home.context("the VM does not run")?;
    let starts = demo.monitor.history().vm_starts.len();
    demo.city.on_all(|server| server.set_cable(false))?;

    let down = now();
    progress!("all links are down");
    pause(ALL_LINKS_DOWN);

    let has_written =
        Client::ALL.into_iter().any(|client| demo.monitor.history().writes.has_written(client, down));
    demo.city.on_all(|server| server.set_cable(server.name != home))?;
    progress!("the links are up, except that of {home}, which runs the VM");
    pause(ONE_LINK_DOWN - ALL_LINKS_DOWN);

    let carrier = demo.city.servers.get(&home)?.path("/sys/class/net/eth0/carrier").map(fs::read_to_string);
    demo.city.on_all(|server| server.set_cable(true))?;
    ensure!(!has_written && carrier??.trim() == "0", "the links were not down");

    let recovered = demo.wait_for_services(now());
    pause(WATCH_AFTER);

    let restarts = demo.monitor.history().vm_starts.len() - starts;
    demo.goal("switch_vm_restarts", restarts, 0);
    recovered
}

pub(super) fn full_disks(demo: &mut Hardship) -> Result<()> {
    let filled = demo.city.on_all(|server| keep_full(server));
    let freed = now();
    demo.city.on_all(|server| server.free_disk())?;
    filled?;
    progress!("all disks were full for {} s, and have space again", DISKS_FULL.as_secs());
    demo.wait_for_services(freed)?;
    retry(RECOVERY_TIMEOUT, || demo.write_to_api("n1"))?;
    demo.goal("full_disk_recovery_s", seconds(freed.elapsed()), FULL_DISK_RECOVERY_S_MAX);
    Ok(())
}

/// Keeps the disk full, taking any space that the server frees, as a runaway log would.
fn keep_full(server: &Server) -> Result<()> {
    let (started, path, mut refusals) = (now(), server.path("/var/lib/scp/canary-full")?, Vec::new());
    while started.elapsed() < DISKS_FULL {
        server.fill_disk()?;
        let written =
            File::options().create(true).append(true).open(&path).and_then(|mut it| it.write_all(CANARY));
        refusals.push(written.is_err_and(|error| error.kind() == ErrorKind::StorageFull));
        pause(Duration::from_secs(1));
    }

    let refused = refusals.iter().filter(|is_refused| **is_refused).count();
    ensure!(refused * 10 >= refusals.len() * 9, "the disk of {} refused only {refused} writes", server.name);

    Ok(())
}

/// Cuts the power, leaving an unsynced file as proof that the cut drops data. Call [`write_synced`] first.
pub fn cut_power(server: &mut Server) -> Result<()> {
    // Stop all processes first, or one could sync the whole file system between the write and the cut.
    server.stop_processes()?;
    // Append instead of truncating, because ext4 flushes a truncated file when it is closed.
    File::options().create(true).append(true).open(server.path(UNSYNCED)?)?.write_all(CANARY)?;
    server.kill_everything().map(drop)
}

/// Whether the unsynced file of [`cut_power`] is lost. Fails if the synced one is.
pub fn has_lost_canary(server: &Server) -> Result<bool> {
    ensure!(fs::read(server.path(SYNCED)?)? == CANARY, "the disk of {} has lost synced data", server.name);
    Ok(fs::read(server.path(UNSYNCED)?).unwrap_or_default() != CANARY)
}

pub(super) fn power_cut(demo: &mut Hardship) -> Result<()> {
    demo.city.on_all(|server| write_synced(server))?;

    // Cut the power right after a write is acknowledged, when that write is most likely to be lost.
    let since = now();
    wait_until(Duration::from_secs(10), || {
        demo.monitor.history().writes.has_written(Client::Uploads, since).then_some(())
    });

    let cut = demo.city.on_all(cut_power);
    progress!("all servers have lost power, and start again");
    let on = now();
    cut.and(demo.city.start_all())?;

    let dropped = demo.city.on_all(|server| has_lost_canary(server))?;
    let dropped = dropped.into_iter().filter(|is_dropped| *is_dropped).count();
    demo.figures.set("power_cut_canaries_lost", dropped);
    ensure!(dropped == SERVERS.len(), "only {dropped} servers have lost their unsynced file");

    demo.wait_for_services(on)?;
    demo.figures.set("power_cut_recovery_s", seconds(on.elapsed()));
    Ok(())
}
