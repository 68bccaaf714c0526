//! Measures this server, and checks its disks and hardware. [`crate::peers::facts`] gossips the results.
//!
//! Whatever touches a disk runs as a `Check`, so a hung disk delays neither gossip nor the checks of other disks.

mod check;
mod disks;
mod hardware;

use std::{collections::BTreeMap, path::PathBuf, sync::Arc, time::Duration};

use async_trait::async_trait;
use scp_backend::{LiveNode, server_health::ServerProblem};
use scp_model::{DiskId, node::Compute};
use scp_volume::disks::{copies_dir, free_mib};

use self::{check::Check, disks::DiskProbe};
use crate::{
    peers::facts::{self, Measure, Measured},
    startup::{
        config::{Accelerator, Config},
        server::Server,
    },
};

/// Interval at which RAID arrays and bonds are read from `/proc`.
const REDUNDANCY_INTERVAL: Duration = Duration::from_secs(30);
/// The same interval as smartd's default.
const SMART_INTERVAL: Duration = Duration::from_secs(1800);
/// Timeout for measuring free space. After it, the space is gossiped as unknown, because an outdated value
/// could make the leader purge deleted objects to free space.
const SPACE_TIMEOUT: Duration = Duration::from_secs(1);

pub struct ServerMonitor {
    server: Arc<Server>,
    data_dir: PathBuf,
    accelerator: Accelerator,
    system_space: Check<u64>,
    added_space: Check<BTreeMap<DiskId, u64>>,
    old_heads: Check<usize>,
    /// Probes by disk. The key `None` is the system disk.
    disks: BTreeMap<Option<DiskId>, DiskProbe>,
    redundancy: Check<Vec<ServerProblem>>,
    smart: Check<Vec<ServerProblem>>,
}

impl ServerMonitor {
    pub fn new(server: Arc<Server>, config: &Config) -> Self {
        Self {
            server,
            data_dir: config.data_dir.clone(),
            accelerator: config.accelerator,
            system_space: Check::default(),
            added_space: Check::default(),
            old_heads: Check::default(),
            disks: [(None, DiskProbe::new(config.data_dir.clone()))].into(),
            redundancy: Check::default(),
            smart: Check::default(),
        }
    }

    fn track_disks(&mut self, mounted: &BTreeMap<DiskId, u64>) {
        self.disks.retain(|disk, _| disk.is_none_or(|disk| mounted.contains_key(&disk)));
        for disk in mounted.keys() {
            let probe = || DiskProbe::new(copies_dir(&self.data_dir.join("disks"), *disk));
            self.disks.entry(Some(*disk)).or_insert_with(probe);
        }
    }

    fn problems(&mut self) -> Vec<ServerProblem> {
        let disks = self.disks.iter_mut().filter_map(|(disk, probe)| probe.poll(disk.map(LiveNode::short)));
        let mut problems: Vec<_> = disks.collect();
        problems.extend(self.redundancy.latest(REDUNDANCY_INTERVAL, hardware::degraded));
        problems.extend(self.smart.latest(SMART_INTERVAL, hardware::failing_disks));
        problems.extend(self.server.networks.iter().flat_map(|networks| networks.problems()));

        let is_probed =
            self.accelerator == Accelerator::Auto && !self.server.engines.hypervisor.is_probing_kvm();
        if is_probed && *self.server.compute.borrow() == Compute::Tcg {
            problems.push(ServerProblem::Emulation);
        }

        problems
    }
}

#[async_trait]
impl Measure for ServerMonitor {
    async fn measure(&mut self) -> Measured {
        let data_dir = self.data_dir.clone();
        let disks_dir = self.data_dir.join("disks");
        let system_mib_free = move || {
            rustix::fs::statvfs(data_dir)
                .map_or(0, |stats| stats.f_bavail.saturating_mul(stats.f_frsize) >> 20)
        };
        let volumes = self.server.engines.volumes.clone();
        let (disk_mib_free, disks_mib_free, old_heads) = tokio::join!(
            self.system_space.run(SPACE_TIMEOUT, system_mib_free),
            self.added_space.run(SPACE_TIMEOUT, move || free_mib(&disks_dir)),
            self.old_heads.run(SPACE_TIMEOUT, move || volumes.map_or(0, |volumes| volumes.old_heads().len())),
        );

        if let Some(mounted) = &disks_mib_free {
            self.track_disks(mounted);
        }

        Measured {
            load_percent: facts::load_percent(),
            memory_mib_free: facts::memory_mib_free(),
            disk_mib_free,
            disks_mib_free: disks_mib_free.unwrap_or_default(),
            old_heads,
            problems: self.problems(),
        }
    }
}
