//! `cargo xtask demo`: three servers, one city, and an application and a VM that survive the death of their server.
//!
//! ```text
//! servers on ─ init ─ join, join ─ app push ─ vm create ─ log in ─ same list from all three
//!      kill -9 everything on their server ─ declared dead ─ VM's process elsewhere ─ guest up ─ no order is lost
//!      the server is switched on again ─ it removes what it no longer owns ─ nothing ran twice
//! ```
//! That is the tour. `demo all` has networks, volumes and databases in place of the application.
//!
//! # Guarantees
//! - Measurements are taken from outside: VM processes are counted in the machine's process
//!   table over all servers' namespaces, from before the kill to the end, not asked of the city.
//! - It fails when a promise is broken: a double run, a VM that does not come back, a node that does not
//!   return, lists that differ. Slow numbers are marked, and do not fail: the machine may be busy.
//! - Whatever happens, nothing is left behind, except with `--keep`.

pub mod app;
pub mod browser;
mod cities;
mod clients;
pub(crate) mod common;
mod compose;
pub mod database;
mod debian13;
mod diagnosis;
pub mod disaster;
mod figures;
pub mod forward;
mod hardship;
pub mod interruptions;
mod legacy;
mod migrate;
mod network;
mod operations;
mod outages;
pub mod pilots;
mod release_upgrade;
mod restart;
pub mod seeded;
mod shutdown;
mod source;
mod sovereignty;
mod storage;
mod summary;
mod theft;
mod timeline;
mod townhall;
pub mod updates;
mod upgrade;
mod volume;
mod watch;

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use scp_servers::{City, Options, SOON, now, pause, wait_for, wait_until};
use serde_json::Value;

use self::{
    common::{home_of, other_than},
    figures::verdict,
    timeline::{Timeline, seconds},
    watch::{EventWatch, ProcessWatch},
};
use crate::{
    args::{self, Part},
    cargo,
    console::Console,
    guest,
    packages::{self, Step},
    progress,
};

/// How long the VM's processes are watched after the lost server has come back: several times what
/// starting a VM takes.
const WATCH_AFTER: Duration = Duration::from_secs(8);

const SERVERS: [&str; 3] = ["n1", "n2", "n3"];

enum Play {
    /// A demo part that records its results in the same `Timeline` as the default demo (the tour).
    Tour(fn(&mut City, &mut Timeline) -> Result<()>),
    /// A demo part that reports its own measurements.
    Separate(fn(&mut City, args::Demo) -> Result<()>),
}

fn scenario(part: Part) -> Play {
    match part {
        Part::Tour => Play::Tour(tour),
        Part::All => Play::Tour(play),
        Part::City => Play::Tour(found),
        Part::App => Play::Tour(app::alone),
        Part::Network => Play::Tour(network::alone),
        Part::Volume => Play::Tour(volume::alone),
        Part::Shutdown => Play::Tour(shutdown::alone),
        Part::Restart => Play::Tour(restart::alone),
        Part::Database => Play::Tour(database::alone),
        Part::Server => Play::Separate(|city, _| found_quietly(city)),
        Part::Cities => Play::Separate(cities::play),
        Part::Pilots => Play::Separate(pilots::play),
        Part::Console => Play::Separate(browser::play),
        Part::Diagnosis => Play::Separate(diagnosis::play),
        Part::Import => Play::Separate(browser::import),
        Part::Storage => Play::Separate(storage::play),
        Part::Migrate => Play::Separate(migrate::play),
        Part::Sovereignty => Play::Separate(sovereignty::play),
        Part::Theft => Play::Separate(theft::play),
        Part::Debian13 => Play::Separate(debian13::play),
        Part::Upgrade => Play::Separate(upgrade::play),
        Part::ReleaseUpgrade => Play::Separate(release_upgrade::play),
        Part::StoppedUpgrade => Play::Separate(release_upgrade::play_stopped),
        Part::Hardship => Play::Separate(hardship::play),
        Part::Outages => Play::Separate(outages::play),
        Part::Operations => Play::Separate(operations::play),
        Part::Townhall => Play::Separate(townhall::play),
        Part::Compose => Play::Separate(compose::play),
        Part::Images => Play::Separate(compose::stock::play),
        Part::Updates => Play::Separate(updates::play),
        Part::Source => Play::Separate(source::play),
        Part::Legacy => Play::Separate(legacy::play),
        Part::Disaster => Play::Separate(disaster::play),
    }
}

fn servers(part: Part) -> Options {
    let count = match part {
        Part::Server | Part::Images => 1,
        // These parts have a partner city.
        Part::Cities | Part::Pilots | Part::Console | Part::Theft => 4,
        Part::Sovereignty => 5,
        // One more server has the town's own services.
        Part::Townhall
        | Part::ReleaseUpgrade
        | Part::StoppedUpgrade
        | Part::Outages
        | Part::Updates
        | Part::Source => SERVERS.len() + 1,
        // Three servers that are destroyed, three replacements, the backup target, and a trial city.
        Part::Disaster => 8,
        _ => SERVERS.len(),
    };
    Options { count, libvirt: part != Part::Cities }
}

/// Runs `cargo xtask demo`.
pub fn demo(options: args::Demo) -> Result<()> {
    if options.own_disks && !matches!(options.part, Part::City | Part::Server) {
        bail!("--own-disks is for an empty city: cargo xtask demo city --own-disks --keep");
    }
    if let Some(duration) = summary::duration(options.part) {
        progress!("{duration}");
    }

    packages::install(&[Step::Build, Step::Servers])?;
    if options.part == Part::Console {
        // One of its tasks reads the manual.
        crate::web::refresh_manual()?;
    }
    progress!("compiling scpd and scpctl");
    let binaries = cargo::build_binaries()?;

    progress!("setting up the servers on this machine");
    let mut city = guest::city(&binaries, &servers(options.part))?;
    if options.own_disks {
        city.add_own_disks()?;
    }

    match scenario(options.part) {
        Play::Tour(play) => with_timeline(city, play, options)?,
        Play::Separate(play) if options.keep => {
            let played = play(&mut city, options).inspect_err(|_| city.print_logs());
            keep(city).and(played)?;
        }
        Play::Separate(play) => city.run(|city| play(city, options))?,
    }
    eprintln!("\n{}", summary::conclusion(options.part));
    Ok(())
}

fn with_timeline(
    mut city: City,
    play: fn(&mut City, &mut Timeline) -> Result<()>,
    options: args::Demo,
) -> Result<()> {
    let mut timeline = Timeline::begin();
    let told = play(&mut city, &mut timeline);
    if let Err(error) = &told {
        progress!("the demo stops here: {error:#}");
        city.print_logs();
    }
    eprint!("{}", timeline.show());

    if options.json && told.is_ok() {
        println!("{:#}", timeline.json());
    }

    if options.keep {
        if told.is_ok() { keep_and_invite(city, options.part)? } else { keep(city)? }
    } else {
        city.servers.end()?;
        progress!("everything is cleaned up");
    }

    told?;
    timeline.figures.excuse_missing();
    verdict(&timeline.figures.broken())
}

/// Connects the city with this machine, and prints where a browser finds it.
fn keep_and_invite(city: City, part: Part) -> Result<()> {
    let has_shop = part == Part::Tour;
    let url = has_shop.then(|| browser::open_applications(&city).and_then(|()| forward::to_shop(&city)));
    let login = forward::to_mirror(&city).and_then(|()| browser::open(&city));
    keep(city)?;
    browser::invite(&login?);
    url.transpose()?.into_iter().for_each(|url| eprintln!("Open the shop in your browser:\n\n  {url}\n"));
    Ok(())
}

fn tour(city: &mut City, timeline: &mut Timeline) -> Result<()> {
    found(city, timeline)?;
    supply(city, timeline)?;

    let mut shop = app::Shop::open(city, timeline)?;
    let mut vm = String::new();
    shop.gather(city, timeline, |timeline| create(city, timeline).map(|id| vm = id))?;
    look_inside(city, timeline)?;
    migrate::there_and_back(city, timeline, "web")?;
    compare_lists(city, timeline)?;
    shop.prepare_for_loss()?;
    lose_a_server(city, timeline, &vm, Some(shop))
}

fn play(city: &mut City, timeline: &mut Timeline) -> Result<()> {
    found(city, timeline)?;
    supply(city, timeline)?;

    let vm = create(city, timeline)?;
    look_inside(city, timeline)?;
    compare_lists(city, timeline)?;
    lose_a_server(city, timeline, &vm, None)?;
    network::play(city, timeline)?;
    volume::play(city, timeline)?;
    database::play(city, timeline)
}

/// Founds a city of three servers, as its operators would.
pub fn found(city: &mut City, timeline: &mut Timeline) -> Result<()> {
    let begun = now();
    city.start_all()?;
    timeline.reached("three servers are on, each with libvirtd and scpd");

    let made = city.init("n1", "agueda", "PT")?;
    timeline.reached("scpctl init: a city of one node");
    let word = |name: &str| made[name].as_str().with_context(|| format!("init returned no {name}"));

    // The servers join concurrently.
    std::thread::scope(|scope| {
        let third = scope.spawn(|| city.join("n1", &["n3"]));
        city.scpctl("n2", &["join", word("join_address")?, word("join_token")?])?;
        third.join().expect("a join does not panic")
    })?;
    timeline.reached("scpctl join, on two servers concurrently");

    let status = city.wait_until_ready(3)?;
    let at = timeline.reached(format!("ready: {}", status["sentence"].as_str().unwrap_or_default()));
    timeline.measure("ready_s", seconds(at - begun));
    Ok(())
}

/// Founds a city of three servers or of one, without reporting figures.
pub fn found_quietly(city: &mut City) -> Result<()> {
    if city.servers.servers.len() > 1 {
        return found(city, &mut Timeline::begin());
    }
    city.start_all()?;
    city.init("n1", "agueda", "PT")?;
    city.wait_until_ready(1).map(drop)
}

/// Founds a city of three servers with two guests, for a benchmark. Any other servers stay off.
pub fn begin_quietly(city: &mut City) -> Result<()> {
    for server in SERVERS {
        city.start(server)?;
    }

    city.init("n1", "agueda", "PT")?;
    city.join("n1", &SERVERS[1..])?;
    city.wait_until_ready(3)?;
    supply(city, &mut Timeline::begin())?;
    database::create_guests(city)
}

/// Adds the guest image and the keypair from which VMs are created.
pub fn supply(city: &City, timeline: &mut Timeline) -> Result<()> {
    city.scpctl("n1", &["image", "add", "guest.qcow2", "--name", "guest", "--public", "--wait"])?;
    city.scpctl("n1", &["keypair", "create", "me", "--generate", "me.key"])?;

    // Wait until every node has the image, so that after a failure the VM can start anywhere without delay.
    let held =
        city.ask_until("n1", &["image", "show", "guest"], |it| it["replicas_held"].as_u64() >= Some(3));
    held.context("the image does not get to three nodes")?;
    timeline.reached("image on three nodes, keypair");
    Ok(())
}

/// Creates a VM, waits until it runs, and returns its id.
fn create(city: &City, timeline: &mut Timeline) -> Result<String> {
    let begun = now();
    let words = ["vm", "create", "web", "--image", "guest", "--flavor", "tiny", "--keypair", "me", "--wait"];
    let vm = city.ask("n2", &words)?;
    let at = timeline.reached(format!("VM web runs on {}", node_of(&vm)));
    timeline.measure("vm_active_s", seconds(at - begun));

    let id = vm["id"].as_str().context("vm create returned no id")?.to_string();
    let runs_on = city.servers_of(&scp_servers::vm_processes()?, &id);
    if runs_on != [node_of(&vm)] {
        bail!("the city says that the VM runs on {}, the process table says {runs_on:?}", node_of(&vm));
    }
    Ok(id)
}

fn node_of(vm: &Value) -> String {
    vm["node"]["name"].as_str().unwrap_or("no node").to_string()
}

/// Logs in on the serial console and runs a command.
fn look_inside(city: &City, timeline: &mut Timeline) -> Result<()> {
    let mut console = Console::open(&mut city.command("n3", &["scpctl", "vm", "console", "web"])?)?;
    console.log_in()?;
    timeline.reached("logged in on the VM's serial console");
    let said = console.run("hostname; uname -r")?;
    ensure!(said.starts_with("web"), "the guest should say that it is called web; it says: {said}");
    timeline.reached(format!("the guest prints: {}", said.split_whitespace().collect::<Vec<_>>().join(", ")));
    console.leave()
}

/// Requests the same list from every node, and compares the responses.
fn compare_lists(city: &City, timeline: &mut Timeline) -> Result<()> {
    let mut lists = Vec::new();
    for server in &city.servers.servers {
        lists.push(city.ask("n1", &["vm", "list", "--node", &server.address])?);
    }

    if lists.iter().any(|list| list != &lists[0]) || lists[0].as_array().map(Vec::len) != Some(1) {
        bail!("the nodes answer differently: {lists:?}");
    }

    timeline.reached("all three nodes give the same list of VMs");
    Ok(())
}

/// Kills the VM's server, waits for the VM elsewhere, brings the server back.
fn lose_a_server(city: &mut City, timeline: &mut Timeline, vm: &str, shop: Option<app::Shop>) -> Result<()> {
    let lost = home_of(city, "web")?;
    let witness = other_than(lost);
    let node = city.ask(witness, &["node", "show", lost])?;
    let node = node["id"].as_str().context("node show returned no id")?.to_string();
    let events = ["scpctl", "events", "--follow", "--last", "1", "--output", "json"];
    let events = EventWatch::start(&mut city.command(witness, &events)?)?;
    wait_for(SOON, || events.count() > 0).context("no event can be followed")?;
    let processes = ProcessWatch::start(vm, city.servers.names());
    wait_for(SOON, || processes.seen().first.len() == 1).context("the VM is not seen to run")?;

    let killed_at = timeline.reached(format!("kill -9 for everything on {lost}"));
    let killed = city.servers.get(lost)?.kill_everything()?;
    timeline.reached(format!("{killed} processes are dead, the VM among them"));

    let dead = wait_until(SOON, || events.arrival(killed_at, "node_down", &node));
    let dead =
        dead.with_context(|| format!("{lost} is not declared dead; events: {:?}", events.kinds(killed_at)))?;
    timeline.reached_at(dead, format!("{lost} is declared dead"));
    timeline.measure("declared_dead_s", seconds(dead - killed_at));
    let elsewhere = wait_until(SOON, || processes.seen().elsewhere(killed_at, lost));
    let (restarted, server) = elsewhere.context("the VM is not started elsewhere")?;
    timeline.reached_at(restarted, format!("the VM's process is on {server}"));
    timeline.measure("vm_restarted_s", seconds(restarted - killed_at));
    guest_is_up(city, witness)?;
    let up = timeline.reached("the guest is up again, its console answers");
    timeline.measure("guest_up_s", seconds(up - killed_at));
    shop.map_or(Ok(()), |shop| shop.close(city, timeline, lost, killed_at))?;

    bring_back(city, timeline, lost, witness)?;
    let seen = processes.end();
    timeline.measure("double_runs", seen.double_runs);
    timeline.reached(format!("{} checks of the process table: {} double runs", seen.looks, seen.double_runs));
    Ok(())
}

/// Checks that the guest has reached its login prompt on its new node.
fn guest_is_up(city: &City, witness: &str) -> Result<()> {
    let mut console = Console::open(&mut city.command(witness, &["scpctl", "vm", "console", "web"])?)?;
    console.log_in()?;
    console.leave()
}

/// Switches the lost server on. Checks that it rejoins, and does not start the VM that has moved away.
fn bring_back(
    city: &mut City,
    timeline: &mut Timeline,
    lost: &'static str,
    witness: &'static str,
) -> Result<()> {
    let on_at = timeline.reached(format!("{lost} is switched on again, with the disks it had"));
    city.start(lost)?;
    city.wait_for_node(witness, lost, "up")?;

    let back = timeline.reached(format!("{lost} is back in the city"));
    timeline.measure("node_back_s", seconds(back - on_at));
    pause(WATCH_AFTER);

    let vm = city.ask(lost, &["vm", "show", "web"])?;
    if node_of(&vm) == lost || vm["phase"] != "running" {
        bail!("{lost} reports that the VM is {} on {}", vm["phase"], node_of(&vm));
    }

    timeline.reached(format!("{lost} reports that web is running on {}", node_of(&vm)));
    Ok(())
}

/// Leaves the city running, and prints how to use it.
fn keep(city: City) -> Result<()> {
    let share = city.share();
    let [first, second, third] = hinted_servers(city.servers.servers.len());
    let run = city.servers.keep()?;
    eprintln!(
        "\nThe city is left running (run {}). Use it like this:\n\n  \
         cargo xtask on {first} scpctl status\n  \
         cargo xtask on {second} scpctl vm list\n  \
         cargo xtask on {third} scpctl vm console web     (root, no password; Ctrl-] leaves it)\n  \
         cargo xtask on {first} bash                      (a shell on the server, in {})\n  \
         cargo xtask power {second} off                    (a power cut; `on` starts the server again)\n\n\
         End it with:\n\n  cargo xtask demo --end\n",
        run.id,
        share.display()
    );

    Ok(())
}

/// The servers that the hints name, in a city that has `count` of them.
fn hinted_servers(count: usize) -> [&'static str; 3] {
    if count < SERVERS.len() { [SERVERS[0]; 3] } else { SERVERS }
}

/// Shuts down the city that `demo --keep` left running.
pub fn end() -> Result<()> {
    City::kept()?.servers.end()?;
    progress!("the city is gone");
    Ok(())
}

/// Powers a server off or on, in the city that `demo --keep` left running.
pub fn power(server: &str, state: args::Power) -> Result<()> {
    match state {
        args::Power::Off => City::kept()?.power_off(server),
        args::Power::On => City::kept()?.power_on(server),
    }
}

/// Starts or ends a disk fault, in the city that `demo --keep` left running.
pub fn disk(server: &str, state: args::Disk) -> Result<()> {
    let mut city = City::kept()?;
    let server = city.servers.get(server)?;
    match state {
        args::Disk::Full => server.fill_disk(),
        args::Disk::Slow { milliseconds } => server.set_sync_delay(Duration::from_millis(milliseconds)),
        args::Disk::Normal => server.set_sync_delay(Duration::ZERO).and_then(|()| server.free_disk()),
    }
}

/// Runs a command, attached to our terminal, on a server of the city that `demo --keep` left running.
pub fn on(server: &str, words: &[String]) -> Result<()> {
    let city = City::kept()?;
    let words: Vec<_> = words.iter().map(String::as_str).collect();
    let status = city.command(server, &words)?.status().context("the command cannot be started")?;
    match status.success() {
        true => Ok(()),
        false => bail!("`{}` on {server} ended with {status}", words.join(" ")),
    }
}

/// Shuts down every city that `demo --keep` left running.
pub fn end_all() -> Result<()> {
    while City::kept().is_ok() {
        end()?;
    }
    Ok(())
}

/// Maximum number of output lines shown for each command of the README's first session.
const STORY_LINES_MAX: usize = 12;

/// Runs the commands of the README's first session (its `story` block) in order, on the city that `demo --keep` left running.
pub fn story(commands: &[String]) -> Result<()> {
    let city = City::kept()?;
    if commands.is_empty() {
        bail!("README.md has no block that begins with ```sh story");
    }

    for line in commands {
        progress!("$ {line}");
        let mut command = city.command("n1", &["bash", "-c", line])?;
        let said =
            scp_servers::output(&mut command).with_context(|| format!("the story stops at: {line}"))?;
        for line in said.lines().take(STORY_LINES_MAX) {
            eprintln!("    {line}");
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::hinted_servers;

    #[test]
    fn hints_name_only_servers_that_exist() {
        assert_eq!(hinted_servers(1), ["n1"; 3]);
        assert_eq!(hinted_servers(4), ["n1", "n2", "n3"]);
    }
}
