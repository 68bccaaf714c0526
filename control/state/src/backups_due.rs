//! Applies the [rule of targets](scp_model::backup::target::Timetable) to schedules, and decides which node may claim a folder.

use std::collections::{BTreeMap, BTreeSet};

use scp_model::{
    Digest, Kind, NodeId, ResourceId, ResourceKey, Timestamp, VmId,
    backup::schedule::{BackupSchedule, VolumeBackups},
    resource::Resource,
    volume::Volume,
};

use crate::State;

/// Delay before a failed erasure of backups is retried. Unlike that of a backup it does not grow, because a user is waiting.
const ERASURE_RETRY_MS: u64 = 60_000;
/// How long a due backup may wait for a server that sees its folder, before that is a warning.
const UNCLAIMED_MS: u64 = 30 * 60_000;

impl State {
    /// The volumes of a schedule that are due; those of one VM are due together. `owner` is the schedule's own record.
    pub fn backups_due<'a>(
        &'a self,
        owner: &Resource,
        schedule: &'a BackupSchedule,
        now: Timestamp,
    ) -> Vec<(&'a Resource, &'a Volume)> {
        let written = || {
            self.volumes_to_save(owner.project, schedule).filter(|(resource, _)| self.is_written(resource.id))
        };
        // A new volume does not wait for a turn.
        let is_due = |resource: &Resource| {
            schedule.timetable().is_due(&schedule.status(resource.id), Timestamp(0), now)
        };
        let vms: BTreeSet<VmId> =
            written().filter(|(resource, _)| is_due(resource)).filter_map(|(_, volume)| volume.vm).collect();
        let due = written()
            .filter(|(resource, volume)| is_due(resource) || volume.vm.is_some_and(|vm| vms.contains(&vm)));
        due.collect()
    }

    /// Whether a volume's backup has failed, is overdue, or has found no server.
    pub fn lacks_backup(&self, owner: &Resource, schedule: &BackupSchedule, volume: ResourceId) -> bool {
        let Some(resource) = self.resources.get(&ResourceKey { kind: Kind::Volume, id: volume }) else {
            return false;
        };
        let covered_since = owner.created_at.max(resource.created_at);
        let status = schedule.status(volume);
        let turn = schedule.timetable().turn(self.time);

        let has_failed = schedule.volumes.get(&volume).is_some_and(|known| known.failure.is_some());
        let is_unclaimed = status.turn < turn
            && self.time.since_ms(turn.max(covered_since)) > UNCLAIMED_MS
            && self.folder_workers(schedule.repository).next().is_none();
        self.is_written(volume)
            && (has_failed
                || is_unclaimed
                || schedule.timetable().is_overdue(&status, covered_since, self.time))
    }

    /// The nodes that are up, and have claimed a schedule in a folder.
    fn folder_workers(&self, repository: Digest) -> impl Iterator<Item = NodeId> {
        let sharing =
            self.each::<BackupSchedule>().filter(move |(_, schedule)| schedule.repository == repository);
        let claimants = sharing.filter_map(|(_, schedule)| Some(schedule.run?.node));
        claimants.filter(move |node| self.nodes.get(node).is_some_and(|node| node.is_up()))
    }

    /// Whether no other node works in a folder. Simultaneous claims of two schedules can both pass this check; one run then
    /// waits for restic's lock.
    pub fn may_claim_folder(&self, repository: Digest, me: NodeId) -> bool {
        self.folder_workers(repository).all(|worker| worker == me)
    }

    /// The schedules that have work and that this node may claim.
    pub fn schedules_to_run(
        &self,
        me: NodeId,
        now: Timestamp,
    ) -> impl Iterator<Item = (&Resource, &BackupSchedule)> {
        self.each::<BackupSchedule>().filter(move |(resource, schedule)| match schedule.run {
            // This node's own run was interrupted, so it has to run the schedule again to release its claim on it.
            Some(run) if run.node == me => true,
            Some(_) | None if !self.may_claim_folder(schedule.repository, me) => false,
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
