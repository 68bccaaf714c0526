//! The migration demo: a guest moves live while it writes records, checks a pattern in its memory, and talks to a client.
//!
//! ```text
//!   ten moves ─▶ a drain ─▶ in the middle of a move: the source is killed ─▶ the destination is killed ─▶ the destination hangs
//! ```
//! The results come from the client, from the guest, and from a replica's bytes; not from the city's reports.

mod client;

use std::{
    net::{IpAddr, SocketAddr, TcpListener, TcpStream},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use scp_servers::{
    City, SOON, now, pause,
    records::{AREA, RECORDER, RecordWatch, read_copy},
    wait_for, wait_until,
};
use serde_json::Value;

use self::client::Probe;
use super::{
    SERVERS,
    common::{FLOATING, create_guest, home_of, is_current, items, ssh_within},
    figures::{Figures, Goal, Goals, ZERO},
    node_of,
    timeline::Timeline,
};
use crate::args;

const VM: &str = "mover";
const CLIENT: &str = "10.77.0.200";
const MOVES: u64 = 10;
/// Number of pages after which the guest has checked its whole memory pattern.
const PATTERN_PAGES: u64 = 16 * 64;
const GOALS: Goals = &[
    ("migration_broken_connections", ZERO),
    ("migration_lost_records", ZERO),
    ("migration_bad_pages", ZERO),
    ("migration_late_records", ZERO),
    ("migration_restarts", ZERO),
    // The median pause of the migrations.
    ("migration_pause_ms", Goal::Target(500.0)),
];

struct Scene {
    id: String,
    records: RecordWatch,
    ping: Probe,
    /// Two TCP connections: the first opened by the client, the second by the guest.
    connections: [Probe; 2],
}

pub fn play(city: &mut City, options: args::Demo) -> Result<()> {
    let mut figures = Figures::new(GOALS);
    let played = scenes(city, &mut Timeline::begin(), &mut figures);
    figures.report(played, options)
}

fn scenes(city: &mut City, timeline: &mut Timeline, figures: &mut Figures) -> Result<()> {
    super::found(city, timeline)?;
    super::supply(city, timeline)?;

    let scene = set_up(city)?;
    timeline.reached(format!("VM {VM} writes records, checks its memory, and has two TCP connections"));
    move_around(city, timeline, figures, &scene)?;

    let from = home_of(city, VM)?;
    city.scpctl(from, &["node", "drain", from, "--yes", "--wait"])?;
    city.scpctl(from, &["node", "uncordon", from])?;
    timeline.reached(format!("a drain of {from} has moved it to {}", home_of(city, VM)?));
    check_guest(city, figures, &scene)?;

    for failure in [Failure::SourceDies, Failure::DestinationDies, Failure::DestinationHangs] {
        interrupt(city, timeline, &scene, failure)?;
    }
    city.scpctl("n1", &["vm", "migrate", VM, "--wait"])?;
    scene.records.wait_for(20)?;
    timeline.reached("it moves once more");
    audit(city, figures, &scene)
}

fn set_up(city: &City) -> Result<Scene> {
    let client = city.servers.outsider("client", CLIENT)?;
    let listener = client.inside(|| TcpListener::bind((CLIENT, 9000)))??;
    listener.set_nonblocking(true)?;

    let script = format!("{RECORDER}{}", include_str!("guest.sh").replace("CLIENT", CLIENT));
    city.write("mover.sh", script)?;
    city.scpctl("n1", &["external-network", "create", "public", "--range", FLOATING, "--reaches-servers"])?;

    let options = ["--public", "--allow", "tcp:7", "--allow", "icmp", "--user-data", "mover.sh"];
    let vm = create_guest(city, VM, &options)?;
    let id = vm["id"].as_str().context("vm create returned no id")?.to_owned();
    let address: IpAddr = vm["floating_ip"].as_str().context("the VM has no floating IP")?.parse()?;
    let records = RecordWatch::start(&city.servers, &id)?;
    records.wait_for(20)?;

    let connect = || TcpStream::connect_timeout(&SocketAddr::new(address, 7), Duration::from_secs(1)).ok();
    let inbound =
        client.inside(|| wait_until(SOON, connect))?.context("the client does not reach the guest")?;
    let (outbound, _) =
        wait_until(SOON, || listener.accept().ok()).context("the guest does not reach the client")?;
    let ping = client.inside(|| Probe::ping(address))??;
    whole(city)?;
    Ok(Scene { id, records, ping, connections: [Probe::echo(inbound)?, Probe::echo(outbound)?] })
}

fn move_around(city: &City, timeline: &mut Timeline, figures: &mut Figures, scene: &Scene) -> Result<()> {
    let (mut pauses, mut tcp_pauses) = (Vec::new(), Vec::new());
    for count in 1..=MOVES {
        let (to, begun) = (next(home_of(city, VM)?), now());
        city.scpctl("n1", &["vm", "migrate", VM, "--to", to, "--wait"])?;

        let ended = now();
        scene.records.wait_for(5)?;
        let mut probes = scene.connections.iter().chain([&scene.ping]);
        let is_answered = |it: &Probe| wait_for(SOON, || it.is_broken() || it.has_answer_after(ended));
        ensure!(probes.all(|probe| is_answered(probe).is_some()), "the client is not answered on {to}");

        let runs_on = city.servers_of(&scp_servers::vm_processes()?, &scene.id);
        ensure!(runs_on == [to], "the VM should run on {to}; the process table says {runs_on:?}");

        let (pause, tcp) = (scene.ping.longest_pause_ms(begun), scene.connections[0].longest_pause_ms(begun));
        timeline.reached(format!(
            "move {count}, to {to}: no answer to pings for {pause} ms, over TCP for {tcp} ms"
        ));
        pauses.push(pause);
        tcp_pauses.push(tcp);
        figures.set("migrations", count);
    }

    figures.set("migration_pause_ms_max", pauses.iter().copied().max().unwrap_or_default());
    figures.set("migration_pause_ms", median(pauses));
    figures.set("migration_tcp_pause_ms", median(tcp_pauses));
    Ok(())
}

/// Returns the median. For an even count, that is the upper of the two middle values.
fn median(mut values: Vec<u64>) -> u64 {
    values.sort_unstable();
    values[values.len() / 2]
}

/// Checks that the migrations have not disturbed the guest.
fn check_guest(city: &City, figures: &mut Figures, scene: &Scene) -> Result<()> {
    let pages = || -> Option<(u64, u64)> {
        let said = ssh_within(SOON, city, VM, "cat /run/pages").ok()?;
        let (checked, bad) = said.split_once(' ')?;
        checked.parse().ok().zip(bad.parse().ok())
    };

    let (before, _) = pages().context("the guest does not check its memory")?;
    let after = wait_until(SOON, || pages().filter(|(checked, _)| *checked >= before + PATTERN_PAGES));
    let (checked, bad) = after.context("the guest no longer checks its memory")?;

    let moment = now();
    let works = |it: &&Probe| wait_until(SOON / 3, || it.has_answer_after(moment).then_some(())).is_some();
    figures.set("migration_checked_pages", checked);
    figures.set("migration_bad_pages", bad);
    figures
        .set("migration_broken_connections", scene.connections.iter().filter(|it| !works(it)).count() as u64);
    figures.set("migration_restarts", scene.records.acknowledged().runs.len() as u64 - 1);
    Ok(())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Failure {
    SourceDies,
    DestinationDies,
    DestinationHangs,
}

/// Makes the source or the destination fail during a migration, while both run a QEMU for the guest.
fn interrupt(city: &mut City, timeline: &mut Timeline, scene: &Scene, failure: Failure) -> Result<()> {
    whole(city)?;
    let from = home_of(city, VM)?;
    let (to, witness, runs) = (next(from), next(next(from)), scene.records.acknowledged().runs.len());
    city.scpctl(witness, &["vm", "migrate", VM, "--to", to])?;

    let count = |city: &City| Some(city.servers_of(&scp_servers::vm_processes().ok()?, &scene.id).len());
    wait_until(SOON, || (count(city)? == 2).then_some(())).context("the destination starts no QEMU")?;
    pause(Duration::from_millis(300));

    let (victim, happens) = match failure {
        Failure::SourceDies => (from, "the source, is killed"),
        Failure::DestinationDies => (to, "the destination, is killed"),
        Failure::DestinationHangs => (to, "the destination, is frozen"),
    };

    match failure {
        Failure::DestinationHangs => city.servers.get(victim)?.set_frozen(true)?,
        Failure::SourceDies | Failure::DestinationDies => city.power_off(victim)?,
    }
    timeline.reached(format!("in the middle of a move, {victim}, {happens}"));

    let has_failed = |vm: &Value| {
        vm["migration"]["phase"] == "failed" && vm["phase"] == "running" && node_of(vm) != victim
    };
    let vm = wait_until(SOON, || city.ask(witness, &["vm", "show", VM]).ok().filter(has_failed));
    let vm = vm.context("the move does not fail, or the VM does not run afterwards")?;
    scene.records.wait_for(50)?;

    let restarts = scene.records.acknowledged().runs.len() - runs;
    ensure!(
        restarts == usize::from(failure == Failure::SourceDies),
        "the guest has restarted {restarts} times"
    );

    let how = if restarts == 0 { "continues" } else { "has restarted" };
    timeline.reached(format!(
        "the move has failed with {}; the guest {how} on {}",
        vm["migration"]["error"],
        node_of(&vm)
    ));

    match failure {
        Failure::DestinationHangs => city.servers.get(victim)?.set_frozen(false)?,
        Failure::SourceDies | Failure::DestinationDies => city.power_on(victim)?,
    }
    whole(city)?;
    wait_until(SOON, || (count(city)? == 1).then_some(())).context("the VM still has two processes")
}

fn audit(city: &mut City, figures: &mut Figures, scene: &Scene) -> Result<()> {
    let (volume, acknowledged) = (whole(city)?, scene.records.acknowledged());
    let (mut lost, mut late) = (0, 0);
    let id = volume["id"].as_str().context("volume show returned no id")?;
    for replica in items(&volume["replicas"]) {
        let server = city.servers.get(&node_of(replica))?;
        let disk =
            wait_until(SOON, || read_copy(server, id, AREA).ok()).context("a replica cannot be read")?;
        let damage = acknowledged.compare(&disk);
        (lost, late) = (lost + damage.lost, late + damage.late);
    }

    let acked = acknowledged.records.len() as u64;
    figures.set("migration_acked_records", acked);
    figures.set("migration_lost_records", lost);
    figures.set("migration_late_records", late);
    Ok(())
}

/// Waits until all servers are up and the VM's disk has two replicas in sync, and returns the volume.
fn whole(city: &City) -> Result<Value> {
    let has_two = |volume: &Value| {
        volume["replicas"].as_array().is_some_and(|all| all.len() == 2 && all.iter().all(is_current))
    };
    let is_up = || city.ask("n1", &["status"]).is_ok_and(|status| status["nodes_up"] == 3);
    let volume =
        wait_until(SOON, || city.ask("n1", &["volume", "show", VM]).ok().filter(|it| has_two(it) && is_up()));
    volume.context("the servers are not all up, or the VM's disk is not on two of them")
}

fn next(server: &str) -> &'static str {
    SERVERS[SERVERS.iter().position(|it| *it == server).map_or(0, |at| (at + 1) % SERVERS.len())]
}

/// Live-migrates a VM to another server and back for the default demo, and checks that it has not rebooted.
pub fn there_and_back(city: &City, timeline: &mut Timeline, vm: &str) -> Result<()> {
    let boot = || ssh_within(SOON, city, vm, "cat /proc/sys/kernel/random/boot_id");
    let (before, home) = (boot()?, node_of(&city.ask("n1", &["vm", "show", vm])?));
    let away = node_of(&city.ask("n1", &["vm", "migrate", vm, "--wait"])?);
    city.scpctl("n1", &["vm", "migrate", vm, "--to", &home, "--wait"])?;
    ensure!(boot()? == before, "the guest has restarted during a live migration");
    timeline.reached(format!("scpctl vm migrate: {vm} has moved to {away} and back, without a restart"));
    Ok(())
}
