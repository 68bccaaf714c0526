//! Keeps what a project's instances, builds and unpacked packages write within its [share of the system disk](scp_host::space).

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use scp_app::{AppDisk, Ballast};
use scp_host::space::Space;
use scp_model::{ProjectId, fair};
use scp_state::State;
use tokio::{task::spawn_blocking, time::sleep};

use super::Applications;
use crate::{machine::Published, services::Service};

/// The disks are measured again before writes at this rate could use up the server's room.
const WRITE_BYTES_A_SECOND: u64 = 2 << 30;
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// The ballast on each stopped disk, by its device.
type Stopped = BTreeMap<u64, Ballast>;

pub(super) struct DiskGrowth {
    apps: Arc<Applications>,
    published: Published,
    stopped: Stopped,
    pause: Duration,
}

impl DiskGrowth {
    pub(super) fn new(apps: Arc<Applications>, published: Published) -> Self {
        Self { apps, published, stopped: Stopped::new(), pause: PAUSE_MIN }
    }
}

/// Whether a project's temporary disks must stop growing. All their data may still be in the page cache, so the room must cover it
/// once more. Disks that hold next to nothing keep working on a server that something else has filled.
fn must_stop(space: Space, used_bytes: u64) -> bool {
    used_bytes > fair::little(space.size_bytes) / 4 && space.room_bytes(used_bytes) < used_bytes
}

/// Returns the ballast that must stay.
fn stop_disks(state: &State, space: Space, disks: Vec<AppDisk>, mut before: Stopped) -> io::Result<Stopped> {
    let mut by_project: BTreeMap<ProjectId, Vec<AppDisk>> = BTreeMap::new();
    for disk in disks {
        if let Some(project) = state.app(disk.app).and_then(|app| app.resource.project) {
            by_project.entry(project).or_default().push(disk);
        }
    }

    let mut stopped = Stopped::new();
    for (project, disks) in by_project {
        let used = disks.iter().map(|disk| disk.used_bytes(before.get(&disk.device)));
        if !must_stop(space, used.sum::<io::Result<u64>>()?) {
            continue;
        }
        for disk in disks {
            match before.remove(&disk.device).map_or_else(|| disk.stop_growth(), Ok) {
                Ok(ballast) => drop(stopped.insert(disk.device, ballast)),
                // One disk, for example without free inodes, must not let the others grow.
                Err(error) => tracing::debug!(%project, %error, "a temporary disk cannot be stopped"),
            }
        }
    }
    Ok(stopped)
}

impl Service for DiskGrowth {
    const NAME: &str = "disk-growth";
    const RETRY: Duration = PAUSE_MIN;

    async fn reconcile(&mut self) -> anyhow::Result<()> {
        let apps = self.apps.clone();
        let state = self.published.state();
        let was_calm = self.stopped.is_empty();
        let before = std::mem::take(&mut self.stopped);
        let measure = move || {
            let space = apps.images.disk().space()?;
            io::Result::Ok((space, stop_disks(&state, space, apps.instances.disks()?, before)?))
        };
        let (space, stopped) = spawn_blocking(measure).await??;

        if was_calm && !stopped.is_empty() {
            tracing::warn!(
                "the system disk is short of space, so some applications' temporary disks stop growing"
            );
        }
        let safe_for = Duration::from_secs(space.room_bytes(u64::MAX) / WRITE_BYTES_A_SECOND);
        self.pause = if stopped.is_empty() { safe_for.clamp(PAUSE_MIN, PAUSE_MAX) } else { PAUSE_MIN };
        self.stopped = stopped;
        Ok(())
    }

    async fn wait(&mut self) {
        sleep(self.pause).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_disks_of_a_project_that_writes_much_stop_on_a_server_without_room() {
        const GIB: u64 = 1 << 30;
        let space =
            |free_gib| Space { size_bytes: 160 * GIB, free_bytes: free_gib * GIB, promised_bytes: 50 * GIB };
        assert!(!must_stop(space(150), 40 * GIB));
        assert!(must_stop(space(100), 40 * GIB));
        assert!(must_stop(space(60), 6 * GIB));
        assert!(!must_stop(space(60), 4 * GIB));
        assert!(!must_stop(space(0), GIB));
    }
}
