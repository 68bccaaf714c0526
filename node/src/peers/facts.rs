//! Gossips this node's facts: values that change too often for the Raft log.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use scp_api::cluster::disk_step_mib;
use scp_mesh::{
    Gossip,
    gossip::{GossipConfig, cell::Roster},
};
use scp_model::DiskId;
use tokio::{sync::watch, time::Instant};
use tokio_util::sync::CancellationToken;

use crate::{
    live::{self, LiveNodes},
    proposer::Proposer,
    server::SOFTWARE,
};

const INTERVAL: Duration = Duration::from_secs(2);
/// Without a majority to confirm it, the own clock has to do.
const CONFIRMED_WITHIN: Duration = Duration::from_secs(5);

/// Gossips from the moment at which the city is known.
pub struct Facts {
    pub proposer: Proposer,
    pub roster: watch::Receiver<Arc<Roster>>,
    pub measure: Measure,
    /// Told what the others say.
    pub live: LiveNodes,
}

/// What a server has to spare at the moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Measured {
    /// Load average of the last minute, in percent of one core.
    pub load_percent: u64,
    pub memory_mib_free: u64,
    pub disk_mib_free: u64,
    /// Of disks that were added for volumes.
    pub disks_mib_free: BTreeMap<DiskId, u64>,
    /// Heads of volumes that run the program from before an upgrade.
    pub old_heads: usize,
}

/// Looks at the server.
pub type Measure = Arc<dyn Fn() -> Measured + Send + Sync>;

impl Facts {
    pub async fn run(self, stop: CancellationToken) {
        let Some(gossip) = self.start(&stop).await else { return };
        let mut ticks = tokio::time::interval(INTERVAL);
        let (begun, view) = (Instant::now(), gossip.view());
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                _ = ticks.tick() => {
                    self.tell(&gossip, begun.elapsed().as_secs());
                    self.live.hear(&view.borrow().clone());
                }
            }
        }
        gossip.shutdown().await;
    }

    async fn start(&self, stop: &CancellationToken) -> Option<Gossip> {
        // Others take a node that begins at an earlier time than before for an old message.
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

    fn tell(&self, gossip: &Gossip, uptime_s: u64) {
        let Measured { load_percent, memory_mib_free, disk_mib_free, disks_mib_free, old_heads } =
            (self.measure)();
        let disk_step = disk_step_mib(disk_mib_free);
        let gauges = [
            (live::UPTIME, uptime_s),
            (live::LOAD, load_percent),
            // In steps: what changes is sent on by every node.
            (live::MEMORY, memory_mib_free / 64 * 64),
            (live::DISK, disk_mib_free / disk_step * disk_step),
        ];
        let clock = gossip.set_gauge(live::CLOCK, (self.proposer.clock.ahead_ms() / 1000).to_string());
        if !disks_mib_free.is_empty()
            && let Err(error) = gossip.set_gauge(live::DISKS, live::encode_free_space(&disks_mib_free))
        {
            tracing::error!(%error, "the free space of disks cannot be published");
        }
        let software = gossip.set_fact(live::SOFTWARE, SOFTWARE);
        let old_heads = gossip.set_fact(live::OLD_HEADS, old_heads.to_string());
        let gauges = gauges.map(|(key, value)| gossip.set_gauge(key, value.to_string()));
        for error in gauges.into_iter().chain([software, clock, old_heads]).filter_map(Result::err) {
            tracing::error!(%error, "a fact cannot be published");
        }
    }
}

/// Of this server, with the volume that a directory is on.
pub fn of_server(data_dir: PathBuf, volumes: Option<Arc<scp_volume::Volumes>>) -> Measure {
    Arc::new(move || Measured {
        load_percent: load_percent(),
        memory_mib_free: memory_mib_free(),
        disk_mib_free: rustix::fs::statvfs(&data_dir)
            .map_or(0, |volume| volume.f_bavail.saturating_mul(volume.f_frsize) >> 20),
        disks_mib_free: scp_volume::disks::free_mib(&data_dir.join("disks")),
        old_heads: volumes.as_ref().map_or(0, |volumes| volumes.old_heads().len()),
    })
}

/// What programs can have without anything being written out.
fn memory_mib_free() -> u64 {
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
