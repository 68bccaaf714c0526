//! Applies the system disk's rule for [large backups](raised_reserve_bytes) to the added disks.

use std::{collections::BTreeMap, io, path::PathBuf};

use scp_host::{
    file::names,
    space::{Held, raised_reserve_bytes},
};
use scp_model::{DiskId, ProjectId, ResourceId, Unit, database::Database, volume::Volume};
use scp_state::State;
use scp_volume::disks::copies_dir;

use super::{DiskAccounts, promised_bytes_of, written_bytes};

pub(super) struct AddedDisk {
    pub(super) id: DiskId,
    pub(super) size_bytes: u64,
    /// The directory with a subdirectory for each replica, each database member, and each database's backups.
    pub(super) copies: PathBuf,
}

impl DiskAccounts {
    /// This server's added disks, except those that have failed, and so may hang.
    pub(super) fn added_disks(&self, state: &State) -> Vec<AddedDisk> {
        let mut usable = Vec::new();
        for ((node, id), disk) in state.storage.disks.iter() {
            if *node == self.me && disk.seen.fault.is_none() {
                let copies = copies_dir(&self.data_dir.join("disks"), *id);
                usable.push(AddedDisk { id: *id, size_bytes: disk.seen.size_mib << 20, copies });
            }
        }
        usable
    }

    /// What the backups of each project with much on the disk must leave free.
    pub(super) fn raised_on(
        &self,
        disk: &AddedDisk,
        state: &State,
        owners: &BTreeMap<ResourceId, ProjectId>,
    ) -> io::Result<BTreeMap<ProjectId, u64>> {
        let dirs = names(&disk.copies)?;
        let written_in = |prefix: &str| -> u64 {
            let matching = dirs.iter().filter(|dir| dir.starts_with(prefix));
            matching.map(|dir| written_bytes(&disk.copies.join(dir))).sum()
        };

        let mut backups: BTreeMap<ProjectId, u64> = BTreeMap::new();
        for dir in &dirs {
            let database = dir.strip_prefix("backups-").and_then(|id| id.parse::<ResourceId>().ok());
            if let Some(project) = database.and_then(|id| owners.get(&id)) {
                *backups.entry(*project).or_default() += written_bytes(&disk.copies.join(dir));
            }
        }

        let unwritten_bytes = |unit: Unit| -> Option<u64> {
            let (size_mib, prefix) = match unit {
                Unit::Replica(id) => (state.spec_of::<Volume>(id)?.size_mib, format!("{id}-")),
                Unit::Member(id) => {
                    (state.spec_of::<Database>(id)?.resources.disk_mib, format!("database-{id}-"))
                }
                Unit::Vm(_) | Unit::Head(_) | Unit::Instance(_) => return None,
            };
            promised_bytes_of(state, size_mib).checked_sub(written_in(&prefix))
        };

        let mut raised = BTreeMap::new();
        for (project, backups_and_mail_bytes) in backups {
            let promised_to_others = || {
                let here = state
                    .units_on(self.me)
                    .filter(|unit| state.disks_of(*unit).contains(&(self.me, Some(disk.id))));
                let others = here.filter(|unit| state.project_of(unit.subject()) != Some(project));
                others.filter_map(unwritten_bytes).sum::<u64>()
            };

            let held = Held { files_bytes: 0, backups_and_mail_bytes };
            if let Some(bytes) = raised_reserve_bytes(disk.size_bytes, held, promised_to_others) {
                raised.insert(project, bytes);
            }
        }
        Ok(raised)
    }
}
