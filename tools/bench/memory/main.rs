//! Benchmarks a member's memory at 200 nodes and 10,000 VMs, and its startup time with 1,000,000 objects.
//!
//! ```text
//!   scpd: init a city ─▶ stop ─▶ fill: the node's own raft, log, machine and state, in this process
//!                                  ─▶ restart scpd on that data: measured
//! ```
//! The binary is `scpd` as shipped. A million API requests would measure the API, so the node's directory is filled by the
//! production code without the network: proposals go through `scp_raft` (log, group commit, snapshots) into `scp_node`'s state
//! machine.
//!
//! # What is measured
//! - **Restart**: with the most keypairs that a city allows (1,000,000), with users' names, quota and events. Measured from
//!   process start until `/healthz` responds, and until a linearizable read succeeds (the only node has elected itself by
//!   then), both after `kill -9` and after a graceful stop.
//! - **Memory**: one real member leads a city of 200 nodes with 10,000 VMs, placed by the scheduler. The other 199 are
//!   endpoints of the production mesh in this process (QUIC, TLS, gossip, observers), all connected to the member. They run no
//!   Raft, so the memory for replicating to learners is not included. The result is the peak and final RSS over a minute of
//!   normal operation, split into anonymous and file-mapped.
//!
//! Restarts are measured on disk and on tmpfs: the first start creates and syncs log segments, which is slow on a busy disk.
//!
//! `SCP_BENCH_OBJECTS`, `SCP_BENCH_NODES`, `SCP_BENCH_VMS` reduce the size; `SCP_BENCH_QUICK=1`: one restart of each
//! kind, on the disk. `SCP_BENCH_SCPD`: the binary.

mod fill;
mod keypairs;
mod peers;
mod process;
mod vms;

use std::{env, path::Path, time::Duration};

use anyhow::{Context, Result};
use process::Scpd;
use serde_json::{Value, json};
use tokio::time::Instant;

const OBJECTS: usize = 1_000_000;
const NODES: usize = 200;
const VMS: usize = 10_000;
const DISK: (&str, &str) = ("disk", "/var/tmp");
const TMPFS: (&str, &str) = ("tmpfs", "/dev/shm");
const RSS_MIB_MAX: f64 = 300.0;
const READY_S_MAX: f64 = 3.0;
/// Settling time per peer. Peers become learners one at a time, half a second apart.
const SETTLE_PER_NODE: Duration = Duration::from_millis(650);
const WATCH: Duration = Duration::from_secs(60);

fn number(variable: &str, default: usize) -> Result<usize> {
    match env::var(variable) {
        Ok(text) => text.parse().with_context(|| format!("{variable} is a whole number")),
        Err(_) => Ok(default),
    }
}

fn main() -> Result<()> {
    let quick = env::var("SCP_BENCH_QUICK").is_ok_and(|value| value != "0");
    let scpd = env::var("SCP_BENCH_SCPD").context("SCP_BENCH_SCPD names the scpd to measure")?;
    let load = std::fs::read_to_string("/proc/loadavg")?;
    eprintln!("memory: load before it began: {}", load.trim());

    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let scpd = Path::new(&scpd);
    let beside = |place: &str| tempfile::Builder::new().prefix("scp-memory-").tempdir_in(place);
    let (nodes, vms) = (number("SCP_BENCH_NODES", NODES)?, number("SCP_BENCH_VMS", VMS)?);
    if nodes > 0 {
        let dir = beside(DISK.1)?;
        runtime.block_on(member(scpd, dir.path(), nodes, vms))?;
    }

    let (restarts, objects) = (if quick { 1 } else { 5 }, number("SCP_BENCH_OBJECTS", OBJECTS)?);
    for (regime, place) in if quick { &[DISK][..] } else { &[DISK, TMPFS] } {
        let dir = beside(place)?;
        runtime.block_on(restart(scpd, dir.path(), regime, objects, restarts))?;
    }

    Ok(())
}

fn rounded(value: f64) -> f64 {
    (value * 100.0).round() / 100.0
}

fn print(name: &str, value: f64, unit: &str, more: Value) {
    let mut measure = json!({ "name": name, "value": rounded(value), "unit": unit });
    for (key, value) in more.as_object().into_iter().flatten() {
        measure[key] = value.clone();
    }
    println!("{measure}");
}

fn at_most(value: f64, most: f64) -> Value {
    json!({ "goal": format!("<= {most}"), "met": value <= most })
}

async fn member(scpd: &Path, dir: &Path, nodes: usize, vms: usize) -> Result<()> {
    let mut node = Scpd::found(scpd, dir).await?;
    node.stop()?;

    let begin = Instant::now();
    let writer = fill::Writer::open(&node.data_dir()).await?;
    let mut peers = peers::Peers::start(&node.data_dir(), &writer, nodes - 1).await?;
    vms::fill(&writer, &peers, vms).await?;
    writer.close().await;

    eprintln!("memory: {nodes} nodes and {vms} VMs after {:.1} s", begin.elapsed().as_secs_f64());
    node.start()?;
    node.ready().await?;
    peers.live();
    tokio::time::sleep(SETTLE_PER_NODE * u32::try_from(nodes)?).await;

    let (cpu, since) = (node.cpu(), Instant::now());
    let mut peak = 0.0_f64;
    while since.elapsed() < WATCH {
        tokio::time::sleep(Duration::from_secs(1)).await;
        peak = peak.max(node.memory()?.rss);
    }

    let last = node.memory()?;
    let cpu_share = (node.cpu() - cpu).as_secs_f64() / since.elapsed().as_secs_f64() * 100.0;
    let more = json!({
        "last": rounded(last.rss), "anonymous": rounded(last.anonymous), "file": rounded(last.file),
        "nodes": nodes, "told": node.status_summary().await?,
        "peers_connected": peers.connected(), "cpu_percent_of_a_core": rounded(cpu_share),
    });

    print("member_rss", peak, "MiB", merged(more, at_most(peak, RSS_MIB_MAX)));
    Ok(())
}

fn merged(mut one: Value, other: Value) -> Value {
    for (key, value) in other.as_object().into_iter().flatten() {
        one[key] = value.clone();
    }
    one
}

async fn restart(scpd: &Path, dir: &Path, regime: &str, objects: usize, times: usize) -> Result<()> {
    let mut node = Scpd::found(scpd, dir).await?;
    node.stop()?;

    let begin = Instant::now();
    let writer = fill::Writer::open(&node.data_dir()).await?;
    keypairs::fill(&writer, objects).await?;
    writer.close().await;
    eprintln!("memory: {objects} keypairs after {:.1} s", begin.elapsed().as_secs_f64());

    let bytes = node.bytes_on_disk()?;
    for (name, in_order) in [("restart_after_kill", false), ("restart_after_stop", true)] {
        let mut taken = Vec::new();
        for _ in 0..times {
            // Start the node first, because each measurement begins by stopping or killing it.
            node.start()?;
            node.ready().await?;

            if in_order {
                node.stop()?
            } else {
                node.kill()
            }

            let begin = Instant::now();
            node.start()?;
            node.healthy().await?;

            let healthy = begin.elapsed().as_secs_f64();
            node.ready().await?;
            taken.push((healthy, begin.elapsed().as_secs_f64(), node.cpu().as_secs_f64()));
            node.kill();
        }

        taken.sort_by(|a, b| a.0.total_cmp(&b.0));
        let (healthy, read, cpu) = taken[taken.len() / 2];
        let more = json!({
            "regime": regime, "largest": rounded(taken[taken.len() - 1].0), "first_read": rounded(read), "cpu": rounded(cpu),
            "restarts": taken.len(), "objects": objects, "mib_on_disk": bytes >> 20,
        });
        print(name, healthy, "s", merged(more, at_most(healthy, READY_S_MAX)));
    }

    node.start()?;
    node.ready().await?;

    let memory = node.memory()?;
    let (anonymous, file) = (rounded(memory.anonymous), rounded(memory.file));
    let more = json!({ "regime": regime, "anonymous": anonymous, "file": file, "objects": objects });
    print("rss_with_objects", memory.rss, "MiB", more);
    Ok(())
}
