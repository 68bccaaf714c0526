//! The busy scene: busy processes beside `scpd`, a large snapshot, and a resync over a slow link, all at the same time.
//!
//! No server fails, so every failover is spurious. They are counted until the snapshot and the resync have finished.

use std::{
    collections::BTreeMap,
    fs,
    process::{Child, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use scp_servers::{City, now, pause};
use serde_json::Value;

use super::{Hardship, RECOVERY_TIMEOUT, last_event, retry, services::VM};
use crate::{
    demo::{
        SERVERS,
        common::{items, ssh},
        timeline::seconds,
    },
    progress,
};

const PROCESSES: usize = 40;
const LINK_MBIT_PER_S: u32 = 100;
const ELECTIONS_MAX: u64 = 2;
const VOLUME: &str = "bulk";
const SNAPSHOT: &str = "bulk-snapshot";
/// Timeout for the background work. It has a low priority, so most of it may remain when the load ends.
const FINISH_TIMEOUT: Duration = Duration::from_secs(600);
/// Size of the random block that is repeated to fill the volume. It is one sector more than 4 MiB, so that no
/// two chunks of the volume are equal.
const BLOCK_BYTES: u64 = (4 << 20) + 512;

const FAILOVER_EVENTS: [&str; 5] =
    ["node_down", "vm_evacuated", "primary_chosen", "volume_opened", "router_address_moved"];
/// The programs and `scpd` subcommands that serve clients. Replacing one of their processes counts as a
/// failover, even on the same server.
const SERVING: [&str; 6] =
    ["volume-head", "ganesha.nfsd", "app-instance", "qemu-system-x86_64", "mariadbd", "postgres"];

pub fn run(demo: &mut Hardship) -> Result<()> {
    let target = create_volume(demo.city, demo.selection.snapshot_mib)?;
    demo.settle()?;
    let ((_, term), first_event) = (demo.leader()?, last_event(demo.city)?);
    let mut replaced = serving_processes(demo.city)?;
    for program in SERVING {
        ensure!(replaced.values().any(|it| it.starts_with(program)), "no {program} is found on the servers");
    }
    let outcome = work_under_load(demo, target);
    demo.goal("busy_elections", demo.leader()?.1 - term, ELECTIONS_MAX);

    let remaining = serving_processes(demo.city)?;
    replaced.retain(|pid, _| !remaining.contains_key(pid));
    let events =
        demo.city.scpctl("n1", &["events", "--since", &first_event.to_string(), "--output", "json"])?;
    let events = events.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
    let failovers: Vec<String> = events
        .iter()
        .filter(|event| FAILOVER_EVENTS.iter().any(|kind| event["kind"] == *kind))
        .map(|event| format!("{} {}", event["time"], event["message"]))
        .chain(replaced.into_values().map(|process| format!("{process} was replaced")))
        .collect();
    for failover in &failovers {
        progress!("false failover: {failover}");
    }
    demo.goal("false_failovers", failovers.len(), 0);
    outcome?;
    demo.city.scpctl("n1", &["volume", "detach", VOLUME, "--wait"])?;
    demo.city.scpctl("n1", &["volume", "delete", VOLUME, "--purge"])?;
    demo.city.scpctl("n1", &["image", "delete", SNAPSHOT]).map(drop)
}

/// Has the guest fill a second disk. Returns the server that has no replica of it.
fn create_volume(city: &City, data_mib: u64) -> Result<&'static str> {
    let blocks = (data_mib << 20).div_ceil(BLOCK_BYTES);
    let size = format!("{}MiB", (blocks * BLOCK_BYTES).div_ceil(1 << 20));
    city.scpctl("n1", &["volume", "create", VOLUME, "--size", &size, "--vm", VM, "--wait"])?;

    let fill = format!(
        "set -e; test -b /dev/vdc; head -c {BLOCK_BYTES} /dev/urandom >/run/block; for n in $(seq {blocks}); do \
         dd if=/run/block of=/dev/vdc bs={BLOCK_BYTES} seek=$((n - 1)) oflag=direct conv=fsync 2>/dev/null; done"
    );
    retry(Duration::from_secs(30), || ssh(city, VM, &fill))?;
    progress!("volume {VOLUME} has {data_mib} MiB of data");

    let replicas = retry(RECOVERY_TIMEOUT, || replicas_in_sync(city, 2))?;
    let is_free = |server: &&str| items(&replicas).all(|replica| replica["node"]["name"] != *server);
    SERVERS.into_iter().find(is_free).context("every server has a replica already")
}

fn replicas_in_sync(city: &City, count: usize) -> Result<Value> {
    let replicas = city.ask("n1", &["volume", "show", VOLUME])?["replicas"].take();
    let in_sync = items(&replicas).filter(|replica| replica["in_sync"] == true).count();
    ensure!(in_sync == count, "volume {VOLUME} has {in_sync} of {count} replicas in sync");
    Ok(replicas)
}

fn work_under_load(demo: &mut Hardship, target: &str) -> Result<()> {
    let (city, duration) = (&*demo.city, demo.selection.busy);
    let server = city.server(target)?;
    let counter = server.path("/sys/class/net/eth0/statistics/rx_bytes")?;
    let received = || anyhow::Ok(fs::read_to_string(&counter)?.trim().parse::<u64>()?);

    let mut load = Load::start(city)?;
    server.set_link_rate(Some(LINK_MBIT_PER_S))?;
    progress!(
        "{PROCESSES} busy processes for {} s; a snapshot, and a resync to {target}",
        duration.as_secs()
    );

    let (started, before) = (now(), received()?);
    std::thread::scope(|scope| {
        let snapshot = scope.spawn(|| {
            let timeout = (duration + FINISH_TIMEOUT).as_secs().to_string();
            city.scpctl(
                "n1",
                &["image", "create", SNAPSHOT, "--from-volume", VOLUME, "--wait", "--timeout", &timeout],
            )?;
            anyhow::Ok(started.elapsed())
        });

        let resync = scope.spawn(|| city.scpctl("n1", &["volume", "replicas", VOLUME, "3"]));
        pause(duration);

        let (bytes, elapsed, running) = (received()? - before, started.elapsed(), load.running());
        drop(load);
        server.set_link_rate(None)?;

        let mbit_per_s = (bytes as f64 * 8e-6 / elapsed.as_secs_f64()).round();
        demo.figures.set("busy_link_mbit_per_s", mbit_per_s);
        progress!("the load has ended; {target} received {} MiB meanwhile", bytes >> 20);
        resync.join().expect("scpctl does not panic")?;
        demo.figures.set("busy_snapshot_s", seconds(snapshot.join().expect("scpctl does not panic")?));
        retry(FINISH_TIMEOUT, || replicas_in_sync(city, 3))?;
        ensure!(running == PROCESSES, "only {running} busy processes ran to the end");

        // Check that the resync really used the slow link: client traffic alone is only about 1 Mbit/s.
        ensure!(
            (3.0..=f64::from(LINK_MBIT_PER_S)).contains(&mbit_per_s),
            "the resync's link carried {mbit_per_s} Mbit/s"
        );

        Ok(())
    })
}

/// Busy processes, started on the servers in the same way as `scpd`. They end when this is dropped.
struct Load(Vec<Child>);

impl Load {
    fn start(city: &City) -> Result<Self> {
        let mut load = Self(Vec::new());
        for server in SERVERS.into_iter().cycle().take(PROCESSES) {
            let mut command = city.command(server, &["sh", "-c", "read -r _; while :; do :; done"])?;
            load.0.push(command.stdin(Stdio::piped()).spawn()?);
        }

        // Closing their stdin starts all busy loops at the same time.
        load.0.iter_mut().for_each(|child| drop(child.stdin.take()));
        Ok(load)
    }

    fn running(&mut self) -> usize {
        self.0.iter_mut().map(Child::try_wait).filter(|exit| matches!(exit, Ok(None))).count()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.0.iter_mut().for_each(|child| drop(child.kill()));
        self.0.iter_mut().for_each(|child| drop(child.wait()));
    }
}

/// Describes the serving processes, by pid. Each must be seen twice, because a new child briefly looks like its parent.
fn serving_processes(city: &City) -> Result<BTreeMap<u32, String>> {
    let program = |pid: u32| {
        let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
        let mut names = line.split('\0').take(2).filter_map(|argument| argument.rsplit('/').next());
        names.find_map(|name| SERVING.into_iter().find(|program| *program == name))
    };

    let mut found = BTreeMap::new();
    for server in &city.servers.servers {
        let describe = |pid| Some((pid, format!("{} (pid {pid}) on {}", program(pid)?, server.name)));
        found.extend(server.pids()?.into_iter().filter_map(describe));
    }

    pause(Duration::from_secs(1));
    found.retain(|pid, _| program(*pid).is_some());
    Ok(found)
}
