//! Benchmarks the city against etcd 3.4: durable writes of 256 bytes and linearizable reads, in one run, as a ratio.
//!
//! # What is measured
//! Three etcd members with client and peer TLS, and three nodes of a city, run on loopback on one machine. Clients are tasks of
//! this process with one request in flight each, over one connection per member on either side. etcd's requests are spread over
//! its members, as its client does; ours go where our client library sends them. The sides alternate (A B
//! A B): a ratio is the median of the pairs' ratios, and its interval is their minimum and maximum.
//! - **A write** is, for etcd, a put of 256 bytes under a unique key. For the city it creates a keypair with a public key of
//!   256 bytes, including the permission, name, quota, audit chain and event, since every real write includes them.
//! - **A read** is a linearizable read of one such value by its key, at any member.
//! - `writes_N`, `reads_N`: over HTTPS and JSON, against etcd's gRPC. Our
//!   client library batches many changes into one request; a client that does not batch gets less throughput.
//! - Keys are version 7 UUIDs on both sides: ordered by time, as our clients generate them.
//! - **Watch fan-out** (`watch_5000`): see [`watch`].
//! - **Failover**: from killing the leader until a survivor acknowledges a write; tried every 10 ms.
//! - **Syncs**: counted by strace on both sides under load: an acknowledged write is on at least two disks.
//!
//! While a few clients wait for the disk, an idle processor sleeps and wakes slowly, so a lowest-priority process keeps it
//! awake for both sides. `SCP_BENCH_SCPD`: the binary.
//!
//! `SCP_BENCH_QUICK=1`: three pairs, five kills, the disk only. `SCP_BENCH_ONLY=writes_64,reads_1000`: only these measurements.
//! `SCP_BENCH_PAIRS`, `SCP_BENCH_KILLS`: override the defaults of 7 and 50.

mod city;
mod etcd;
mod load;
mod watch;

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use city::LoopbackCity;
use etcd::Etcd;
use load::{Run, median, report, run};
use mimalloc::MiMalloc;
use scp_bench::process::{Syncs, cpu_time, spinner};
use serde_json::json;
use tokio::time::Instant;
use uuid::Uuid;

/// The memory allocator of this process, which runs the clients of both etcd and the city.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// Duration of one run, long enough for thousands of group commits.
const WINDOW: Duration = Duration::from_millis(1_000);
/// Pause between two runs, so that one side's remaining work is not charged to the other.
const SETTLE: Duration = Duration::from_millis(200);
const CLIENTS: [usize; 5] = [1, 16, 64, 256, 1_000];
const OTHERS: [&str; 4] = ["reads_1000", "watch_5000", "syncs", "failover"];
/// With at most this many clients, a processor may go to sleep between two requests.
const SLEEPY_CLIENTS_MAX: usize = 64;
/// Number of clients while syncs are counted.
const SYNCED_CLIENTS: usize = 64;
/// Number of keys that reads choose from.
const READ_KEYS: usize = 1_000;
/// The goal for the writes of 1,000 clients, as a multiple of etcd's.
const WRITES_RATIO: f64 = 3.0;
const READS_PER_SECOND: f64 = 150_000.0;
const FAILOVER_MS: f64 = 500.0;
/// Timeout for a failover. It is not a performance goal.
const FAILOVER_MAX: Duration = Duration::from_secs(30);

struct Plan {
    pairs: usize,
    regimes: Vec<(&'static str, PathBuf)>,
    kills: usize,
    /// The selected measurements; `None` means all.
    only: Option<String>,
    scpd: PathBuf,
}

impl Plan {
    fn of_environment() -> Result<Self> {
        let quick = std::env::var("SCP_BENCH_QUICK").is_ok_and(|value| value != "0");
        let scpd = std::env::var("SCP_BENCH_SCPD").context("SCP_BENCH_SCPD names the scpd to measure")?;
        let count = |name: &str, quickly: usize, usually: usize| match std::env::var(name) {
            Ok(text) => text.parse().with_context(|| format!("{name} is a number, not {text:?}")),
            Err(_) => Ok(if quick { quickly } else { usually }),
        };
        let (disk, memory) = (("disk", PathBuf::from("/var/tmp")), ("tmpfs", PathBuf::from("/dev/shm")));

        Ok(Self {
            pairs: count("SCP_BENCH_PAIRS", 3, 7)?,
            kills: count("SCP_BENCH_KILLS", 5, 50)?,
            regimes: if quick { vec![disk] } else { vec![disk, memory] },
            only: std::env::var("SCP_BENCH_ONLY").ok(),
            scpd: scpd.into(),
        })
    }

    fn wants(&self, name: &str) -> bool {
        self.only.as_ref().is_none_or(|only| only.split(',').any(|asked| asked == name))
    }
}

fn main() -> Result<()> {
    let plan = Plan::of_environment()?;
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let load = std::fs::read_to_string("/proc/loadavg")?;
    eprintln!("kv: load before it began: {}", load.trim());

    for (regime, dir) in &plan.regimes {
        let dir = tempfile::Builder::new().prefix("scp-kv-").tempdir_in(dir)?;
        runtime.block_on(regime_of(&plan, regime, dir.path()))?;
    }

    Ok(())
}

/// The etcd cluster and the city, both running and warmed up.
struct Both {
    etcd: Etcd,
    city: Arc<LoopbackCity>,
    next: Arc<AtomicU64>,
}

async fn regime_of(plan: &Plan, regime: &str, dir: &Path) -> Result<()> {
    for clients in CLIENTS {
        let name = format!("writes_{clients}");
        if !plan.wants(&name) {
            continue;
        }

        // Use new clusters for each measurement. Together, the writes would exceed a city's limit of a million keypairs.
        let dir = tempfile::Builder::new().prefix(&name).tempdir_in(dir)?;
        let both = Both::start(&plan.scpd, dir.path()).await?;
        let _awake = if clients <= SLEEPY_CLIENTS_MAX { Some(spinner()?) } else { None };
        let mut pairs = Vec::new();
        for _ in 0..plan.pairs {
            pairs.push((both.etcd_writes(clients).await?, both.writes(clients).await?));
        }
        report(&name, regime, &pairs, (clients == 1_000).then_some(WRITES_RATIO));
    }
    others(plan, regime, dir).await
}

/// Runs all measurements other than writes.
async fn others(plan: &Plan, regime: &str, dir: &Path) -> Result<()> {
    if !OTHERS.iter().any(|name| plan.wants(name)) {
        return Ok(());
    }

    let mut both = Both::start(&plan.scpd, dir).await?;
    if plan.wants("reads_1000") {
        reads(plan, regime, &both).await?;
    }
    if plan.wants("watch_5000") {
        watched(plan, regime, &both).await?;
    }

    if plan.wants("syncs") {
        count_syncs(regime, &both, dir).await?;
    }
    if regime == "disk" && plan.wants("failover") {
        failovers(plan.kills, &mut both).await?;
    }

    Ok(())
}

impl Both {
    async fn start(scpd: &Path, dir: &Path) -> Result<Self> {
        let city = Arc::new(LoopbackCity::start(scpd, &dir.join("city")).await?);
        let both =
            Self { etcd: Etcd::start(&dir.join("etcd")).await?, city, next: Arc::new(AtomicU64::new(0)) };
        both.etcd_writes(64).await?;
        both.writes(64).await?;
        Ok(both)
    }

    fn etcd_cpu(&self) -> Duration {
        self.etcd.members.iter().map(cpu_time).sum()
    }

    async fn etcd_writes(&self, clients: usize) -> Result<Run> {
        tokio::time::sleep(SETTLE).await;
        let connections = self.etcd.clients.clone();
        run(
            clients,
            WINDOW,
            || self.etcd_cpu(),
            move |client| {
                let connection = connections[client % connections.len()].clone();
                let id = Uuid::now_v7();
                async move { connection.put(id.as_bytes().to_vec(), city::value(id).into_bytes()).await }
            },
        )
        .await
    }

    async fn writes(&self, clients: usize) -> Result<Run> {
        tokio::time::sleep(SETTLE).await;
        let (city, next) = (self.city.clone(), self.next.clone());
        run(
            clients,
            WINDOW,
            || self.city.cpu(),
            move |_| {
                let keypair = city.keypair(format!("k{}", next.fetch_add(1, Ordering::Relaxed)));
                let city = city.clone();
                async move {
                    city.https.create_keypair(&keypair).await?;
                    Ok(())
                }
            },
        )
        .await
    }
}

async fn reads(plan: &Plan, regime: &str, both: &Both) -> Result<()> {
    const AT: usize = 1_000;

    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for at in 0..READ_KEYS {
        let keypair = both.city.https.create_keypair(&both.city.keypair(format!("r{at}"))).await?;
        let key = keypair.id.parse::<Uuid>()?.as_bytes().to_vec();
        both.etcd.clients[0].put(key.clone(), keypair.public_key.clone().into()).await?;
        theirs.push((key, keypair.public_key.clone()));
        ours.push((keypair.id, keypair.public_key));
    }

    let (ours, theirs) = (Arc::new(ours), Arc::new(theirs));
    let mut pairs = Vec::new();
    for _ in 0..plan.pairs {
        let (connections, keys) = (both.etcd.clients.clone(), theirs.clone());
        let etcd = run(
            AT,
            WINDOW,
            || both.etcd_cpu(),
            move |client| {
                let (connection, keys) = (connections[client % connections.len()].clone(), keys.clone());
                async move {
                    let (key, value) = &keys[client % keys.len()];
                    ensure!(connection.get(key.clone()).await? == value.as_bytes(), "another value");
                    Ok(())
                }
            },
        )
        .await?;

        tokio::time::sleep(SETTLE).await;
        let (city, keys) = (both.city.clone(), ours.clone());
        let city = run(
            AT,
            WINDOW,
            || both.city.cpu(),
            move |client| {
                let (city, keys) = (city.clone(), keys.clone());
                async move {
                    let (key, value) = &keys[client % keys.len()];
                    ensure!(city.https.get_keypair(key, None).await?.public_key == *value, "another value");
                    Ok(())
                }
            },
        )
        .await?;

        tokio::time::sleep(SETTLE).await;
        pairs.push((etcd, city));
    }

    report(&format!("reads_{AT}"), regime, &pairs, None);
    let per_second = median(pairs.iter().map(|(_, ours)| ours.per_second)).round();
    print_goal("reads_per_second", regime, per_second, ">=", READS_PER_SECOND, "reads/s");
    Ok(())
}

async fn watched(plan: &Plan, regime: &str, both: &Both) -> Result<()> {
    let mut pairs = Vec::new();
    for _ in 0..plan.pairs {
        tokio::time::sleep(SETTLE).await;
        let theirs = both.etcd_measure_watches().await?;
        tokio::time::sleep(SETTLE).await;
        pairs.push((theirs, both.measure_watches().await?));
    }

    report("watch_5000", regime, &pairs, None);
    let per_second = median(pairs.iter().map(|(_, ours)| ours.per_second)).round();
    print_goal("watch_events_per_second", regime, per_second, ">=", watch::PER_SECOND, "events/s");
    Ok(())
}

fn print_goal(name: &str, regime: &str, value: f64, sign: &str, goal: f64, unit: &str) {
    let met = if sign == ">=" { value >= goal } else { value <= goal };
    let bound = format!("{sign} {goal}");
    println!(
        "{}",
        json!({ "name": name, "regime": regime, "value": value, "unit": unit, "goal": bound, "met": met })
    );
}

/// Counts the disk syncs of etcd and of the city under 64 clients, and checks that there are enough: each
/// write must be synced by two of three members, and one sync covers at most the writes in flight. strace
/// slows the servers down, so this run's throughput is not compared.
async fn count_syncs(regime: &str, both: &Both, dir: &Path) -> Result<()> {
    for ours in [false, true] {
        let pids = if ours { both.city.pids() } else { both.etcd.pids() };
        let syncs = Syncs::count(&pids, dir)?;
        tokio::time::sleep(SETTLE).await;

        let load = match ours {
            true => both.writes(SYNCED_CLIENTS).await?,
            false => both.etcd_writes(SYNCED_CLIENTS).await?,
        };

        let count = syncs.end()?;
        let writes = (load.per_second * WINDOW.as_secs_f64()).round();
        let name = if ours { "syncs_ours" } else { "syncs_etcd" };
        let least = 2.0 * writes / SYNCED_CLIENTS as f64;
        ensure!(count as f64 >= least, "{name}: {writes} writes were acknowledged with {count} syncs");

        println!(
            "{}",
            json!({ "name": name, "regime": regime, "value": count, "unit": "syncs", "writes": writes })
        );
    }
    Ok(())
}

/// Measures the failover time of etcd and of the city, by killing each one's leader `count` times.
async fn failovers(count: usize, both: &mut Both) -> Result<()> {
    let (mut theirs, mut ours) = (Vec::new(), Vec::new());
    for _ in 0..count {
        let killed = both.etcd.kill_leader().await?;
        let connection = both.etcd.clients[(killed + 1) % etcd::MEMBERS].clone();
        theirs.push(
            until_written(move || {
                let connection = connection.clone();
                async move { connection.put(b"failover".to_vec(), b"yes".to_vec()).await }
            })
            .await?,
        );
        both.etcd.restart(killed)?;
        both.etcd.wait().await?;

        let city = Arc::get_mut(&mut both.city).context("nobody else holds the city now")?;
        let killed = city.kill_leader().await?;
        let survivor = city.client_of((killed + 1) % city::NODES)?;
        let write = || {
            let survivor = survivor.clone();
            let keypair = city.keypair(format!("f{}", both.next.fetch_add(1, Ordering::Relaxed)));
            async move {
                survivor.create_keypair(&keypair).await?;
                Ok(())
            }
        };
        ours.push(until_written(write).await?);
        city.restart(killed).await?;
        // Let the cluster recover fully before the next kill.
        tokio::time::sleep(Duration::from_secs(1)).await;
    }

    for (name, values) in [("failover_etcd", &mut theirs), ("failover", &mut ours)] {
        values.sort_by(f64::total_cmp);
        let p99 = values[(values.len() * 99).div_ceil(100) - 1];
        let met = p99 <= FAILOVER_MS;
        println!(
            "{}",
            json!({ "name": name, "value": p99.round(), "unit": "ms, p99", "p50": median(values.iter().copied()).round(),
                "kills": values.len(), "goal": format!("<= {FAILOVER_MS}"), "met": met })
        );
    }

    Ok(())
}

/// Starts a write every 10 ms, and returns the milliseconds until one is acknowledged.
async fn until_written<F, Fut>(write: F) -> Result<f64>
where
    F: Fn() -> Fut,
    Fut: Future<Output = Result<()>> + Send + 'static,
{
    let begin = Instant::now();
    let mut ticks = tokio::time::interval(Duration::from_millis(10));
    let mut writes = tokio::task::JoinSet::new();
    while begin.elapsed() < FAILOVER_MAX {
        tokio::select! {
            biased;
            Some(done) = writes.join_next(), if !writes.is_empty() => {
                if matches!(done, Ok(Ok(()))) {
                    return Ok(begin.elapsed().as_secs_f64() * 1e3);
                }
            }
            _ = ticks.tick() => {
                writes.spawn(write());
            }
        }
    }

    anyhow::bail!("no write was acknowledged within {} s of the leader's death", FAILOVER_MAX.as_secs())
}
