//! Keeps what a project's instances, builds and unpacked packages write within its [share of the system disk](scp_host::space).

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::Arc,
    time::Duration,
};

use scp_app::{AppDisk, Ballast};
use scp_host::space::Space;
use scp_model::{ProjectId, fair};
use scp_state::State;
use tokio::{sync::watch, task::spawn_blocking, time::sleep};

use super::Applications;
use crate::{consensus::machine::Published, startup::services::Service};

/// The disks are measured again before writes at this rate could use up the server's room.
const WRITE_BYTES_A_SECOND: u64 = 2 << 30;
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// What the log of each stopped application says.
const STOPPED_NOTE: &str = "the project's temporary files have reached its share of this server's system disk. Writes \
                            outside shares fail until the project deletes some, or the server has more space";

/// The project and the ballast of each stopped disk, by its device.
type Stopped = BTreeMap<u64, (ProjectId, Ballast)>;

pub(super) struct DiskGrowth {
    apps: Arc<Applications>,
    published: Published,
    stopped: Stopped,
    /// One of the projects whose disks are stopped.
    stopped_project: watch::Sender<Option<ProjectId>>,
    pause: Duration,
}

impl DiskGrowth {
    pub(super) fn new(apps: Arc<Applications>, published: Published) -> Self {
        Self {
            apps,
            published,
            stopped: Stopped::new(),
            stopped_project: watch::Sender::default(),
            pause: PAUSE_MIN,
        }
    }

    pub(super) fn warning(&self) -> StoppedDisks {
        StoppedDisks(self.stopped_project.subscribe())
    }
}

/// Service that fails while disks are stopped, so that `scpctl status` shows a warning.
pub(super) struct StoppedDisks(watch::Receiver<Option<ProjectId>>);

impl Service for StoppedDisks {
    const NAME: &str = scp_backend::STOPPED_DISKS_SERVICE;

    async fn reconcile(&mut self) -> anyhow::Result<()> {
        let project = *self.0.borrow_and_update();
        match project {
            Some(project) => Err(anyhow::anyhow!("{project}")),
            None => Ok(()),
        }
    }

    async fn wait(&mut self) {
        if self.0.changed().await.is_err() {
            std::future::pending::<()>().await;
        }
    }
}

/// Whether a project's temporary disks must stop growing. All their data may still be in the page cache, so the room must cover it
/// once more. Disks that hold next to nothing keep working on a server that something else has filled.
fn must_stop(space: Space, used_bytes: u64) -> bool {
    used_bytes > fair::little(space.size_bytes) / 4 && space.room_bytes(used_bytes) < used_bytes
}

/// Updates the ballast, and returns the space that it has measured. After an error, all ballast stays.
fn stop_disks(apps: &Applications, state: &State, stopped: &mut Stopped) -> io::Result<Space> {
    let space = apps.images.disk().space()?;
    let mut by_project: BTreeMap<ProjectId, Vec<AppDisk>> = BTreeMap::new();
    for disk in apps.instances.disks()? {
        if let Some(project) = state.app(disk.app).and_then(|app| app.resource.project) {
            by_project.entry(project).or_default().push(disk);
        }
    }

    let mut before = std::mem::take(stopped);
    for (project, disks) in by_project {
        // One broken disk must not let the others grow, here and below.
        let used = disks.iter().filter_map(|disk| {
            let ballast = before.get(&disk.device).map(|(_, ballast)| ballast);
            disk.used_bytes(ballast).ok()
        });
        if !must_stop(space, used.sum()) {
            continue;
        }

        let mut newly_stopped = BTreeSet::new();
        for disk in disks {
            if let Some(entry) = before.remove(&disk.device) {
                stopped.insert(disk.device, entry);
            } else if let Ok(ballast) = disk.stop_growth() {
                stopped.insert(disk.device, (project, ballast));
                newly_stopped.insert(disk.app);
            }
        }
        for app in newly_stopped {
            tracing::warn!(%project, %app, "temporary disks stop growing, because the system disk is short of space");
            apps.instances.note(app, "disk", STOPPED_NOTE);
        }
    }
    Ok(space)
}

impl Service for DiskGrowth {
    const NAME: &str = "disk-growth";
    const RETRY_PAUSE_MAX: Duration = PAUSE_MIN;

    async fn reconcile(&mut self) -> anyhow::Result<()> {
        let apps = self.apps.clone();
        let state = self.published.state();
        let mut stopped = std::mem::take(&mut self.stopped);
        let measure = move || (stop_disks(&apps, &state, &mut stopped), stopped);
        let (space, stopped) = spawn_blocking(measure).await?;
        self.stopped = stopped;

        let project = self.stopped.values().map(|(project, _)| *project).min();
        self.stopped_project.send_if_modified(|known| std::mem::replace(known, project) != project);

        let space = space?;
        let safe_for = Duration::from_secs(space.room_bytes(u64::MAX) / WRITE_BYTES_A_SECOND);
        self.pause = if self.stopped.is_empty() { safe_for.clamp(PAUSE_MIN, PAUSE_MAX) } else { PAUSE_MIN };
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
