//! Gossips this node's facts: values that change too often for the Raft log.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use async_trait::async_trait;
use scp_backend::{disk_step_mib, server_health::ServerProblem};
use scp_mesh::{
    Gossip,
    gossip::{GossipConfig, cell::Roster},
};
use scp_model::DiskId;
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;

use crate::{
    consensus::proposer::Proposer,
    peers::live::{self, LiveNodes},
    startup::server::SOFTWARE,
};

const INTERVAL: Duration = Duration::from_secs(2);
/// If no quorum confirms the time within this limit, the local clock is used.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(5);
/// This many unplanned leader changes in ten minutes raise a warning. A few failed servers do not explain
/// that many.
const FREQUENT_ELECTIONS: usize = 10;

/// Publishes this node's facts by gossip, as soon as the city is known.
pub struct Facts {
    pub proposer: Proposer,
    pub roster: watch::Receiver<Arc<Roster>>,
    pub measure: Box<dyn Measure>,
    /// Receives the data that other nodes report.
    pub live: LiveNodes,
}

/// A server's currently free resources.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Measured {
    /// Load average of the last minute, in percent of one core.
    pub load_percent: u64,
    pub memory_mib_free: u64,
    /// `None` while the disk does not respond.
    pub disk_mib_free: Option<u64>,
    /// Free space on the disks that were added for volumes.
    pub disks_mib_free: BTreeMap<DiskId, u64>,
    /// Number of volume heads that still run the program from before an upgrade.
    pub old_heads: Option<usize>,
    pub problems: Vec<ServerProblem>,
}

/// Measures the server. Must return promptly even if a disk hangs.
#[async_trait]
pub trait Measure: Send + Sync {
    async fn measure(&mut self) -> Measured;
}

/// Constant measurements, for a server whose values never change.
#[async_trait]
impl Measure for Measured {
    async fn measure(&mut self) -> Measured {
        self.clone()
    }
}

impl Facts {
    pub async fn run(mut self, stop: CancellationToken) {
        let Some(gossip) = self.start(&stop).await else { return };
        let mut ticks = tokio::time::interval(INTERVAL);
        let started_at = Instant::now();

        let view = gossip.view();
        let mut published = BTreeSet::new();
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                _ = ticks.tick() => {
                    let measured = self.measure.measure().await;
                    self.publish(&gossip, measured, started_at.elapsed().as_secs(), &mut published);
                    self.live.hear(&view.borrow().clone());
                }
            }
        }

        gossip.shutdown().await;
    }

    async fn start(&self, stop: &CancellationToken) -> Option<Gossip> {
        // Wait until other nodes have confirmed our clock. Gossip orders a node's runs by their start times,
        // so with a clock that is behind, other nodes would treat our messages as stale.
        tokio::select! {
            () = stop.cancelled() => return None,
            () = self.proposer.clock.confirmed(CONFIRMED_WITHIN) => {}
        }

        let mut applied = self.proposer.published.applied();
        loop {
            if let Some(city) = &self.proposer.published.state().city {
                let config = GossipConfig { city: city.id, incarnation: self.proposer.clock.now().0 };
                return Some(Gossip::start(config, self.proposer.transport.clone(), self.roster.clone()));
            }
            tokio::select! {
                () = stop.cancelled() => return None,
                _ = applied.changed() => {}
            }
        }
    }

    /// Publishes the measurements by gossip. An empty gauge is omitted unless it has had a value before;
    /// `published` tracks those.
    fn publish(&self, gossip: &Gossip, measured: Measured, uptime_s: u64, published: &mut BTreeSet<&str>) {
        let Measured {
            load_percent,
            memory_mib_free,
            disk_mib_free,
            disks_mib_free,
            old_heads,
            mut problems,
        } = measured;

        let count = self.proposer.raft.recent_elections();
        if count >= FREQUENT_ELECTIONS {
            problems.push(ServerProblem::FrequentElections { count });
        }

        // Round the values down, so that small fluctuations cause no gossip traffic.
        let memory_mib_free = memory_mib_free / 64 * 64;
        let disk_mib_free = disk_mib_free.map(|mib| mib - mib % disk_step_mib(mib));
        let gauges = [
            (live::UPTIME, uptime_s.to_string()),
            (live::LOAD, load_percent.to_string()),
            (live::MEMORY, memory_mib_free.to_string()),
            (live::DISK, disk_mib_free.map(|mib| mib.to_string()).unwrap_or_default()),
            (live::DISKS, live::encode_free_space(&disks_mib_free)),
            (live::CLOCK, (self.proposer.clock.ahead_ms() / 1000).to_string()),
        ];

        let mut outcomes = vec![gossip.set_fact(live::SOFTWARE, SOFTWARE)];
        if let Some(count) = old_heads {
            outcomes.push(gossip.set_fact(live::OLD_HEADS, count.to_string()));
        }

        for (key, value) in gauges.into_iter().chain(live::encode_problems(problems)) {
            if !value.is_empty() || published.contains(key) {
                published.insert(key);
                outcomes.push(gossip.set_gauge(key, value));
            }
        }

        for error in outcomes.into_iter().filter_map(Result::err) {
            tracing::error!(%error, "a fact cannot be published");
        }
    }
}

/// Memory that programs can allocate without anything being paged out.
pub(crate) fn memory_mib_free() -> u64 {
    let text = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"));
    let kib = line.and_then(|line| line.trim().trim_end_matches(" kB").parse::<u64>().ok());
    kib.unwrap_or_default() >> 10
}

/// The load average of the last minute, in percent of one core.
pub fn load_percent() -> u64 {
    let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load: f64 = text.split(' ').next().and_then(|word| word.parse().ok()).unwrap_or_default();
    (load * 100.0) as u64
}
