//! Chooses whose snapshots go when a disk is nearly full: those of projects that exceed [their share](fair::little) of it.
//!
//! A replica knows neither its project nor its neighbours, so `scpd` decides. It does so before the replicas reach
//! their own limit, at which any of them gives up its snapshots.

use std::{cmp::Reverse, collections::BTreeMap, io, time::Duration};

use scp_host::process;
use scp_model::{Epoch, ProjectId, ResourceId, fair};

use super::{files, reserve};
use crate::{Paths, disks::place::dir_of_file};

/// How often `scpd` must check its disks. A replica without room waits for a few such intervals.
pub const CHECK_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnedReplica {
    pub volume: ResourceId,
    pub epoch: Epoch,
    pub project: ProjectId,
}

/// One disk of this node, and its replicas that have snapshots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SharedDisk {
    pub capacity_bytes: u64,
    pub replicas: Vec<OwnedReplica>,
}

/// The space that a replica's snapshots take.
struct Usage {
    replica: OwnedReplica,
    bytes: u64,
}

impl SharedDisk {
    /// The replicas that must give up their snapshots now. This blocks.
    pub(crate) fn excess(&self, paths: &Paths) -> io::Result<Vec<OwnedReplica>> {
        let place = |replica: &OwnedReplica| dir_of_file(&paths.copy(replica.volume, replica.epoch));
        let Some(disk) = self.replicas.iter().find_map(|replica| rustix::fs::statvfs(place(replica)).ok())
        else {
            return Ok(Vec::new());
        };

        let missing_bytes = reserve::missing_bytes(&disk);
        if missing_bytes == 0 {
            return Ok(Vec::new());
        }

        // Measure the files, so that snapshots whose removal is still in progress are chosen again, and no others.
        let mut usages = Vec::new();
        // Only a replica's process can remove its snapshots.
        let is_running = |replica: &&OwnedReplica| process::find(&paths.copy_pid(replica.volume)).is_some();
        for replica in self.replicas.iter().filter(is_running) {
            usages.push(Usage { replica: *replica, bytes: files::used_bytes(&place(replica))? });
        }

        let share_bytes = fair::little(self.capacity_bytes.min(disk.f_blocks * disk.f_frsize));
        Ok(choose(usages, share_bytes, missing_bytes))
    }
}

/// Takes the largest snapshots first, until they make up for the missing space or every project is within its share.
fn choose(mut usages: Vec<Usage>, share_bytes: u64, mut missing_bytes: u64) -> Vec<OwnedReplica> {
    let mut projects: BTreeMap<ProjectId, u64> = BTreeMap::new();
    for usage in &usages {
        *projects.entry(usage.replica.project).or_default() += usage.bytes;
    }

    usages.sort_by_key(|usage| Reverse(usage.bytes));
    let mut chosen = Vec::new();
    for Usage { replica, bytes } in usages {
        let held_bytes = projects.entry(replica.project).or_default();
        if missing_bytes > 0 && *held_bytes > share_bytes {
            *held_bytes -= bytes;
            missing_bytes = missing_bytes.saturating_sub(bytes);
            chosen.push(replica);
        }
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_project_loses_its_largest_snapshots_and_only_while_it_exceeds_its_share() {
        // The first project has the largest single replica, but only the second exceeds the share of 100.
        let usage = |volume: u128, project: u128, bytes: u64| {
            let volume = ResourceId::from_u128(volume);
            let project = ProjectId::from_u128(project);
            Usage { replica: OwnedReplica { volume, epoch: Epoch(1), project }, bytes }
        };
        let losers = |missing_bytes: u64| -> Vec<ResourceId> {
            let usages = vec![usage(1, 1, 100), usage(2, 2, 50), usage(3, 2, 70), usage(4, 2, 60)];
            choose(usages, 100, missing_bytes).iter().map(|replica| replica.volume).collect()
        };

        assert!(losers(0).is_empty());
        assert_eq!(losers(70), [3].map(ResourceId::from_u128));
        assert_eq!(losers(71), [3, 4].map(ResourceId::from_u128));
        assert_eq!(losers(u64::MAX), [3, 4].map(ResourceId::from_u128));
    }
}
