//! Decides which volume backups are due, and which node may start them.

use std::collections::{BTreeMap, BTreeSet};

use scp_model::{
    Digest, NodeId, ResourceId, Timestamp, VmId,
    backup::schedule::{BackupSchedule, VolumeBackups},
    resource::Resource,
    volume::Volume,
};

use crate::State;

/// Delay before a failed erasure of backups is retried. It is shorter than the retry delay of a backup,
/// because a user is waiting.
const ERASURE_RETRY_MS: u64 = 60_000;

/// A volume that its schedule should back up now.
pub struct DueBackup<'a> {
    pub resource: &'a Resource,
    pub volume: &'a Volume,
}

impl State {
    /// The volumes of a schedule that are due; those of one VM are due together. `owner` is the schedule's own record.
    pub fn backups_due<'a>(
        &'a self,
        owner: &Resource,
        schedule: &'a BackupSchedule,
        now: Timestamp,
    ) -> Vec<DueBackup<'a>> {
        let written = || {
            self.volumes_to_save(owner.project, schedule).filter(|(resource, _)| self.is_written(resource.id))
        };
        let is_due = |resource: &Resource| schedule.is_due(resource.id, now);
        let vms: BTreeSet<VmId> =
            written().filter(|(resource, _)| is_due(resource)).filter_map(|(_, volume)| volume.vm).collect();
        let due = written()
            .filter(|(resource, volume)| is_due(resource) || volume.vm.is_some_and(|vm| vms.contains(&vm)));
        due.map(|(resource, volume)| DueBackup { resource, volume }).collect()
    }

    /// The schedules that have work and that no other node that is up is running.
    pub fn schedules_to_run(
        &self,
        me: NodeId,
        now: Timestamp,
    ) -> impl Iterator<Item = (&Resource, &BackupSchedule)> {
        self.each::<BackupSchedule>().filter(move |(resource, schedule)| match schedule.run {
            // This node's own run was interrupted, so it has to run the schedule again to release its claim on it.
            Some(run) if run.node == me => true,
            Some(run) if self.nodes.get(&run.node).is_some_and(|node| node.is_up()) => false,
            Some(_) | None if resource.project.is_some_and(|project| self.is_being_erased(project)) => {
                let mut failures = schedule.volumes.values().filter_map(|volume| volume.failure.as_ref());
                failures.all(|failure| now.since_ms(failure.at) >= ERASURE_RETRY_MS)
            }
            Some(_) | None => {
                self.has_expired_backups(schedule, now)
                    || !self.backups_due(resource, schedule, now).is_empty()
            }
        })
    }

    /// The [schedules to run](Self::schedules_to_run), by the repository in their folder. A rehearsal runs none, nor does
    /// a city whose original may be alive.
    pub fn folders_due(&self, me: NodeId, now: Timestamp) -> BTreeMap<Digest, Vec<ResourceId>> {
        let mut folders = BTreeMap::<Digest, Vec<ResourceId>>::new();
        if self.backups.lineage.is_rehearsal || self.awaits_any_takeover() {
            return folders;
        }

        for (resource, schedule) in self.schedules_to_run(me, now) {
            folders.entry(schedule.repository).or_default().push(resource.id);
        }
        folders
    }

    /// Whether a volume's backups may be its only copy, because the server that made the last one is gone. The volume
    /// may have been lost with that server, as in a rebuilt city, so its backups do not expire after its deletion.
    pub fn may_be_only_copy(&self, saved: &VolumeBackups) -> bool {
        saved.last.is_some_and(|last| !self.nodes.contains_key(&last.node))
    }

    /// Whether a schedule keeps backups of a deleted volume past their retention.
    fn has_expired_backups(&self, schedule: &BackupSchedule, now: Timestamp) -> bool {
        schedule.volumes.iter().any(|(volume, backups)| {
            !self.may_be_only_copy(backups)
                && self.spec_of::<Volume>(*volume).is_none()
                && schedule.has_expired(*volume, now)
        })
    }
}
