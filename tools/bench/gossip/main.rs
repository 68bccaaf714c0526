//! Benchmarks our gossip and failure detection against the same number of `serf` agents, in one run.
//!
//! ```text
//!   this process ── unshare: its own network and process tree ──▶ the coordinator
//!     ├─ 100 × itself as `member`: mesh (QUIC, TLS 1.3), gossip, observer of the production code
//!     └─ 100 × `serf agent -encrypt=…`: profile `lan`, its default
//!   each member is a process with an address in 127.0.0.0/8, and prints its observations to stdout
//! ```
//!
//! # What is measured
//! - **Bytes, CPU and memory of an idle member**, in the same time windows for both sides. nftables counts outgoing bytes,
//!   including IP headers. Each of our members publishes what `scpd` does: three facts and five gauges every 2 s.
//! - **Update propagation**, alternating sides: one member's fact or one agent's tag (`serf tags -set`) changes; measured from
//!   when the origin has registered the change until all others have.
//! - **Failure detection**, alternating sides: from SIGKILL until our leader declares the node down, and until the first and
//!   the last serf agent do.
//! - **False positives**, both sides concurrently: while some members stall for 2 s, and under packet loss.
//!
//! # Why members, not whole nodes
//! Our member is the equivalent of a serf agent. A hundred full `scpd` processes would add Raft learners, API and state, which
//! serf does not have, and `scpd` does not expose its gossip view. The first member leads as `scpd` does: its observer's
//! silences, `leader::suspicions`, and the scheduler's plan, applied to a state with that many nodes. The coordinator stands in
//! for the Raft log and sends the results to all members.
//!
//! However this process ends, the kernel kills all other processes in its process tree.
//!
//! `SCP_BENCH_MEMBERS` (10 to 200; two cores are enough for 100); `SCP_BENCH_QUICK=1`: 40 members, three pairs.
//! `SCP_BENCH_SERF_PROFILE`: another profile of serf.

mod city;
mod member;
mod network;
mod process;
mod report;
mod sides;
mod trials;

use std::{
    env,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, bail, ensure};

/// Environment variable that is set inside the benchmark's namespaces.
const INSIDE: &str = "SCP_BENCH_GOSSIP_INSIDE";
const MEMBERS: usize = 100;
const MEMBERS_QUICK: usize = 40;
/// Maximum number of members. This many fit in one cell (group of nodes) of the gossip topology, and a
/// machine with two cores can still start them.
const MEMBERS_MAX: usize = 200;
/// Minimum number of members. With fewer, none would remain to observe those that are killed.
const MEMBERS_MIN: usize = 10;

/// The size of a benchmark run.
pub struct Plan {
    pub members: usize,
    pub pairs: usize,
}

fn main() -> Result<()> {
    let words: Vec<_> = env::args().collect();
    if let [_, word, dir, at] = &words[..]
        && word == "member"
    {
        return member::run(Path::new(dir), at.parse().context("a member has a number")?);
    }

    if env::var_os(INSIDE).is_none() {
        return enter();
    }

    sides::check_parsers();
    network::check_parser();
    network::up()?;

    let load = std::fs::read_to_string("/proc/loadavg")?;
    eprintln!("gossip: load before it began: {}", load.trim());

    let dir = tempfile::Builder::new().prefix("scp-gossip-").tempdir()?;
    trials::run(&plan()?, dir.path())
}

fn plan() -> Result<Plan> {
    let quick = env::var("SCP_BENCH_QUICK").is_ok_and(|value| value != "0");
    let (members, pairs) = if quick { (MEMBERS_QUICK, 3) } else { (MEMBERS, 7) };
    let members = match env::var("SCP_BENCH_MEMBERS") {
        Ok(text) => text.parse().context("SCP_BENCH_MEMBERS is a number")?,
        Err(_) => members,
    };
    ensure!(
        (MEMBERS_MIN..=MEMBERS_MAX).contains(&members),
        "SCP_BENCH_MEMBERS is {MEMBERS_MIN} to {MEMBERS_MAX}"
    );

    Ok(Plan { members, pairs })
}

/// Re-executes this program in new namespaces, so that only its own packets are counted and dropped, and all
/// its children end with it.
fn enter() -> Result<()> {
    let this: PathBuf = env::current_exe()?;
    let status = Command::new("unshare")
        .args(["--net", "--pid", "--fork", "--kill-child", "--mount-proc"])
        .arg(this)
        .env(INSIDE, "1")
        .status()
        .context("unshare (util-linux) cannot be started")?;
    if !status.success() {
        bail!("the benchmark in its own network failed ({status}); it needs root");
    }

    Ok(())
}
