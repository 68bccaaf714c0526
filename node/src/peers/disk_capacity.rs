//! Raises this server's disk capacity when an administrator frees space or grows the file system.
//!
//! The capacity is the free space plus the platform's own files. Counting those reads every directory, so that happens only
//! after the free space has risen. The capacity falls only when `scpd` starts; until then, the check for full disks applies.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Context, Result};
use scp_drivers::probe;
use tokio::{task::spawn_blocking, time::sleep};

use crate::{
    peers::profile::{Profile, Truth},
    startup::{server::reserved_disk_mib, services::Service},
};

const INTERVAL: Duration = Duration::from_secs(30);
/// The smallest growth that counts, so that rotating logs cause no entries in the Raft log.
const STEP_MIB: u64 = 1 << 10;

/// Replaces the disk capacity in the profiles that `truth` returns with the current value of `capacity_mib`.
pub(crate) fn with_capacity(truth: Truth, capacity_mib: Arc<AtomicU64>) -> Truth {
    Box::new(move |known| {
        let mut profile = truth(known)?;
        profile.capacity.disk_mib = capacity_mib.load(Relaxed);
        profile.reserved.disk_mib = reserved_disk_mib(profile.capacity.disk_mib);
        Some(profile)
    })
}

/// The service that measures the capacity again.
pub(crate) struct DiskCapacity {
    profile: Profile,
    /// The capacity that `profile` reports; see [`with_capacity`].
    capacity_mib: Arc<AtomicU64>,
    data_dir: PathBuf,
    /// The least free space since the last measurement.
    least_free_mib: u64,
}

impl DiskCapacity {
    pub(crate) fn new(profile: Profile, capacity_mib: Arc<AtomicU64>, data_dir: PathBuf) -> Self {
        Self { profile, capacity_mib, data_dir, least_free_mib: 0 }
    }

    async fn measure(&self, probe: fn(&Path) -> io::Result<u64>) -> Result<u64> {
        let dir = self.data_dir.clone();
        spawn_blocking(move || probe(&dir)).await?.context("cannot measure the disk of the data directory")
    }
}

impl Service for DiskCapacity {
    const NAME: &str = "disk-capacity";

    async fn ready(&mut self) {
        self.wait().await;
    }

    async fn reconcile(&mut self) -> Result<()> {
        let free_mib = self.measure(probe::free_mib).await?;
        self.least_free_mib = self.least_free_mib.min(free_mib);
        if free_mib < self.least_free_mib + STEP_MIB {
            return Ok(());
        }
        let disk_mib = self.measure(probe::disk_mib).await?;
        self.least_free_mib = free_mib;
        if disk_mib < self.capacity_mib.load(Relaxed) + STEP_MIB {
            return Ok(());
        }
        self.capacity_mib.store(disk_mib, Relaxed);
        // If this fails, the service `server-profile` publishes the capacity after the next log entry.
        self.profile.publish().await
    }

    async fn wait(&mut self) {
        sleep(INTERVAL).await;
    }
}
