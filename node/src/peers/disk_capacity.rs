//! Keeps the system disk's capacity and reserve in this server's profile current. Placement offers their difference.
//!
//! The capacity is the free space plus the platform's own files. Counting those reads every directory, so that happens only
//! after the free space has risen. The capacity falls only when `scpd` starts; until then, the check for full disks applies.
//!
//! From level 5 on, the reserve includes the stored files: images, packages and dumps. The server measures them, because their
//! sizes in the state include holes and duplicates.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use anyhow::{Context, Result};
use scp_host::{lock, space::COPIES};
use scp_model::{Level, NodeId, node::NodeProfile};
use scp_state::State;
use scp_vm::probe;
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep, timeout},
};

use crate::{
    peers::profile::{Profile, Truth},
    startup::{server::reserved_disk_mib, services::Service},
};

const INTERVAL: Duration = Duration::from_secs(30);
/// The smallest growth that counts, so that rotating logs cause no entries in the Raft log.
const STEP_MIB: u64 = 1 << 10;
/// How soon placement learns of a new file.
const FILES_INTERVAL: Duration = Duration::from_secs(2);
/// Unchanged files are measured again after this time, because a measurement includes uploads and files that are being shredded.
const FILES_LIFETIME: Duration = Duration::from_secs(3600);

/// The measurements that the profile reports; see [`with_capacity`].
pub(crate) struct DiskSizes {
    capacity_mib: AtomicU64,
    /// `None` until the first measurement.
    files_mib: Mutex<Option<u64>>,
}

impl DiskSizes {
    pub(crate) fn new(capacity_mib: u64) -> Arc<Self> {
        Arc::new(Self { capacity_mib: AtomicU64::new(capacity_mib), files_mib: Mutex::default() })
    }
}

/// Replaces the disk's capacity and reserve in the profiles that `truth` returns.
pub(crate) fn with_capacity(truth: Truth, sizes: Arc<DiskSizes>) -> Truth {
    Box::new(move |known| {
        let mut profile = truth(known)?;
        let files_mib = lock(&sizes.files_mib).unwrap_or_else(|| reserved_for_files_mib(known));
        profile.capacity.disk_mib = sizes.capacity_mib.load(Relaxed);
        profile.reserved.disk_mib = reserve_with_files_mib(profile.capacity.disk_mib, files_mib);
        Some(profile)
    })
}

/// Files count in whole steps. The fixed reserve covers the rest.
fn reserve_with_files_mib(capacity_mib: u64, files_mib: u64) -> u64 {
    (reserved_disk_mib(capacity_mib) + files_mib / STEP_MIB * STEP_MIB).min(capacity_mib)
}

fn reserved_for_files_mib(profile: &NodeProfile) -> u64 {
    profile.reserved.disk_mib.saturating_sub(reserved_disk_mib(profile.capacity.disk_mib))
}

/// The most space that a node's complete files can take, as far as placement counts them.
fn files_mib_max(state: &State, node: NodeId) -> u64 {
    if state.level < Level::FIFTH {
        return 0;
    }
    let held = state.compute.images.values().filter(|image| image.holders().any(|holder| holder == node));
    let held_bytes: u64 = held.map(|image| image.content.size_bytes).sum();
    (held_bytes * COPIES) >> 20
}

/// The service that measures the stored files whenever the state lists others for this server.
pub(crate) struct StoredFiles {
    profile: Profile,
    sizes: Arc<DiskSizes>,
    images_dir: PathBuf,
    /// The time of the last measurement, and the [`files_mib_max`] at that time.
    measured: Option<(Instant, u64)>,
}

impl StoredFiles {
    pub(crate) fn new(profile: Profile, sizes: Arc<DiskSizes>, images_dir: PathBuf) -> Self {
        Self { profile, sizes, images_dir, measured: None }
    }
}

impl Service for StoredFiles {
    const NAME: &str = "stored-files";

    async fn wait_until_ready(&mut self) {
        sleep(FILES_INTERVAL).await;
    }

    async fn reconcile(&mut self) -> Result<()> {
        let proposer = &self.profile.proposer;
        let most_mib = files_mib_max(&proposer.published.state(), proposer.me());
        if self.measured.is_some_and(|(at, before)| before == most_mib && at.elapsed() < FILES_LIFETIME) {
            return Ok(());
        }

        let mut files_mib = 0;
        if most_mib >= STEP_MIB {
            let dir = self.images_dir.clone();
            let used_mib = spawn_blocking(move || probe::used_mib(&dir)).await?;
            files_mib = used_mib.context("cannot measure the stored files")?.min(most_mib);
        }
        self.measured = Some((Instant::now(), most_mib));

        let before_mib = lock(&self.sizes.files_mib).replace(files_mib).unwrap_or(0);
        if before_mib / STEP_MIB == files_mib / STEP_MIB {
            return Ok(());
        }
        // If this fails, the service `server-profile` publishes the reserve after the next log entry.
        self.profile.publish().await
    }

    async fn wait(&mut self) {
        let proposer = &self.profile.proposer;
        let me = proposer.me();
        let measured_mib = self.measured.map(|(_, most_mib)| most_mib);
        let has_changed = |state: &State| measured_mib != Some(files_mib_max(state, me));
        let _ = timeout(FILES_LIFETIME, proposer.published.until(FILES_INTERVAL, has_changed)).await;
    }
}

/// The service that measures the capacity again.
pub(crate) struct DiskCapacity {
    profile: Profile,
    sizes: Arc<DiskSizes>,
    data_dir: PathBuf,
    /// The least free space since the last measurement.
    least_free_mib: u64,
}

impl DiskCapacity {
    pub(crate) fn new(profile: Profile, sizes: Arc<DiskSizes>, data_dir: PathBuf) -> Self {
        Self { profile, sizes, data_dir, least_free_mib: 0 }
    }

    async fn measure(&self, probe: fn(&Path) -> io::Result<u64>) -> Result<u64> {
        let dir = self.data_dir.clone();
        spawn_blocking(move || probe(&dir)).await?.context("cannot measure the disk of the data directory")
    }
}

impl Service for DiskCapacity {
    const NAME: &str = "disk-capacity";

    async fn wait_until_ready(&mut self) {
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
        if disk_mib < self.sizes.capacity_mib.load(Relaxed) + STEP_MIB {
            return Ok(());
        }
        self.sizes.capacity_mib.store(disk_mib, Relaxed);

        // If this fails, the service `server-profile` publishes the capacity after the next log entry.
        self.profile.publish().await
    }

    async fn wait(&mut self) {
        sleep(INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placement_is_not_offered_the_space_of_stored_files() {
        let offered_gib = |files_mib| 100 - (reserve_with_files_mib(100 << 10, files_mib) >> 10);
        assert_eq!([0, 1023, 1024, 60 << 10, 99 << 10].map(offered_gib), [96, 96, 95, 36, 0]);
    }
}
