//! The migration demo: a guest moves live while it writes records, checks a pattern in its memory, and talks to a client.
//!
//! ```text
//!   ten moves ─▶ a drain ─▶ in the middle of a move: the source is killed ─▶ the destination is killed ─▶ the destination hangs
//! ```
//! The results come from the client, from the guest, and from a replica's bytes; not from the city's reports.

mod client;

use std::{
    collections::BTreeMap,
    net::{IpAddr, SocketAddr, TcpListener, TcpStream},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use scp_servers::{
    City, SOON, now, pause,
    records::{AREA, RECORDER, RecordWatch, read_copy},
    wait_until,
};
use serde_json::Value;

use self::client::Probe;
use super::{
    SERVERS,
    network::FLOATING,
    node_of,
    timeline::{Measures, Timeline},
};
use crate::{args, progress};

const VM: &str = "mover";
const CLIENT: &str = "10.77.0.200";
const MOVES: u64 = 10;
/// The goal for the median pause, on an idle machine.
const PAUSE_MS_MAX: u64 = 500;
/// The guest checks all of its pattern within so many pages.
const PATTERN_PAGES: u64 = 16 * 64;
const ZERO: [&str; 5] = [
    "migration_broken_connections",
    "migration_lost_records",
    "migration_bad_pages",
    "migration_late_records",
    "migration_restarts",
];

type Figures = BTreeMap<&'static str, u64>;

struct Scene {
    id: String,
    records: RecordWatch,
    ping: Probe,
    /// The client has opened the first, and the guest the second.
    connections: [Probe; 2],
}

pub fn play(city: &mut City, options: args::Demo) -> Result<()> {
    let mut figures = Figures::new();
    let played = scenes(city, &mut Timeline::begin(), &mut figures);
    figures.iter().for_each(|(name, value)| eprintln!("  {name:<30} {value}"));
    if let Err(error) = &played {
        progress!("the demo stops here: {error:#}");
        SERVERS.iter().for_each(|it| eprintln!("--- the end of scpd.log on {it}\n{}", city.log_end(it)));
    }
    played?;
    if figures["migration_pause_ms"] > PAUSE_MS_MAX {
        eprintln!("  slow: the goal for migration_pause_ms is at most {PAUSE_MS_MAX}, on an idle machine");
    }
    if options.json {
        println!("{:#}", serde_json::json!(figures));
    }
    let broken: Vec<&str> = ZERO.into_iter().filter(|name| figures[name] != 0).collect();
    ensure!(broken.is_empty(), "a promise is broken: {}", broken.join(", "));
    Ok(())
}

fn scenes(city: &mut City, timeline: &mut Timeline, figures: &mut Figures) -> Result<()> {
    super::found(city, timeline, &mut Measures::default())?;
    super::supply(city, timeline)?;
    let scene = set_up(city)?;
    timeline.reached(format!("VM {VM} writes records, checks its memory, and has two TCP connections"));
    move_around(city, timeline, figures, &scene)?;
    let from = home(city, "n1")?;
    city.scpctl(from, &["node", "drain", from, "--yes", "--wait"])?;
    city.scpctl(from, &["node", "uncordon", from])?;
    timeline.reached(format!("a drain of {from} has moved it to {}", home(city, from)?));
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
    let create = ["vm", "create", VM, "--image", "guest", "--flavor", "tiny", "--keypair", "me", "--public"];
    let options = ["--allow", "tcp:7", "--allow", "icmp", "--user-data", "mover.sh", "--wait"];
    let vm = city.ask("n1", &[&create[..], &options].concat())?;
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
        let (to, begun) = (next(home(city, "n1")?), now());
        city.scpctl("n1", &["vm", "migrate", VM, "--to", to, "--wait"])?;
        let ended = now();
        scene.records.wait_for(5)?;
        let mut probes = scene.connections.iter().chain([&scene.ping]);
        let is_answered =
            |it: &Probe| wait_until(SOON, || (it.is_broken() || it.has_answer_after(ended)).then_some(()));
        ensure!(probes.all(|probe| is_answered(probe).is_some()), "the client is not answered on {to}");
        let runs_on = city.servers_of(&scp_servers::vm_processes()?, &scene.id);
        ensure!(runs_on == [to], "the VM should run on {to}; the process table says {runs_on:?}");
        let (pause, tcp) = (scene.ping.longest_pause_ms(begun), scene.connections[0].longest_pause_ms(begun));
        timeline.reached(format!(
            "move {count}, to {to}: no answer to pings for {pause} ms, over TCP for {tcp} ms"
        ));
        pauses.push(pause);
        tcp_pauses.push(tcp);
        figures.insert("migrations", count);
    }
    figures.insert("migration_pause_ms_max", pauses.iter().copied().max().unwrap_or_default());
    figures.insert("migration_pause_ms", median(pauses));
    figures.insert("migration_tcp_pause_ms", median(tcp_pauses));
    Ok(())
}

/// The upper one of the middle two.
fn median(mut values: Vec<u64>) -> u64 {
    values.sort_unstable();
    values[values.len() / 2]
}

/// After the moves that must not have disturbed it.
fn check_guest(city: &City, figures: &mut Figures, scene: &Scene) -> Result<()> {
    let pages = || -> Option<(u64, u64)> {
        let said = in_guest(city, VM, "cat /run/pages").ok()?;
        let (checked, bad) = said.split_once(' ')?;
        checked.parse().ok().zip(bad.parse().ok())
    };
    let (before, _) = pages().context("the guest does not check its memory")?;
    let after = wait_until(SOON, || pages().filter(|(checked, _)| *checked >= before + PATTERN_PAGES));
    let (checked, bad) = after.context("the guest no longer checks its memory")?;
    let moment = now();
    let works = |it: &&Probe| wait_until(SOON / 3, || it.has_answer_after(moment).then_some(())).is_some();
    figures.extend([
        ("migration_checked_pages", checked),
        ("migration_bad_pages", bad),
        ("migration_broken_connections", scene.connections.iter().filter(|it| !works(it)).count() as u64),
        ("migration_restarts", scene.records.acknowledged().runs.len() as u64 - 1),
    ]);
    Ok(())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Failure {
    SourceDies,
    DestinationDies,
    DestinationHangs,
}

/// Lets one side fail while both have a QEMU for the guest.
fn interrupt(city: &mut City, timeline: &mut Timeline, scene: &Scene, failure: Failure) -> Result<()> {
    whole(city)?;
    let from = home(city, "n1")?;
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
        Failure::SourceDies | Failure::DestinationDies => drop(city.servers.get(victim)?.kill_everything()?),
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
    for replica in volume["replicas"].as_array().into_iter().flatten() {
        let server = city.servers.get(&node_of(replica))?;
        let disk =
            wait_until(SOON, || read_copy(server, id, AREA).ok()).context("a replica cannot be read")?;
        let damage = acknowledged.compare(&disk);
        (lost, late) = (lost + damage.lost, late + damage.late);
    }
    let acked = acknowledged.records.len() as u64;
    figures.extend([
        ("migration_acked_records", acked),
        ("migration_lost_records", lost),
        ("migration_late_records", late),
    ]);
    Ok(())
}

/// Waits until all servers are up and the VM's disk has two replicas in sync, and returns the volume.
fn whole(city: &City) -> Result<Value> {
    let has_two = |volume: &Value| {
        let is_current = |replica: &Value| replica["in_sync"] == true && replica["up"] == true;
        volume["replicas"].as_array().is_some_and(|all| all.len() == 2 && all.iter().all(is_current))
    };
    let is_up = || city.ask("n1", &["status"]).is_ok_and(|status| status["nodes_up"] == 3);
    let volume =
        wait_until(SOON, || city.ask("n1", &["volume", "show", VM]).ok().filter(|it| has_two(it) && is_up()));
    volume.context("the servers are not all up, or the VM's disk is not on two of them")
}

fn home(city: &City, asked: &str) -> Result<&'static str> {
    let node = node_of(&city.ask(asked, &["vm", "show", VM])?);
    SERVERS.into_iter().find(|server| *server == node).context("the VM is on no server")
}

fn next(server: &str) -> &'static str {
    SERVERS[SERVERS.iter().position(|it| *it == server).map_or(0, |at| (at + 1) % SERVERS.len())]
}

fn in_guest(city: &City, vm: &str, command: &str) -> Result<String> {
    let words = ["vm", "ssh", "-i", "me.key", &format!("root@{vm}"), command];
    let output = wait_until(SOON, || city.scpctl("n1", &words).ok());
    output.map(|text| text.trim().to_owned()).with_context(|| format!("the guest does not run: {command}"))
}

/// For the tour: a VM moves to another server and back, and is still in the same boot.
pub fn there_and_back(city: &City, timeline: &mut Timeline, vm: &str) -> Result<()> {
    let boot = || in_guest(city, vm, "cat /proc/sys/kernel/random/boot_id");
    let (before, home) = (boot()?, node_of(&city.ask("n1", &["vm", "show", vm])?));
    let away = node_of(&city.ask("n1", &["vm", "migrate", vm, "--wait"])?);
    city.scpctl("n1", &["vm", "migrate", vm, "--to", &home, "--wait"])?;
    if boot()? != before {
        bail!("the guest has restarted during a live migration");
    }
    timeline.reached(format!("scpctl vm migrate: {vm} has moved to {away} and back, without a restart"));
    Ok(())
}
