//! Tells the [system disk](scp_host::space) what the state has promised, and who stores what on it.

mod added;
mod reserves;

use std::{
    fs,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Mutex,
    time::Duration,
};

use scp_host::{lock, space::Accounts};
use scp_model::{ImageId, NodeId, ProjectId, Unit, database::Database, volume::Volume};
use scp_state::State;
use tokio::time::Instant;

pub(crate) use self::reserves::DiskReserves;
use crate::consensus::machine::Published;

/// How long a measurement of the volumes and databases is used. What they write meanwhile counts twice, which is on the safe side.
const MEASUREMENT_LIFETIME: Duration = Duration::from_secs(5);
/// The unit in which `stat` counts blocks.
const SECTOR_BYTES: u64 = 512;

pub(crate) struct DiskAccounts {
    me: NodeId,
    published: Published,
    data_dir: PathBuf,
    promised_bytes: Mutex<Option<(Instant, u64)>>,
}

impl DiskAccounts {
    pub(crate) fn new(me: NodeId, published: Published, data_dir: PathBuf) -> Self {
        Self { me, published, data_dir, promised_bytes: Mutex::default() }
    }

    /// What a unit was promised on the system disk, and has not written yet.
    fn unwritten_bytes(&self, state: &State, unit: Unit) -> Option<u64> {
        let (size_mib, dir) = match unit {
            Unit::Replica(id) => (state.spec_of::<Volume>(id)?.size_mib, format!("volumes/{id}")),
            Unit::Member(id) => {
                (state.spec_of::<Database>(id)?.resources.disk_mib, format!("databases/{id}"))
            }
            Unit::Vm(id) => (state.takes(state.compute.vms.get(&id)?).disk_mib, format!("compute/vms/{id}")),
            Unit::Head(_) | Unit::Instance(_) => return None,
        };
        let is_on_added_disk =
            state.disks_of(unit).iter().any(|(node, disk)| *node == self.me && disk.is_some());
        if is_on_added_disk || size_mib == 0 {
            return None;
        }

        promised_bytes_of(state, size_mib).checked_sub(written_bytes(&self.data_dir.join(dir)))
    }
}

/// What a volume or database of this size was promised. Overcommit promises only a part of it.
fn promised_bytes_of(state: &State, size_mib: u64) -> u64 {
    (size_mib * 100 / u64::from(state.overcommit.disk_percent)) << 20
}

/// The space of the files below a directory, except links to images.
fn written_bytes(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let sizes = entries.map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => written_bytes(&entry.path()),
        Ok(metadata) if metadata.nlink() == 1 => metadata.blocks() * SECTOR_BYTES,
        Ok(_) | Err(_) => 0,
    });
    sizes.sum()
}

impl Accounts for DiskAccounts {
    fn size_bytes(&self) -> u64 {
        let capacity_mib =
            self.published.state().nodes.get(&self.me).map_or(0, |node| node.profile.capacity.disk_mib);
        // The images can be on a smaller file system of their own.
        let images = rustix::fs::statvfs(self.data_dir.join("images"));
        let images_disk_bytes = images.map_or(u64::MAX, |disk| disk.f_blocks * disk.f_frsize);
        images_disk_bytes.min(capacity_mib << 20)
    }

    fn promised_bytes(&self) -> u64 {
        let mut known = lock(&self.promised_bytes);
        if let Some((at, bytes)) = *known
            && at.elapsed() < MEASUREMENT_LIFETIME
        {
            return bytes;
        }

        let state = self.published.state();
        let bytes = state.units_on(self.me).filter_map(|unit| self.unwritten_bytes(&state, unit)).sum();
        *known = Some((Instant::now(), bytes));
        bytes
    }

    fn stored_bytes(&self, project: ProjectId) -> u64 {
        self.published.state().stored_bytes_on(project, self.me)
    }

    fn payer(&self, image: ImageId) -> Option<ProjectId> {
        let state = self.published.state();
        let known = state.compute.images.get(&image)?;
        let is_awaited = known.is_lost() || state.derived.image_users_on.contains_key(&(image, self.me));
        if is_awaited || state.is_archive_for_all(image) { None } else { known.owner() }
    }
}
